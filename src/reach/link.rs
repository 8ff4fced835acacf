//! A connection to one member.

use std::error::Error as _;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error, MemberListResponse};
use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::{BoxError, Service as _, ServiceExt as _, service_fn, util::BoxCloneSyncService};

use super::life::Life;
use super::login::{TOKEN, is_without_authentication};
use super::together::Together;
use crate::error::NO_PORT;

/// How long connecting may take, unless the options say otherwise.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

/// How long a member may take for the first read.
const READ_LIMIT: Duration = Duration::from_secs(5);

/// How long an election may take until the members that have no leader count as failed.
const ELECTION: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Link {
    pub(super) at: SocketAddr,
    pub(super) endpoint: Uri,
    pub(super) channel: Channel,
    pub(super) life: Arc<Life>,
    /// The last that a request had.
    token: Arc<Mutex<Option<HeaderValue>>>,
}

impl Link {
    pub(super) async fn connect(at: SocketAddr, endpoint: &Endpoint) -> Result<Self, Status> {
        let life = Arc::new(Life::default());
        let mut tcp =
            HttpConnector::new_with_resolver(service_fn(move |_| ready(Ok::<_, io::Error>([at].into_iter()))));
        tcp.set_nodelay(true);
        tcp.set_keepalive(endpoint.get_tcp_keepalive());
        let mut first = Some((tcp, life.clone()));
        let connector = service_fn(move |_: Uri| {
            // tonic would connect again by itself, with an old certificate and an old address.
            let first = first.take();
            async move {
                let (mut tcp, life) = first.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected))?;
                // Without a port, that of the address counts.
                let io = tcp.call(Uri::from_static("http://member")).await?.into_inner();
                Ok::<_, BoxError>(TokioIo::new(Together::new(io, life)))
            }
        });
        let limit = endpoint.get_connect_timeout().unwrap_or(CONNECT_LIMIT);
        let connecting = endpoint.clone().connect_timeout(limit);
        let channel = connecting.connect_with_connector(connector).await.map_err(unreachable)?;
        Ok(Self { at, endpoint: endpoint.uri().clone(), channel, life, token: Arc::default() })
    }

    /// Has the member serve a read that takes a leader and a majority. A frozen member accepts connections, and a learner
    /// answers, too.
    pub(super) async fn serve_read(&self) -> Result<(), Status> {
        let channel = etcd_client::Channel::Tonic(self.channel.clone());
        let options = ConnectOptions::new().with_require_leader(true);
        let mut client = Client::from_channel(channel, Some(options)).await.map_err(status_of)?;
        let begun = Instant::now();
        loop {
            self.life.ask();
            let answer = timeout(READ_LIMIT, client.get("\0", None)).await;
            let answer = answer.map_err(|_| unreachable("no answer"))?;
            let Err(error) = answer else { break };
            let status = status_of(error);
            match Answer::of(&status) {
                Answer::Serves => break,
                Answer::Leaderless if begun.elapsed() < ELECTION && !self.life.is_over() => {
                    sleep(Duration::from_millis(fastrand::u64(50..150))).await;
                }
                Answer::Leaderless | Answer::Refuses => return Err(status),
                Answer::Broken => return Err(unreachable(status)),
            }
        }
        self.life.hear();
        self.life.set_leaderless(false);
        Ok(())
    }

    /// Fails unless the member belongs to this cluster. Logs in only where nothing is told without.
    pub(super) async fn prove(&self, cluster: u64, options: &ConnectOptions) -> Result<(), Status> {
        let channel = || etcd_client::Channel::Tonic(self.channel.clone());
        let is_proof = |list: &MemberListResponse| {
            let is_same = list.header().is_some_and(|header| header.cluster_id() == cluster);
            is_same.then_some(()).ok_or_else(|| unreachable("another cluster answers"))
        };
        let mut stranger = Client::from_channel(channel(), None).await.map_err(status_of)?;
        if let Ok(list) = stranger.member_list().await {
            return is_proof(&list);
        }
        let client = match Client::from_channel(channel(), Some(options.clone())).await {
            Err(Error::GRpcStatus(status)) if is_without_authentication(&status) => {
                Client::from_channel(channel(), None).await
            }
            client => client,
        };
        is_proof(&client.map_err(status_of)?.member_list().await.map_err(status_of)?)
    }

    /// Asks the member for the members of its cluster, as whoever sent the last request.
    pub(super) async fn member_list(&self) -> Result<MemberListResponse, Error> {
        let token = self.token.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let channel = self.channel.clone().map_err(BoxError::from).map_request(move |mut request: http::Request<_>| {
            request.headers_mut().extend(token.clone().map(|token| (http::HeaderName::from_static(TOKEN), token)));
            request
        });
        let channel = etcd_client::Channel::Custom(BoxCloneSyncService::new(channel));
        Client::from_channel(channel, None).await?.member_list().await
    }

    pub(super) fn keep_token(&self, token: &HeaderValue) {
        let mut kept = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.as_ref() != Some(token) {
            *kept = Some(token.clone());
        }
    }
}

/// What a status says about the member that it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// It does what it is asked, or has a reason not to that any member has.
    Serves,
    /// It has no leader at the moment.
    Leaderless,
    /// It is a learner, or no etcd.
    Refuses,
    /// The status is the client's own: the connection broke, or nobody answered.
    Broken,
}

impl Answer {
    pub(super) fn of(status: &Status) -> Self {
        match status.code() {
            _ if status.source().is_some() => Self::Broken,
            // `UNAVAILABLE` before etcd 3.6, `FAILED_PRECONDITION` since.
            _ if status.message().contains("not supported for learner") => Self::Refuses,
            Code::Unimplemented => Self::Refuses,
            Code::Unavailable => Self::Leaderless,
            _ => Self::Serves,
        }
    }
}

/// Nothing was sent: the request may go to any other member.
pub(super) fn unreachable(error: impl Into<BoxError>) -> Status {
    let mut status = Status::unavailable("connect error");
    status.set_source(error.into().into());
    status
}

/// Adds the likely reason why no etcd answers at `endpoint`, if that has no port.
pub(super) fn blame_port(status: Status, endpoint: &Uri) -> Status {
    if endpoint.port().is_some() || Answer::of(&status) != Answer::Broken {
        return status;
    }
    let mut blamed = Status::new(status.code(), format!("{}; {NO_PORT}", status.message()));
    blamed.set_source(Arc::new(status));
    blamed
}

fn status_of(error: Error) -> Status {
    match error {
        Error::GRpcStatus(status) => status,
        error => unreachable(error),
    }
}
