//! One partition in the hands of this replica: its lock, its work, and how both end.

use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::engine::rule::Rule;
use crate::engine::value::Value;
use crate::error::Result;
use crate::guard::Guard;
use crate::lock::queue_handle::QueueHandle;
use crate::session::{Health, Session};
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
    #[must_use]
    pub fn ending(&self) -> CancellationToken {
        self.ending.child_token()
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

/// A partition that is given up with the future that runs its work, though others may still refer to it.
struct EndOnDrop(Arc<Partition>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.ending.cancel();
        self.0.guard.abandon();
    }
}

/// A partition that this replica wants or has.
#[derive(Default)]
pub(super) struct Slot {
    /// It is another's now.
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
}

impl Replica {
    /// Holds one partition once, and runs its work. Returns when it is given up.
    pub(super) async fn serve<F, Fut>(
        &self,
        partition: usize,
        slot: Arc<Slot>,
        pause: Duration,
        work: &Mutex<F>,
    ) -> (usize, Result<Ended>)
    where
        F: FnMut(Arc<Partition>) -> Fut,
        Fut: Future<Output = ()>,
    {
        let queue = QueueHandle::new(&self.session, &format!("{}/{partition}", self.name));
        let value = Value { member: Some(self.member), ..Value::new(self.session.identity(), Rule::MUTEX) };
        let core = self.session.core();
        let lock = async {
            sleep(pause).await;
            // While renewals fail, its work would have to end at once.
            core.safe().await;
            let guard = queue.lock::<Guard>(Rule::MUTEX, value.to_bytes()).await?;
            tokio::select! {
                () = guard.ended() => {}
                () = core.safe() => {}
            }
            Ok(guard)
        };
        let guard = tokio::select! {
            biased;
            () = slot.stop.cancelled() => return (partition, Ok(Ended::InGoodOrder)),
            guard = lock => match guard {
                Ok(guard) => guard,
                Err(error) => return (partition, Err(error)),
            },
        };
        slot.holds.store(true, Ordering::Relaxed);
        let begun = Instant::now();
        let index = u32::try_from(partition).expect("it is below the count");
        let held = EndOnDrop(Arc::new(Partition { guard, index, ending: CancellationToken::new() }));
        let returned = self.work_on(&held.0, &slot.stop, work).await;
        if let Err(error) = held.0.guard.release().await {
            tracing::warn!(name = self.name, index, %error, "the hold of a partition has ended");
        }
        let too_soon = returned && begun.elapsed() < self.session.ttl();
        (partition, Ok(if too_soon { Ended::TooSoon } else { Ended::InGoodOrder }))
    }

    /// Runs the work of one partition; when this returns, it is dropped. Says whether it ended without being asked to.
    async fn work_on<F, Fut>(&self, partition: &Arc<Partition>, stop: &CancellationToken, work: &Mutex<F>) -> bool
    where
        F: FnMut(Arc<Partition>) -> Fut,
        Fut: Future<Output = ()>,
    {
        let _running = self.session.core().runs.token();
        let mut health = self.session.health();
        let ending = async {
            tokio::select! {
                () = stop.cancelled() => {}
                _ = health.wait_for(|health| *health != Health::Safe) => {}
            }
            partition.ending.cancel();
            sleep(self.grace).await;
        };
        let work = async {
            let work = lock(work)(partition.clone());
            work.await;
        };
        let work = pin!(AssertUnwindSafe(work).catch_unwind());
        let returned = tokio::select! {
            biased;
            () = partition.ended() => false,
            () = ending => false,
            returned = work => {
                if returned.is_err() {
                    tracing::error!(name = self.name, index = partition.index, "the work of a partition panicked");
                }
                returned.is_err() || !partition.ending.is_cancelled()
            }
        };
        partition.ending.cancel();
        returned
    }
}
