//! A token that etcd neither takes nor refuses.
//!
//! etcd's default token contains a Raft index, and a member answers only when it has applied that index. The log of a
//! restored etcd begins anew, so it may never get there.
//!
//! 1. A token hangs if a request without it clearly overtakes the same request with it. On a slow etcd it does not.
//!    Another kind of request is no proof: etcd refuses a read without a token also while its database is locked.
//! 2. A member that lags may still get to the index. So it must also serve a linearizable read: then it has applied
//!    every index that its cluster has put into a token.
//! 3. The transport then refuses that token in etcd's place, and the client logs in again.
//!
//! The check costs a few reads every 5 s while requests hang, as behind nginx with a member that hangs.

use std::future::ready;
use std::sync::Mutex;

use etcd_client::Txn;
use futures_util::future::{select_ok, try_join};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::{HeaderValue, Response, request::Parts};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Status, body::Body};

use super::disabled::{AUTHENTICATE, TOKEN, stale_token};
use crate::sync::lock;
use crate::transport::connection::caller::SPREAD_SAMPLES;
use crate::transport::connection::limits::LinkLimits;
use crate::transport::connection::link::{Link, status_of, unreachable};
use crate::transport::connection::recovery::patiently;
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::connection::status_class::StatusClass;
use crate::transport::times::{CALL_TIMEOUT, RECOVERY_TIMEOUT, SILENCE_THRESHOLD};

/// The last token that was found to hang. A client has one token at a time.
#[derive(Default)]
pub(crate) struct HangingToken(Mutex<Option<HeaderValue>>);

impl HangingToken {
    /// Checks the token of `link` after requests were `overdue` there, at most once in the time limit of a call. During
    /// a recovery, a slow check is followed by a longer pause.
    pub(crate) async fn look_for(&self, link: &Link, overdue: &Notify) {
        loop {
            overdue.notified().await;
            // The token is being replaced, and etcd may be busy with passwords.
            if !link.health.open_logins.is_empty() {
                continue;
            }
            // While authentication is off, each login gives the same empty token.
            let Some(token) = link.token().filter(|token| !token.is_empty()) else { continue };
            let begun = Instant::now();
            if hangs(link.clone(), &token).await {
                tracing::debug!("etcd ignores the token, as after a restore");
                *lock(&self.0) = Some(token);
            }
            let longer_pause = RECOVERY_TIMEOUT.min(4 * begun.elapsed());
            let _ = timeout(longer_pause, link.health.facts.recoveries.any_over()).await;
            sleep_until(begun + CALL_TIMEOUT).await;
        }
    }

    /// Returns what the client gets instead of etcd's answer, if `request` has this token.
    pub(crate) fn refusal(&self, request: &Parts) -> Option<Response<Body>> {
        let token = request.headers.get(TOKEN).filter(|_| request.uri.path() != AUTHENTICATE)?;
        (lock(&self.0).as_ref() == Some(token)).then(stale_token)
    }
}

async fn hangs(mut link: Link, token: &HeaderValue) -> bool {
    // The requests without a token limit the wait.
    link.limits = LinkLimits::default();
    // A proxy may give one request to a member that hangs or is down, and the next to another.
    let samples = if link.health.facts.is_spread() { SPREAD_SAMPLES } else { 1 };
    let probes: FuturesUnordered<_> = (0..samples).map(|_| probe(&link, Some(token))).collect();
    tokio::select! {
        biased;
        _ = probes.any(|answer| ready(answer.is_ok())) => false,
        overtaken = overtake(&link, samples) => overtaken.is_ok(),
    }
}

/// Sends an empty transaction, which needs no permission. Succeeds if etcd itself takes or refuses it.
async fn probe(link: &Link, token: Option<&HeaderValue>) -> Result<(), Status> {
    let answer = async { link.client_with_token(token.cloned(), None).await?.txn(Txn::new()).await };
    match answer.await.map_err(status_of) {
        Err(status) if StatusClass::of(&status) != StatusClass::Serves => Err(status),
        _ => Ok(()),
    }
}

/// Has two probes without a token answered. The slower the first one is, the later the second one begins.
async fn overtake(link: &Link, samples: usize) -> Result<(), Status> {
    let without_token = async || {
        let probes = select_ok((0..samples).map(|_| Box::pin(probe(link, None))));
        let answer = patiently(CALL_TIMEOUT, link.health.facts.recoveries.any_over(), probes).await;
        answer.ok_or_else(|| unreachable("no answer"))?.map(drop)
    };
    sleep(SILENCE_THRESHOLD).await;
    let asked = Instant::now();
    let read = select_ok((0..samples).map(|_| Box::pin(link.check(&[RequestKind::Read]))));
    try_join(read, without_token()).await?;
    sleep(2 * asked.elapsed() + SILENCE_THRESHOLD).await;
    without_token().await
}
