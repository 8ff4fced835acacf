//! One partition in the hands of this replica: its lock, its work, and how both end.

use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::engine::rule::Rule;
use crate::engine::value::Value;
use crate::error::Result;
use crate::guard::Guard;
use crate::guard::runner::{Runner, WorkEnd};
use crate::guard::turns::Turns;
use crate::lock::queue_handle::QueueHandle;
use crate::session::Session;
use crate::sync::lock;

/// One partition, while this replica holds it.
///
/// It dereferences to a [`Guard`], so its work can write [fenced](crate::guide::fencing). A replica that was paused can
/// then not write to a partition that has moved.
pub struct Partition {
    guard: Guard,
    index: u32,
    ending: CancellationToken,
}

impl Partition {
    /// Returns the number of the partition, from 0.
    #[must_use]
    pub fn index(&self) -> u32 {
        self.index
    }

    /// Returns a token that is cancelled when the work has to stop: if the partition moves, if renewals fail, or at
    /// shutdown. It is cancelled at the latest when the hold has ended.
    ///
    /// Each call returns a new token. Cancelling it does not end the hold, and does not cancel the tokens of other
    /// calls. So the work can use it to [stop its own threads](crate::guide::elections#ending-and-grace).
    #[must_use]
    pub fn ending(&self) -> CancellationToken {
        self.child_of(&self.ending)
    }
}

impl Deref for Partition {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partition").field("index", &self.index).field("guard", &self.guard).finish_non_exhaustive()
    }
}

/// A partition that this replica wants or has.
pub(super) struct Wanted {
    /// It is another's now, or the replica stops.
    pub(super) stop: CancellationToken,
    pub(super) holds: AtomicBool,
}

/// How the work of a partition ended.
pub(super) enum Ended {
    InGoodOrder,
    /// By itself, before a TTL had passed.
    TooSoon,
}

/// This replica, as the work of its partitions needs it.
pub(super) struct Replica {
    pub(super) session: Session,
    pub(super) name: String,
    /// The number of its member's key.
    pub(super) member: u64,
    pub(super) grace: Duration,
    pub(super) turns: Turns,
}

impl Replica {
    /// Holds one partition once, after a pause, and runs its work. Returns when it is given up.
    pub(super) async fn serve<F, Fut>(
        &self,
        index: u32,
        wanted: Arc<Wanted>,
        pause: Duration,
        work: &Mutex<F>,
    ) -> Result<Ended>
    where
        F: FnMut(Arc<Partition>) -> Fut,
        Fut: Future<Output = ()>,
    {
        // The work of other partitions may use up the budget of this task.
        let Some(guard) = unconstrained(wanted.stop.run_until_cancelled(self.acquire(index, pause))).await else {
            return Ok(Ended::InGoodOrder);
        };
        let partition = Arc::new(Partition { guard: guard?, index, ending: wanted.stop.child_token() });
        let begun = Instant::now();
        let work = async {
            wanted.holds.store(true, Ordering::Relaxed);
            let work = lock(work)(partition.clone());
            self.turns.take(work).await;
        };
        let runner = Runner::under(&partition).ending(&partition.ending).grace(self.grace).turns(&self.turns);
        let by_itself = match runner.run(Box::pin(work)).await {
            WorkEnd::Finished(()) => true,
            WorkEnd::Heeded(()) | WorkEnd::Dropped => false,
            WorkEnd::Panicked(panic) => {
                tracing::error!(name = self.name, index, panic = panic.message(), "the work of a partition panicked");
                true
            }
        };
        if let Err(error) = runner.release().await {
            tracing::warn!(name = self.name, index, %error, "the hold of a partition has ended");
        }
        Ok(if by_itself && begun.elapsed() < self.session.ttl() { Ended::TooSoon } else { Ended::InGoodOrder })
    }

    async fn acquire(&self, index: u32, pause: Duration) -> Result<Guard> {
        sleep(pause).await;
        // While renewals fail, the partition would be taken from a replica that can work on it.
        self.session.core().safe().await;
        let queue = QueueHandle::new(&self.session, &format!("{}/{index}", self.name));
        let value = Value { member: Some(self.member), ..Value::new(self.session.identity(), Rule::MUTEX) };
        queue.lock(Rule::MUTEX, value.to_bytes()).await
    }
}
