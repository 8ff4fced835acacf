//! A proxy that understands gRPC, as the sidecar of a service mesh does. When a test says so, it answers by itself, or
//! plays a member that serves only some kinds of request.
#![allow(dead_code, reason = "each of its users needs a part of it")]

use std::future::ready;
use std::io;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::http::{StatusCode, header::CONTENT_TYPE};
use axum::response::{Html, IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use bytes::{Bytes, BytesMut};
use etcd_client::proto::{
    PbLeaseTimeToLiveResponse, PbMemberListResponse, PbRangeRequest, PbTxnOpRequest, PbTxnRequest, PbWatchResponse,
};
use etcd_client::{Txn, TxnOp};
use futures_util::{FutureExt as _, TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, Full, StreamBody};
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{Channel, Server, ServerTlsConfig, server::TcpIncoming};
use tonic::{Code, Status, body::Body};
use tower::ServiceExt as _;

use super::secured;

/// The path of a transaction.
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";

const RANGE: &str = "/etcdserverpb.KV/Range";

const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

pub(crate) const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

/// gRPC puts five bytes before each message.
const PREFIX: usize = 5;

/// A session hedges a read that has no answer after 300 ms, as happens on a busy machine. The first can arrive late,
/// too.
const HEDGE_AFTER: Duration = Duration::from_millis(200);

/// What Envoy 1.40 answers if its member goes away, before or after it has got the request.
pub(crate) const ENVOY: Says = Says::Status(
    Code::Unavailable,
    "upstream connect error or disconnect/reset before headers. reset reason: connection termination",
);

/// What nginx and Traefik answer without a route, and what Envoy does.
pub(crate) const NO_ROUTE: [Says; 2] = [Says::Page(404), Says::Status(Code::Unimplemented, "")];

/// An answer of the proxy's own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Says {
    Status(Code, &'static str),
    /// A page of HTML with this HTTP status.
    Page(u16),
    /// HTTP status 200 and nothing else, as from a member with TLS that shuts down.
    Nothing,
    /// What nginx answers if it has chosen a member that is down.
    BadGateway,
    /// It resets the stream with REFUSED_STREAM.
    Reset,
}

/// What becomes of a request that the proxy answers by itself.
#[derive(Debug)]
pub(crate) enum Fate {
    Dropped,
    /// etcd gets it before the proxy answers.
    Passed,
    /// The same, and the channel is closed when etcd has answered.
    Announced(oneshot::Sender<()>),
    /// The proxy answers at once. etcd gets the request when the channel says so, and then the channel in it is closed.
    Delayed(oneshot::Receiver<oneshot::Sender<()>>),
}

/// The kinds of request that a member can fail apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requests {
    Reads,
    Writes,
    Watches,
    Renewals,
    Grants,
}

pub(crate) const KINDS: [Requests; 5] =
    [Requests::Reads, Requests::Writes, Requests::Watches, Requests::Renewals, Requests::Grants];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Symptom {
    /// Nothing passes in either direction, until the member is well again.
    #[default]
    Silence,
    /// The same, but for reads without a token: etcd refuses those before it opens its database.
    LockedDatabase,
    /// Requests and streams end with etcd's "request timed out".
    TimedOut,
}

/// What fails on a member, and how.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sickness {
    pub(crate) kinds: Vec<Requests>,
    pub(crate) symptom: Symptom,
}

impl Sickness {
    /// Returns the kinds whose bits are set in `set`, which is below 32.
    pub(crate) fn of(set: u8, symptom: Symptom) -> Self {
        let kinds = (0..).zip(KINDS).filter(|(bit, _)| set >> bit & 1 == 1).map(|(_, kind)| kind).collect();
        Self { kinds, symptom }
    }

    fn shows(&self, kind: Requests, symptom: Symptom) -> bool {
        self.kinds.contains(&kind) && self.symptom == symptom
    }
}

