//! How a try fails: at its limit, and with another error if a key without a lease blocks the lock for ever.
//!
//! The lists of a try only raise the suspicion, because those without values do not tell every lease. A read of the
//! queue decides. Without its answer, the lock is just not free.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::KeyValue;
use futures_util::future::{Either, OptionFuture, join, select};
use tokio::time::{Instant, sleep, timeout};

use crate::engine::rule::{Lane, Rule};
use crate::engine::value::Value;
use crate::error::Error;
use crate::name::Name;
use crate::owner::lease_beside_value;
use crate::queue::queries::{self, Read};
use crate::session::Core;

/// The time that etcd has to answer a call with a time limit, even if the limit is shorter.
pub(crate) const LEAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// A queue in which a try has met a key that may have no lease.
pub(crate) struct Suspect {
    pub(super) core: Arc<Core>,
    pub(super) name: Arc<Name>,
    pub(super) rule: Rule,
}

impl Suspect {
    /// Returns the error for the key, if etcd confirms the suspicion within `limit`.
    async fn confirm(self, limit: Duration) -> Option<Error> {
        let queue = timeout(limit, queries::list(&self.core, &self.name, Read::Values)).await.ok()?.ok()?;
        let key = String::from_utf8_lossy(blocker(self.rule, &queue)?.key()).into_owned();
        Some(Error::KeyTaken { key, lease: 0, identity: None })
    }
}

/// Returns the error for a key that blocks a try without a limit, which has `begun` then.
pub(crate) async fn blocked(suspect: Option<Suspect>, begun: Instant) -> Option<Error> {
    let suspect = suspect?;
    let left = suspect.core.call_limit.saturating_sub(begun.elapsed());
    // Boxed, because every try would carry this future.
    Box::pin(suspect.confirm(left)).await
}

/// Awaits `waiting` until the `limit` of a try that has `begun` then. Fails with the error for a key that blocks it.
///
/// Somebody may delete that key meanwhile. So the queue is read as late as the limit allows.
pub(crate) async fn wait_within<F: Future>(
    suspect: Option<Suspect>,
    begun: Instant,
    limit: Duration,
    waiting: F,
) -> Result<F::Output, Option<Error>> {
    let left = |limit: Duration| limit.saturating_sub(begun.elapsed());
    let confirming = OptionFuture::from(suspect.map(|suspect| {
        Box::pin(async move {
            sleep(left(limit - (limit / 4).min(LEAST_ANSWER_TIMEOUT))).await;
            suspect.confirm(left(limit.max(LEAST_ANSWER_TIMEOUT))).await
        })
    }));
    match select(pin!(waiting), pin!(join(confirming, sleep(left(limit))))).await {
        Either::Left((output, _)) => Ok(output),
        Either::Right(((confirmed, ()), _)) => Err(confirmed.flatten()),
    }
}

/// Returns the oldest key without a lease, if such keys leave no room under `rule`. Holders before it come first: they
/// may still delete what they have written.
fn blocker(rule: Rule, queue: &[KeyValue]) -> Option<&KeyValue> {
    let weigh = |kv: &KeyValue| rule.weigh(Value::parse(kv.value()).as_ref().map(Value::stated));
    let is_stray = |kv: &&KeyValue| lease_beside_value(kv) == 0;
    let ahead = || queue.iter().filter(|kv| rule.waits_for().contains(&Lane::of(kv.key())));
    let holders = ahead().take_while(|kv| !is_stray(kv)).map(weigh).sum();
    let strays = ahead().filter(is_stray).map(weigh).sum();
    ahead().find(is_stray).filter(|_| rule.has_room(holders) && !rule.has_room(strays))
}
