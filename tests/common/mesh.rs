//! A proxy that understands gRPC, as the sidecar of a service mesh does, and answers by itself when a test says so.
#![allow(dead_code, reason = "each of its users needs a part of it")]

use std::io;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::http::{StatusCode, header::CONTENT_TYPE};
use axum::response::{Html, IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use etcd_client::proto::PbRangeRequest;
use futures_util::stream;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use tonic::{Code, Status, body::Body};
use tower::ServiceExt as _;

/// The path of a transaction.
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";

const RANGE: &str = "/etcdserverpb.KV/Range";

/// A session copies a read that has no answer after 300 ms, as happens on a busy machine. The first can arrive late, too.
const COPY_AFTER: Duration = Duration::from_millis(200);

/// What Envoy 1.40 answers if its member goes away, before or after it has got the request.
pub(crate) const ENVOY: Says = Says::Status(
    Code::Unavailable,
    "upstream connect error or disconnect/reset before headers. reset reason: connection termination",
);

/// An answer of the proxy's own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Says {
    Status(Code, &'static str),
    /// A page of HTML with this HTTP status.
    Page(u16),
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

/// Decides for the path of each request whether the proxy answers it.
type Plan = Box<dyn FnMut(&str) -> Option<(Says, Fate)> + Send>;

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
}

impl Mesh {
    /// Starts a proxy that passes everything on to `member`.
    pub(crate) async fn start(member: &str) -> io::Result<Self> {
        let member = Channel::from_shared(format!("http://{member}")).map_err(io::Error::other)?.connect_lazy();
        let sidecar = Arc::new(Sidecar { member, plan: Mutex::new(Box::new(|_| None)), reads: Mutex::default() });
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let endpoint = listener.local_addr()?.to_string();
        let listener = listener.tap_io(|connection| drop(connection.set_nodelay(true)));
        let router = axum::Router::new().fallback(serve).with_state(sidecar.clone());
        let serving = tokio::spawn(axum::serve(listener, router).into_future());
        Ok(Self { endpoint, sidecar, _serving: AbortOnDropHandle::new(serving) })
    }

    pub(crate) fn follow(&self, plan: impl FnMut(&str) -> Option<(Says, Fate)> + Send + 'static) {
        *self.sidecar.plan.lock().expect("no plan panics") = Box::new(plan);
    }

    /// Returns the ranges of all reads so far, apart from copies and from those in transactions.
    pub(crate) fn ranges(&self) -> Vec<Range<Vec<u8>>> {
        let reads = self.sidecar.reads.lock().expect("nobody panics");
        let is_copy = |read, at| reads.iter().any(|(other, earlier)| other == read && *earlier + COPY_AFTER <= at);
        let firsts = reads.iter().filter(|(read, at)| !is_copy(read, *at));
        firsts.map(|(read, _)| read.key.clone()..read.range_end.clone()).collect()
    }

    pub(crate) fn answer_next_txn(&self, says: Says, fate: Fate) {
        let mut once = Some((says, fate));
        self.follow(move |path| once.take_if(|_| path == TXN));
    }
}

async fn serve(State(sidecar): State<Arc<Sidecar>>, request: Request) -> Response {
    let request = if request.uri().path() == RANGE { note_read(&sidecar, request).await } else { request };
    let planned = (sidecar.plan.lock().expect("no plan panics"))(request.uri().path());
    let member = sidecar.member.clone();
    let Some((says, fate)) = planned else {
        return match member.oneshot(request.map(Body::new)).await {
            Ok(response) => response.map(axum::body::Body::new),
            Err(_) => ENVOY.response(),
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

async fn note_read(sidecar: &Sidecar, request: Request) -> Request {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    // gRPC puts five bytes before each message.
    if let Some(Ok(read)) = body.get(5..).map(PbRangeRequest::decode) {
        sidecar.reads.lock().expect("nobody panics").push((read, Instant::now()));
    }
    Request::from_parts(head, body.into())
}

/// Returns when etcd has begun to answer, or cannot be reached.
async fn pass(member: Channel, request: Request<Body>) {
    let _ = member.oneshot(request).await;
}

impl Says {
    fn response(self) -> Response {
        match self {
            Self::Status(code, text) => Status::new(code, text).into_http(),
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
