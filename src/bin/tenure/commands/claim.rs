//! `tenure once --try` and `--timeout`: gives up the wait for a slot, and never uses the slot up by that.

use std::pin::pin;
use std::time::Duration;

use tenure::{Result, Session};
use tokio::time::timeout;

/// How long the claim goes on between two looks at the queue.
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the result of `claim`, or `None` if it stands behind somebody in the queue of the job after `limit`.
///
/// With `--at-most-once`, a claim records its slot as soon as it has the lock, and must not be dropped from then on. So
/// it is not polled while the queue is read. If that shows it waiting, it has never had the lock.
pub(super) async fn unless_waiting<T>(
    session: &Session,
    job: &str,
    limit: Duration,
    claim: impl Future<Output = Result<T>>,
) -> Result<Option<T>> {
    let mut claim = pin!(claim);
    let mut step = limit.max(QUEUE_POLL_INTERVAL);
    loop {
        if let Ok(claimed) = timeout(step, &mut claim).await {
            return claimed.map(Some);
        }
        let queue = session.mutex(job).queue().await?;
        if queue.iter().skip(1).any(|waiter| waiter.lease() == session.lease_id()) {
            return Ok(None);
        }
        step = QUEUE_POLL_INTERVAL;
    }
}
