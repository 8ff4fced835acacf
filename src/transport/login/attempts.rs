//! Sends one login, and a copy when there is [a reason](super::doubt) to think it lost. The first answer of etcd
//! counts.

use std::future::{pending, ready};

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, body::Body};

use super::doubt::LoginAttempt;
use crate::error::{Verdict, verdict};
use crate::transport::connection::caller::Origin;
use crate::transport::links::Links;
use crate::transport::times::{LOGIN_TIMEOUT, RETRY_INTERVAL};

/// A whole response, so that several callers can have it.
#[derive(Clone)]
pub(crate) struct LoginReply {
    response: Response<Bytes>,
    trailers: Option<HeaderMap>,
}

impl LoginReply {
    /// Returns whether etcd refuses for good, as it does with a wrong password.
    pub(crate) fn is_refusal(&self) -> bool {
        self.failure().is_some_and(|status| verdict(&status.into()) == Verdict::Never)
    }

    /// Returns whether this is a token or a refusal: another attempt would get the same.
    pub(crate) fn is_final(&self) -> bool {
        self.failure().is_none() || self.is_refusal()
    }

    fn failure(&self) -> Option<Status> {
        let headers = self.trailers.as_ref().unwrap_or(self.response.headers());
        Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        self.response.map(|message| Body::new(Full::new(message).with_trailers(ready(self.trailers.map(Ok)))))
    }
}

/// Returns the first final reply, or the last failure once all attempts have failed.
pub(crate) async fn send(links: Links, request: Request<Bytes>) -> Result<LoginReply, Status> {
    let begun = Instant::now();
    let mut attempts = FuturesUnordered::new();
    loop {
        let doubt = CancellationToken::new();
        let attempt = if attempts.is_empty() { LoginAttempt::First } else { LoginAttempt::Copy };
        attempts.push(send_once(&links, request.clone(), attempt, doubt.clone()));

        // The limit doubles, so that etcd catches up however slow it is.
        let until = Instant::now() + LOGIN_TIMEOUT + begun.elapsed();
        loop {
            let outcome = tokio::select! {
                biased;
                outcome = attempts.select_next_some() => outcome,
                _ = timeout_at(until, doubt.cancelled()) => break,
            };
            if attempts.is_empty() || outcome.as_ref().is_ok_and(LoginReply::is_final) {
                return outcome;
            }
            // If the newest attempt has failed, a copy follows.
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Cancels `doubt` if the attempt seems lost, and at the latest when it ends. It goes on in doubt, because etcd may
/// have done most of the work.
async fn send_once(
    links: &Links,
    request: Request<Bytes>,
    attempt: LoginAttempt,
    doubt: CancellationToken,
) -> Result<LoginReply, Status> {
    let _ends = doubt.clone().drop_guard();
    let watch = |link| {
        let doubt = &doubt;
        async move {
            attempt.until_doubted(link, links).await;
            doubt.cancel();
            pending().await
        }
    };
    let request = request.map(|message| Body::new(Full::new(message)));
    let (head, body) = links.send_beside(request, Origin::Crate, watch).await.map_err(Status::from_error)?.into_parts();
    let body = body.collect().await?;
    let trailers = body.trailers().cloned();
    Ok(LoginReply { response: Response::from_parts(head, body.to_bytes()), trailers })
}
