//! One request on a connection, and its response.
//!
//! 1. Each message that leaves or arrives is reported to the connection's health, with the kind of the request.
//! 2. The body of the request can be taken back until the connection has read of it.
//! 3. When its member is replaced, a watch stream breaks, and so does a renewal stream that has no reply yet. Their owners open
//!    them again, on the new member. Other requests go on, because their answers may still come. Beside a renewal stream that
//!    is silent, the session opens another one.

use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use http::{Request, Response, Uri, request::Parts};
use http_body::Frame;
use tonic::{Code, Status, body::Body};
use tower::BoxError;

use super::first_reply;
use super::health::LinkHealth;
use super::link::Link;
use super::request_kind::RequestKind;
use crate::sync::lock;

pub(super) struct Exchange {
    health: Arc<LinkHealth>,
    uri: Uri,
    /// Known when the first message leaves.
    kind: OnceLock<RequestKind>,
    unread: Mutex<Option<Body>>,
}

struct Outgoing {
    exchange: Arc<Exchange>,
    body: Option<Body>,
}

struct Incoming {
    exchange: Arc<Exchange>,
    body: Body,
    has_begun: bool,
    /// Only a watch stream has it.
    moved: Option<BoxFuture<'static, ()>>,
}

impl Exchange {
    pub(super) fn new(health: Arc<LinkHealth>, uri: Uri, body: Body) -> Arc<Self> {
        Arc::new(Self { health, uri, kind: OnceLock::new(), unread: Mutex::new(Some(body)) })
    }

    pub(super) async fn send(self: &Arc<Self>, link: &Link, head: Parts) -> Result<Response<Body>, BoxError> {
        let request = Request::from_parts(head, Body::new(Outgoing { exchange: self.clone(), body: None }));
        let replaced = &self.health.replaced;
        let is_stream = self.kind().is_stream();
        let response = tokio::select! {
            biased;
            response = link.call(request) => response?,
            () = replaced.cancelled(), if is_stream => return Err(moved().into()),
        };
        self.judge(response.headers());
        let moved = (self.kind() == RequestKind::Watch).then(|| replaced.clone().cancelled_owned().boxed());
        Ok(response.map(|body| Body::new(Incoming { exchange: self.clone(), body, has_begun: false, moved })))
    }

    /// Returns the body of the request if nobody has read of it: then etcd cannot have acted on it.
    pub(super) fn take_unread(&self) -> Option<Body> {
        lock(&self.unread).take()
    }

    fn kind(&self) -> RequestKind {
        self.kind.get().copied().unwrap_or_else(|| RequestKind::of(self.uri.path(), &[]))
    }

    /// Reports the error in the headers or trailers of the response, if there is one.
    fn judge(&self, headers: &http::HeaderMap) {
        if let Some(status) = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok) {
            self.health.judge(self.kind(), &status);
        }
    }
}

fn moved() -> Status {
    Status::unavailable("the member has stopped serving: another one takes over")
}

impl http_body::Body for Outgoing {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.body.is_none() {
            self.body = self.exchange.take_unread();
        }
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(message) = frame.data_ref()
        {
            let Exchange { health, uri, kind, .. } = &*self.exchange;
            health.ask(*kind.get_or_init(|| RequestKind::of(uri.path(), message)));
        }
        Poll::Ready(frame)
    }
}

impl Incoming {
    fn hear(&mut self, data: &[u8]) {
        let kind = self.exchange.kind();
        if kind == RequestKind::Renewal && !self.has_begun {
            first_reply::note(data);
        }
        self.has_begun = true;
        self.exchange.health.hear(kind);
    }
}

impl http_body::Body for Incoming {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            let Some(moving) = &mut self.moved else { return Poll::Pending };
            ready!(moving.poll_unpin(cx));
            self.moved = None;
            self.body = Body::empty();
            return Poll::Ready(Some(Err(moved())));
        };
        if let Some(Ok(frame)) = &frame {
            if let Some(data) = frame.data_ref() {
                self.hear(data);
            } else if let Some(trailers) = frame.trailers_ref() {
                self.exchange.judge(trailers);
            }
        }
        Poll::Ready(frame)
    }
}