/// What etcd says of a lease, in seconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseTime {
    pub(crate) granted: i64,
    pub(crate) remaining: i64,
}

/// Decides for each request whether the proxy answers it.
type Plan = Box<dyn FnMut(&Request) -> Option<(Says, Fate)> + Send>;

/// Marks the empty transactions with which a connection checks a member or a token, as on a busy machine.
#[derive(Clone)]
struct HealthCheck;

pub(crate) struct Mesh {
    pub(crate) endpoint: String,
    sidecar: Arc<Sidecar>,
    _serving: AbortOnDropHandle<io::Result<()>>,
}

struct Sidecar {
    member: Channel,
    plan: Mutex<Plan>,
    /// All reads, and when each arrived.
    reads: Mutex<Vec<(PbRangeRequest, Instant)>>,
    sickness: watch::Sender<Sickness>,
    /// The addresses that the member seems to advertise, if not its own.
    advertised: Mutex<Vec<String>>,
    has_advertised: AtomicBool,
    /// What it says instead of etcd, if somebody asks for the time of a lease.
    lease_time: Mutex<Option<LeaseTime>>,
    swallows_events: AtomicBool,
    /// How many responses with events it has swallowed.
    swallowed: watch::Sender<usize>,
}

impl Mesh {
    /// Starts a proxy that passes everything on to `member`.
    pub(crate) async fn start(member: &str) -> io::Result<Self> {
        let scheme = if secured::is_on() { "https" } else { "http" };
        let mut member = Channel::from_shared(format!("{scheme}://{member}")).map_err(io::Error::other)?;
        if secured::is_on() {
            member = member.tls_config(secured::service_tls()).map_err(io::Error::other)?;
        }
        let sidecar = Arc::new(Sidecar {
            member: member.connect_lazy(),
            plan: Mutex::new(Box::new(|_| None)),
            reads: Mutex::default(),
            sickness: watch::Sender::default(),
            advertised: Mutex::default(),
            has_advertised: AtomicBool::new(false),
            lease_time: Mutex::default(),
            swallows_events: AtomicBool::new(false),
            swallowed: watch::Sender::default(),
        });
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let endpoint = listener.local_addr()?.to_string();
        let router = axum::Router::new().fallback(serve).with_state(sidecar.clone());
        let serving = tokio::spawn(listen(listener, router));
        Ok(Self { endpoint, sidecar, _serving: AbortOnDropHandle::new(serving) })
    }

    pub(crate) fn follow(&self, mut plan: impl FnMut(&str) -> Option<(Says, Fate)> + Send + 'static) {
        *self.sidecar.plan.lock().expect("no plan panics") = Box::new(move |request| plan(request.uri().path()));
    }

    /// Passes health checks on, so that the connection goes on using the member.
    pub(crate) fn follow_unless_health_check(
        &self,
        mut plan: impl FnMut(&str) -> Option<(Says, Fate)> + Send + 'static,
    ) {
        *self.sidecar.plan.lock().expect("no plan panics") =
            Box::new(move |request| match request.extensions().get() {
                Some(HealthCheck) => None,
                None => plan(request.uri().path()),
            });
    }

    /// Answers the reads of this single key, and passes everything else on.
    pub(crate) fn answer_reads_of(&self, key: &str, says: Says) {
        let key = key.as_bytes().to_vec();
        *self.sidecar.plan.lock().expect("no plan panics") = Box::new(move |request| {
            let read: &PbRangeRequest = request.extensions().get()?;
            (read.key == key && read.range_end.is_empty()).then_some((says, Fate::Dropped))
        });
    }

    /// Lets some kinds of request fail from now on, also on the streams that are open.
    pub(crate) fn suffer(&self, sickness: Sickness) {
        self.sidecar.sickness.send_replace(sickness);
    }

    pub(crate) fn is_sick(&self) -> bool {
        !self.sidecar.sickness.borrow().kinds.is_empty()
    }

