//! A token that etcd neither takes nor refuses.
//!
//! etcd's default token contains a Raft index, and a member answers only when it has applied that index. The log of a
//! restored etcd begins anew, so it may never get there.
//!
//! 1. A member that serves a linearizable read has applied every index that its cluster has put into a token. So a
//!    token hangs if such reads, without a token, clearly overtake a cheaper request with it. On a slow etcd they do
//!    not.
//! 2. The transport then refuses that token in etcd's place, and the client logs in again.

use std::future::ready;
use std::sync::Mutex;

use etcd_client::Txn;
use futures_util::future::select_ok;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::{HeaderValue, Response, request::Parts};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Status, body::Body};

use super::disabled::{AUTHENTICATE, TOKEN, stale_token};
use crate::sync::lock;
use crate::transport::connection::caller::SPREAD_SAMPLES;
use crate::transport::connection::limits::LinkLimits;
use crate::transport::connection::link::{Link, status_of};
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::connection::status_class::StatusClass;
use crate::transport::times::{CALL_TIMEOUT, SILENCE_THRESHOLD};

/// The last token that was found to hang. A client has one token at a time.
#[derive(Default)]
pub(crate) struct HangingToken(Mutex<Option<HeaderValue>>);

impl HangingToken {
    /// Checks the token of `link` after requests were `overdue` there, at most once in the time limit of a call.
    pub(crate) async fn look_for(&self, link: &Link, overdue: &Notify) {
        loop {
            overdue.notified().await;
            // The token is being replaced, and etcd may be busy with passwords.
            if !link.health.open_logins.is_empty() {
                continue;
            }
            // While authentication is off, each login gives the same empty token.
            let Some(token) = link.token().filter(|token| !token.is_empty()) else { continue };
            let next = Instant::now() + CALL_TIMEOUT;
            if hangs(link.clone(), &token).await {
                tracing::debug!(target: "tenure::reach::failover", "etcd ignores the token, as after a restore");
                *lock(&self.0) = Some(token);
            }
            sleep_until(next).await;
        }
    }

    /// Returns what the client gets instead of etcd's answer, if `request` has this token.
    pub(crate) fn refusal(&self, request: &Parts) -> Option<Response<Body>> {
        let token = request.headers.get(TOKEN).filter(|_| request.uri.path() != AUTHENTICATE)?;
        (lock(&self.0).as_ref() == Some(token)).then(stale_token)
    }
}

async fn hangs(mut link: Link, token: &HeaderValue) -> bool {
    // The reads limit the wait.
    link.limits = LinkLimits::default();
    // A proxy may give one request to a member that hangs or is down, and the next to another.
    let samples = if link.health.spread.is_seen() { SPREAD_SAMPLES } else { 1 };
    let probes: FuturesUnordered<_> = (0..samples).map(|_| is_answered(&link, token)).collect();
    tokio::select! {
        biased;
        _ = probes.any(ready) => false,
        read = read_twice(&link, samples) => read.is_ok(),
    }
}

/// Returns whether etcd itself takes or refuses `token`.
async fn is_answered(link: &Link, token: &HeaderValue) -> bool {
    let probe = async { link.client_with_token(Some(token.clone()), None).await?.txn(Txn::new()).await };
    probe.await.err().is_none_or(|error| StatusClass::of(&status_of(error)) == StatusClass::Serves)
}

/// The slower the first read is, the later the second one begins.
async fn read_twice(link: &Link, samples: usize) -> Result<(), Status> {
    let read = || select_ok((0..samples).map(|_| Box::pin(link.check(&[RequestKind::Read]))));
    sleep(SILENCE_THRESHOLD).await;
    let asked = Instant::now();
    read().await?;
    sleep(2 * asked.elapsed() + SILENCE_THRESHOLD).await;
    read().await?;
    Ok(())
}
