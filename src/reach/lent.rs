//! Bodies of requests that can be taken back.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use tonic::{Status, body::Body};

use super::health::LinkHealth;
use crate::sync::lock;

/// A body that its owner may take back until somebody has read of it.
pub(super) struct Lent {
    kept: Kept,
    body: Option<Body>,
    health: Arc<LinkHealth>,
}

/// The owner's side of a [`Lent`] body.
#[derive(Clone)]
pub(super) struct Kept(Arc<Mutex<Option<Body>>>);

impl Lent {
    pub(super) fn new(body: Body, health: Arc<LinkHealth>) -> (Self, Kept) {
        let kept = Kept(Arc::new(Mutex::new(Some(body))));
        (Self { kept: kept.clone(), body: None, health }, kept)
    }
}

impl Kept {
    /// Returns the body if nobody has read of it: then etcd cannot have acted on it.
    pub(super) fn take(&self) -> Option<Body> {
        lock(&self.0).take()
    }
}

impl http_body::Body for Lent {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.body.is_none() {
            self.body = self.kept.take();
        }
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if frame.is_some() {
            self.health.ask();
        }
        Poll::Ready(frame)
    }
}