    /// Makes a `change`, and swallows the events of all watches until so many `responses` with events are lost.
    /// Everything else passes, so the streams look healthy.
    pub(crate) async fn lose_events<T>(&self, responses: usize, change: impl Future<Output = T>) -> T {
        let Sidecar { swallows_events, swallowed, .. } = &*self.sidecar;
        swallowed.send_replace(0);
        swallows_events.store(true, Ordering::SeqCst);
        let outcome = change.await;
        let mut swallowed = swallowed.subscribe();
        let lost = swallowed.wait_for(|count| *count >= responses);
        assert!(timeout(Duration::from_secs(60), lost).await.is_ok(), "the events are not lost");
        swallows_events.store(false, Ordering::SeqCst);
        outcome
    }

    /// Lets an etcd of one member seem to advertise these endpoints.
    pub(crate) fn advertise(&self, endpoints: &[String]) {
        let urls = endpoints.iter().map(|endpoint| format!("http://{endpoint}")).collect();
        *self.sidecar.advertised.lock().expect("nobody panics") = urls;
    }

    /// Lets every lease seem to have this time.
    pub(crate) fn tell_of_leases(&self, time: LeaseTime) {
        *self.sidecar.lease_time.lock().expect("nobody panics") = Some(time);
    }

    /// Returns whether somebody has asked for the members.
    pub(crate) fn has_advertised(&self) -> bool {
        self.sidecar.has_advertised.load(Ordering::SeqCst)
    }

    /// Returns the ranges of all reads so far, apart from hedges and from those in transactions.
    pub(crate) fn ranges(&self) -> Vec<Range<Vec<u8>>> {
        let reads = self.sidecar.reads.lock().expect("nobody panics");
        let is_hedge = |read, at| reads.iter().any(|(other, earlier)| other == read && *earlier + HEDGE_AFTER <= at);
        let firsts = reads.iter().filter(|(read, at)| !is_hedge(read, *at));
        firsts.map(|(read, _)| read.key.clone()..read.range_end.clone()).collect()
    }

    pub(crate) fn answer_next_txn(&self, says: Says, fate: Fate) {
        let mut once = Some((says, fate));
        self.follow_unless_health_check(move |path| once.take_if(|_| path == TXN));
    }
}

async fn listen(listener: TcpListener, router: axum::Router) -> io::Result<()> {
    if !secured::is_on() {
        return axum::serve(listener.tap_io(|connection| drop(connection.set_nodelay(true))), router).await;
    }
    let tls = ServerTlsConfig::new().identity(secured::identity("server"));
    let server = Server::builder().tls_config(tls).map_err(io::Error::other)?;
    let connections = TcpIncoming::from(listener).with_nodelay(Some(true));
    server.serve_with_incoming(router, connections).await.map_err(io::Error::other)
}

async fn serve(State(sidecar): State<Arc<Sidecar>>, request: Request) -> Response {
    let (request, kind) = inspect(&sidecar, request).await;
    let planned = (sidecar.plan.lock().expect("no plan panics"))(&request);
    let member = sidecar.member.clone();
    let Some((says, fate)) = planned else {
        return match kind {
            Some(kind) => forward_unless_sick(&sidecar, kind, request).await,
            None if request.uri().path() == MEMBER_LIST => list_members(&sidecar, request).await,
            None if request.uri().path() == TIME_TO_LIVE => time_to_live(&sidecar, request).await,
            None => forward(&sidecar, request).await,
        };
    };
    match fate {
        Fate::Dropped => {}
        Fate::Passed | Fate::Announced(_) => pass(member, request.map(Body::new)).await,
        Fate::Delayed(release) => {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            tokio::spawn(async move {
                let _passing = release.await;
                pass(member, Request::from_parts(head, Body::new(Full::new(body)))).await;
            });
        }
    }
    says.response()
}

