//! A connection to one member.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use etcd_client::{Client, ConnectOptions, Error, MemberListResponse};
use http::{HeaderName, HeaderValue, Request, Response, Uri, header::SERVER};
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, body::Body};
use tower::{BoxError, ServiceExt as _, service_fn, util::BoxCloneSyncService};

use super::caller::Origin;
use super::limits::LinkLimits;
use super::refusal;
use super::route_facts::RouteFacts;
use super::socket::{self, BatchedSocket};
use super::status_class::{StatusClass, translate};
use super::tcp_limits::TcpLimits;
use crate::error::NO_PORT;
use crate::sync::lock;
use crate::transport::failover::health::LinkHealth;
use crate::transport::login::disabled::{AUTHENTICATE, TOKEN};
use crate::transport::times::CONNECT_TIMEOUT;

/// The most that HTTP/2 allows. Each stream that the user does not read takes up to 2 MiB of it, and a full window
/// stops renewals.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) at: SocketAddr,
    pub(crate) endpoint: Uri,
    channel: Channel,
    pub(crate) limits: LinkLimits,
    pub(crate) health: Arc<LinkHealth>,
    /// The last that a request had.
    token: Arc<Mutex<Option<HeaderValue>>>,
}

impl Link {
    pub(crate) async fn connect(
        at: SocketAddr,
        endpoint: &Endpoint,
        limits: LinkLimits,
        facts: &Arc<RouteFacts>,
    ) -> Result<Self, Status> {
        let health = Arc::new(LinkHealth::new(facts.clone()));
        let tcp_limits = TcpLimits { keepalive: endpoint.get_tcp_keepalive(), pings: limits.pings };
        let connecting = health.clone();
        let mut is_first = true;
        let connector = service_fn(move |_: Uri| {
            let health = connecting.clone();
            let is_first = std::mem::take(&mut is_first);
            async move {
                // tonic would connect again by itself, with an old certificate and an old address.
                if !is_first {
                    health.end();
                    return Err(io::Error::from(io::ErrorKind::NotConnected).into());
                }
                let io = socket::connect(at, tcp_limits).await?;
                Ok::<_, BoxError>(TokioIo::new(BatchedSocket::new(io, limits.pings, health)))
            }
        });
        let limit = endpoint.get_connect_timeout().unwrap_or(CONNECT_TIMEOUT);
        // By default, the connection would end after 1,024 frames for requests that their callers have dropped.
        let mut connecting = endpoint.clone().connect_timeout(limit).http2_max_local_error_reset_streams(None);
        connecting = limits.lift(connecting).initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let channel = connecting.connect_with_connector(connector).await.map_err(unreachable)?;
        Ok(Self { at, endpoint: endpoint.uri().clone(), channel, limits, health, token: Arc::default() })
    }

    /// Sends a request. A login has no time limit here. The user's requests keep theirs during a recovery.
    pub(crate) async fn call(&self, request: Request<Body>, origin: Origin) -> Result<Response<Body>, BoxError> {
        let is_login = request.uri().path() == AUTHENTICATE;
        let call = async {
            let response = self.channel.clone().oneshot(request).await?;
            Ok::<_, BoxError>(refusal::into_headers(response).await)
        };
        let over = async {
            if origin == Origin::Crate {
                self.health.facts.recoveries.any_over().await;
            }
        };
        let response = if is_login {
            self.health.open_logins.track_future(call).await?
        } else {
            self.limits.apply(over, call).await?
        };
        // etcd does not send this header. nginx and Envoy do.
        if response.headers().contains_key(SERVER) {
            self.health.facts.note_spread();
        }
        Ok(translate(response, &self.health.facts))
    }

    /// Returns a client that uses only this link. Logs in if the options have a user.
    pub(crate) async fn client(&self, options: Option<ConnectOptions>) -> Result<Client, Error> {
        self.client_with_token(None, options).await
    }

    pub(crate) async fn client_with_token(
        &self,
        token: Option<HeaderValue>,
        options: Option<ConnectOptions>,
    ) -> Result<Client, Error> {
        let link = self.clone();
        let channel = service_fn(move |mut request: Request<Body>| {
            if let Some(token) = &token {
                request.headers_mut().insert(HeaderName::from_static(TOKEN), token.clone());
            }
            let link = link.clone();
            async move { link.call(request, Origin::Crate).await }
        });
        Client::from_channel(etcd_client::Channel::Custom(BoxCloneSyncService::new(channel)), options).await
    }

    /// Asks the member for the members of its cluster, as whoever sent the last request.
    pub(crate) async fn member_list(&self) -> Result<MemberListResponse, Error> {
        self.client_with_token(self.token(), None).await?.member_list().await
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.health, &other.health)
    }

    /// Returns the endpoint, and its address if that is not the same.
    pub(crate) fn name(&self) -> String {
        let endpoint = self.endpoint.authority().map_or("", |authority| authority.as_str());
        let at = self.at.to_string();
        if endpoint == at { at } else { format!("{endpoint} ({at})") }
    }

    pub(crate) fn token(&self) -> Option<HeaderValue> {
        lock(&self.token).clone()
    }

    pub(crate) fn keep_token(&self, token: Option<&HeaderValue>) {
        let mut kept = lock(&self.token);
        if token.is_some() && kept.as_ref() != token {
            *kept = token.cloned();
        }
    }
}

/// Returns the status for a member that has not answered.
pub(crate) fn unreachable(error: impl Into<BoxError>) -> Status {
    let mut status = Status::unavailable("connect error");
    status.set_source(error.into().into());
    status
}

/// Adds the likely reason why no etcd answers at `endpoint`, if that has no port.
pub(crate) fn blame_port(status: Status, endpoint: &Uri) -> Status {
    if endpoint.port().is_some() || StatusClass::of(&status) != StatusClass::Broken {
        return status;
    }
    let mut blamed = Status::new(status.code(), format!("{}; {NO_PORT}", status.message()));
    blamed.set_source(Arc::new(status));
    blamed
}

pub(crate) fn status_of(error: Error) -> Status {
    match error {
        Error::GRpcStatus(status) => status,
        error => unreachable(error),
    }
}
