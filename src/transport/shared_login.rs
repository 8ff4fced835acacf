//! One login at a time. To check a password costs etcd up to 0.1 s of processor time, also if the client has given up.
//!
//! Whoever asks for the same login meanwhile gets the same answer: the session, etcd-client when it finds its token expired, or a
//! caller whose time limit has passed and who tries again.

use std::future::ready;
use std::sync::Mutex;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, Shared, WeakShared};
use http::{HeaderMap, Response};
use http_body_util::{BodyExt as _, Full};
use tokio::time::{Instant, timeout};
use tonic::{Status, body::Body};
use tower::BoxError;

use super::times::CALL_TIMEOUT;
use crate::sync::lock;

/// A response with its message and its trailers.
type Answer = BoxFuture<'static, Result<Response<(Bytes, Option<HeaderMap>)>, Status>>;

type SentLogin = BoxFuture<'static, Result<Response<Body>, BoxError>>;

#[derive(Default)]
pub(super) struct SharedLogin(Mutex<Option<LoginUnderWay>>);

struct LoginUnderWay {
    message: Bytes,
    begun: Instant,
    answer: WeakShared<Answer>,
}

impl SharedLogin {
    /// Awaits `send`, which sends `message`, unless the same message is on its way.
    pub(super) async fn share(&self, message: Bytes, send: SentLogin) -> Result<Response<Body>, BoxError> {
        let response = self.join_or_begin(message, send).await?;
        Ok(response.map(|(message, trailers)| Body::new(Full::new(message).with_trailers(ready(trailers.map(Ok))))))
    }

    fn join_or_begin(&self, message: Bytes, send: SentLogin) -> Shared<Answer> {
        let mut last = lock(&self.0);
        let same = last.as_ref().filter(|last| last.message == message && last.begun.elapsed() < CALL_TIMEOUT);
        if let Some(answer) = same.and_then(|same| same.answer.upgrade()).filter(|answer| answer.peek().is_none()) {
            return answer;
        }
        let answer = async {
            let (head, body) = send.await.map_err(Status::from_error)?.into_parts();
            let body = body.collect().await?;
            let trailers = body.trailers().cloned();
            Ok(Response::from_parts(head, (body.to_bytes(), trailers)))
        };
        let answer = answer.boxed().shared();
        tokio::spawn(timeout(CALL_TIMEOUT, answer.clone()));
        *last = answer.downgrade().map(|answer| LoginUnderWay { message, begun: Instant::now(), answer });
        answer
    }
}