/// Returns the kind of a request, and notes it if it is a range.
async fn inspect(sidecar: &Sidecar, request: Request) -> (Request, Option<Requests>) {
    let kind = match request.uri().path().rsplit('/').next() {
        Some("Put" | "DeleteRange" | "LeaseRevoke") => Requests::Writes,
        Some("Watch") => Requests::Watches,
        Some("LeaseKeepAlive") => Requests::Renewals,
        Some("LeaseGrant") => Requests::Grants,
        Some("Range" | "Txn") => Requests::Reads,
        _ => return (request, None),
    };
    if kind != Requests::Reads {
        return (request, Some(kind));
    }
    let (mut head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let message = body.get(PREFIX..).unwrap_or_default();
    let mut writes = false;
    if head.uri.path() == TXN {
        let txn = PbTxnRequest::decode(message).unwrap_or_default();
        if message.is_empty() || txn == Txn::new().and_then([TxnOp::txn(Txn::new())]).into() {
            head.extensions.insert(HealthCheck);
        }
        writes = txn
            .success
            .iter()
            .chain(&txn.failure)
            .any(|op| !matches!(op.request, Some(PbTxnOpRequest::RequestRange(_))));
    } else if head.uri.path() == RANGE && !message.is_empty() {
        let read = PbRangeRequest::decode(message).unwrap_or_default();
        head.extensions.insert(read.clone());
        sidecar.reads.lock().expect("nobody panics").push((read, Instant::now()));
    }
    (Request::from_parts(head, body.into()), Some(if writes { Requests::Writes } else { Requests::Reads }))
}

async fn forward(sidecar: &Sidecar, request: Request) -> Response {
    match sidecar.member.clone().oneshot(request.map(Body::new)).await {
        Ok(response) => response.map(axum::body::Body::new),
        Err(_) => ENVOY.response(),
    }
}

async fn forward_unless_sick(sidecar: &Arc<Sidecar>, kind: Requests, request: Request) -> Response {
    let mut sickness = sidecar.sickness.subscribe();
    let _ = sickness.wait_for(|sickness| !sickness.shows(kind, Symptom::Silence)).await;
    if request.uri().path() != RANGE || request.headers().contains_key("token") {
        let _ = sickness.wait_for(|sickness| !sickness.shows(kind, Symptom::LockedDatabase)).await;
    }
    if sickness.borrow().shows(kind, Symptom::TimedOut) {
        return timed_out().into_http();
    }
    if !matches!(kind, Requests::Watches | Requests::Renewals) {
        return forward(sidecar, request).await;
    }
    // A request must not end with trailers: etcd would close the whole connection, so all kinds would fail.
    let request = request.map(|body| without_trailers(while_well(body, kind, sickness.clone())));
    let response = forward(sidecar, request).await.map(|body| while_well(body, kind, sickness));
    if kind == Requests::Watches { response.map(|body| without_lost_events(body, sidecar.clone())) } else { response }
}

fn without_trailers(body: axum::body::Body) -> axum::body::Body {
    axum::body::Body::from_stream(body.into_data_stream())
}

/// Passes the responses of a watch stream on, apart from those that the proxy swallows. A frame can end anywhere.
fn without_lost_events(body: axum::body::Body, sidecar: Arc<Sidecar>) -> axum::body::Body {
    let mut received = BytesMut::new();
    let mut filter = move |data: Bytes| {
        received.extend_from_slice(&data);
        let mut passed = BytesMut::new();
        while let Some(&[_, length @ ..]) = received.first_chunk::<PREFIX>()
            && let end = PREFIX + u32::from_be_bytes(length) as usize
            && received.len() >= end
        {
            let message = received.split_to(end);
            let has_events = || !PbWatchResponse::decode(&message[PREFIX..]).unwrap_or_default().events.is_empty();
            if sidecar.swallows_events.load(Ordering::SeqCst) && has_events() {
                sidecar.swallowed.send_modify(|count| *count += 1);
            } else {
                passed.extend_from_slice(&message);
            }
        }
        passed.freeze()
    };
    let frames = BodyStream::new(body).map_ok(move |frame| frame.map_data(&mut filter));
    // HTTP/2 libraries end a connection that carries many empty frames.
    let frames = frames.try_filter(|frame| ready(frame.data_ref().is_none_or(|data| !data.is_empty())));
    axum::body::Body::new(StreamBody::new(frames))
}

/// Passes the messages of a stream on while its kind works.
fn while_well(body: axum::body::Body, kind: Requests, sickness: watch::Receiver<Sickness>) -> axum::body::Body {
    let frames = stream::unfold(Some((body, sickness)), move |state| async move {
        let (mut body, mut sickness) = state?;
        let frame = tokio::select! {
            // etcd may end the response when its request ends. The client has to get the error instead.
            biased;
            true = sickness.wait_for(|sickness| sickness.shows(kind, Symptom::TimedOut)).map(|seen| seen.is_ok()) => {
                let trailers = timed_out().into_http::<Body>().into_parts().0.headers;
                return Some((Ok(Frame::trailers(trailers)), None));
            }
            frame = body.frame() => frame?,
        };
        let _ = sickness.wait_for(|sickness| !sickness.shows(kind, Symptom::Silence)).await;
        Some((frame, Some((body, sickness))))
    });
    axum::body::Body::new(StreamBody::new(frames))
}

fn timed_out() -> Status {
    Status::unavailable("etcdserver: request timed out")
}

async fn list_members(sidecar: &Sidecar, request: Request) -> Response {
    let response = forward(sidecar, request).await;
    let advertised = sidecar.advertised.lock().expect("nobody panics").clone();
    if advertised.is_empty() {
        return response;
    }
    rewrite(response, |list: &mut PbMemberListResponse| {
        for member in &mut list.members {
            member.client_ur_ls.clone_from(&advertised);
        }
        sidecar.has_advertised.store(true, Ordering::SeqCst);
    })
    .await
}

async fn time_to_live(sidecar: &Sidecar, request: Request) -> Response {
    let response = forward(sidecar, request).await;
    let Some(time) = *sidecar.lease_time.lock().expect("nobody panics") else { return response };
    rewrite(response, |reply: &mut PbLeaseTimeToLiveResponse| {
        reply.granted_ttl = time.granted;
        reply.ttl = time.remaining;
    })
    .await
}

/// Changes the one message of a response.
async fn rewrite<M: prost::Message + Default>(response: Response, change: impl FnOnce(&mut M)) -> Response {
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap_or_default();
    let trailers = body.trailers().cloned();
    let mut reply = M::decode(body.to_bytes().get(PREFIX..).unwrap_or_default()).unwrap_or_default();
    change(&mut reply);
    let length = u32::try_from(reply.encoded_len()).expect("it is short");
    let message = Bytes::from([&[0][..], &length.to_be_bytes(), &reply.encode_to_vec()].concat());
    Response::from_parts(head, axum::body::Body::new(Full::new(message).with_trailers(ready(trailers.map(Ok)))))
}

/// Returns when etcd has begun to answer, or cannot be reached.
async fn pass(member: Channel, request: Request<Body>) {
    let _ = member.oneshot(request).await;
}

impl Says {
    fn response(self) -> Response {
        match self {
            Self::Status(code, text) => Status::new(code, text).into_http(),
            Self::Nothing => StatusCode::OK.into_response(),
            Self::BadGateway => ([("server", "nginx")], Self::Page(502).response()).into_response(),
            Self::Reset => {
                let refused = stream::iter([Err::<Vec<u8>, _>(h2::Error::from(h2::Reason::REFUSED_STREAM))]);
                ([(CONTENT_TYPE, "application/grpc")], axum::body::Body::from_stream(refused)).into_response()
            }
            Self::Page(status) => {
                let status = StatusCode::from_u16(status).expect("tests use real ones");
                (status, Html("<html>an error</html>")).into_response()
            }
        }
    }
}
