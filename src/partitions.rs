//! Partitions: the members of a group divide their work among themselves.
//!
//! 1. Each partition has a lock, and only this lock excludes others. If replicas disagree about the division, they wait
//!    for each other.
//! 2. A holder releases a partition only when the next one waits for it. So nobody works on it only during one
//!    hand-off.
//! 3. If the work of one partition ends, the others continue.

mod assignment;
mod partition;
mod share;
mod view;

use std::collections::HashMap;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::task::coop::unconstrained;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

pub use self::partition::Partition;
use self::partition::{Ended, Replica};
use self::share::Share;
pub use self::view::Assignment;
use self::view::{View, Views};
use crate::backoff::{self, Delays};
use crate::error::{Error, Result};
use crate::group::Group;
use crate::guard::turns::Turns;
use crate::session::Session;
use crate::telemetry::log_failure;
use etcd_client::GetOptions;

/// The largest number of partitions. Each costs every replica some memory, and every decision some time.
const MAX_COUNT: u32 = 100_000;

/// Work that is divided into a fixed number of partitions. The running replicas share them evenly.
///
/// Every replica calls [`run`](Self::run) with the same name and number. When a replica comes or goes, hardly
/// more partitions move than necessary. A partition has one holder at a time: each has a lock of its own, `NAME/INDEX`,
/// with a [fencing token](crate::Guard::token).
///
/// The replicas are the members of the [`Group`] with the same name.
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let etcd = tenure::testing::Etcd::start().await?;
/// # let session = tenure::Session::open(etcd.client().await?).await?;
/// use std::time::Duration;
/// use tokio_util::sync::CancellationToken;
///
/// let shutdown = CancellationToken::new();
/// # let stop = shutdown.clone();
/// let partitions = session.partitions("indexer", 4).grace(Duration::from_secs(5));
/// partitions
///     .run("10.0.0.7:8080", shutdown, |partition| {
///         # let stop = stop.clone();
///         async move {
///             println!("indexing share {}, fenced by {}", partition.index(), partition.token());
///             # stop.cancel();
///             partition.ending().cancelled().await;
///         }
///     })
///     .await?;
/// # Ok(())
/// # }
/// ```
///
/// Three tasks that each run in one replica, and are spread over the replicas:
///
/// ```
/// # async fn serve(_: &str) {}
/// # async fn example(session: tenure::Session, shutdown: tokio_util::sync::CancellationToken) -> tenure::Result<()> {
/// let tasks = ["billing", "mail", "clean-up"];
/// session.partitions("tasks", 3).run("10.0.0.7:8080", shutdown, |task| serve(tasks[task.index() as usize])).await
/// # }
/// ```
///
/// `cargo run --example partitions` shows how partitions move.
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is run"]
pub struct Partitions {
    group: Group,
    count: u32,
    weight: u32,
    grace: Duration,
}

impl Session {
    /// Returns a handle to the work `name`, which is divided into `count` partitions. Makes no request. The rules for
    /// names are those of [`Session::mutex`].
    pub fn partitions(&self, name: impl AsRef<str>, count: u32) -> Partitions {
        Partitions { group: self.group(name), count, weight: 1, grace: Duration::ZERO }
    }
}

impl Partitions {
    /// Returns the name, as you gave it.
    #[must_use]
    pub fn name(&self) -> &str {
        self.group.name()
    }

    /// Sets how long the work of a partition may continue after [`ending`](Partition::ending) has fired. The default is
    /// 0: `run` polls the work once more, unless busy partitions keep it from its turn, and drops it.
    ///
    /// Once the deadline of the lease has passed, the work is dropped at the next `await` that has to wait, even within
    /// the grace period. Threads and tasks that it has spawned [go on](crate::guide::mistakes#dropped-work-goes-on).
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets the share of this replica in proportion to the others. The default is 1. With 0 it gets no partitions.
    pub fn weight(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }

    /// Joins the group with `value`, and runs `work` for every partition that this replica gets, until `shutdown` is
    /// cancelled.
    ///
    /// The work of a partition ends in one of these ways:
    ///
    /// - **At shutdown, if the partition moves, or if renewals fail**, [`ending`](Partition::ending) fires. `run` drops
    ///   the work after the [`grace`](Self::grace) period, and at the deadline at the latest. Only then does the next
    ///   replica get the partition.
    /// - **If the lock of the partition is lost**, `run` drops the work at once.
    /// - **If the work returns or panics**, the partition is released. Its work starts again after a pause of up to
    ///   2 s. A replica keeps its share, however often its work fails: healthy replicas get no further partitions.
    ///
    /// At shutdown, the replica stays in the group until its work has ended.
    ///
    /// All work runs in this one future, so it is concurrent but not parallel. Busy partitions take turns. Spawn tasks
    /// for work that needs much CPU time, and let them watch `ending`. Set a grace period, and
    /// [await them](crate::guide::elections#ending-and-grace) in the work, or they can run beside the next holder.
    /// If the work returns early or panics, `run` does not wait for them.
    ///
    /// # Errors
    ///
    /// - [`Error::CapacityMismatch`] if the oldest replica has another number of partitions.
    /// - [`Error::InvalidOption`] if the number is 0 or above 100,000, and [`Error::InvalidName`].
    /// - [`Error::KindMismatch`] while this session campaigns or leads under the same name.
    /// - [`Error::Closed`] if the session is closed before `shutdown`.
    /// - [`Error::Etcd`] if etcd refuses, for example because of a missing permission.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, all work is dropped. The partitions are released, and the session leaves the group, in
    /// the background. The work then gets no grace period, so spawned threads and tasks can run beside the next holder.
    pub async fn run<F, Fut>(self, value: impl Into<Vec<u8>>, shutdown: CancellationToken, work: F) -> Result<()>
    where
        F: FnMut(Arc<Partition>) -> Fut,
        Fut: Future<Output = ()>,
    {
        let ended = self.take_part(value.into(), shutdown, work).await;
        log_failure(self.name(), ended)
    }

    async fn take_part<F, Fut>(&self, value: Vec<u8>, shutdown: CancellationToken, work: F) -> Result<()>
    where
        F: FnMut(Arc<Partition>) -> Fut,
        Fut: Future<Output = ()>,
    {
        self.check()?;
        let member = tokio::select! {
            biased;
            () = shutdown.cancelled() => return Ok(()),
            member = self.group.join_with(value.clone(), Some(self.weight), Some(self.count)) => member?,
        };

        let session = self.session().clone();
        let number = member.own.number().expect("a member's key has a number");
        let replica = Replica {
            session: session.clone(),
            name: self.name().to_owned(),
            member: number,
            grace: self.grace,
            turns: Turns::default(),
        };

        // Serve each partition that becomes ours. If its work ends too soon, a growing pause prevents a busy loop.
        let work = Mutex::new(work);
        let mut running = FuturesUnordered::new();
        let mut pauses: HashMap<u32, Delays> = HashMap::new();
        let views = Views::new(session.core(), self.group.queue.name()?, self.count);
        let mut share = Share::follow(session.core(), views, number, &shutdown);
        let ended = loop {
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break Ok(()),
                () = session.core().closing() => break Err(Error::Closed),
                Some((index, ended)) = running.next() => {
                    match ended {
                        Ok(Ended::TooSoon) => {
                            pauses.entry(index).or_insert_with(backoff::delays);
                        }
                        Ok(Ended::InGoodOrder) => {
                            pauses.remove(&index);
                        }
                        Err(error) => break Err(error),
                    }
                    share.give_up(index);
                }
                // Busy work has used up the budget by now.
                Some(new) = unconstrained(share.next()) => match new {
                    Ok(new) => for (index, ours) in new {
                        let pause = pauses.get_mut(&index).map_or_default(Delays::next);
                        running.push(replica.serve(index, ours, pause, &work).map(move |ended| (index, ended)));
                    },
                    Err(error) => break Err(error),
                },
            }
        };

        // Tell all work to end, and wait for it.
        drop(share);
        // Renewals move the deadline, also while etcd refuses everything else.
        let overdue = sleep(session.deadline().remaining().saturating_add(self.grace));
        // The others can ask for its partitions at once. The group is empty only when all work has ended.
        let mut working = pin!(async { while running.next().await.is_some() {} });
        tokio::select! {
            biased;
            _ = member.give_up_share(&value) => working.await,
            () = &mut working => {}
        }

        // The call has to return even if etcd does not confirm that the member has left.
        tokio::select! {
            _ = timeout(session.deadline().remaining(), member.leave()) => {}
            () = overdue => {}
        }
        ended
    }

    /// Returns which member has which partition, in the order of their numbers.
    ///
    /// If a replica has joined again after a lost lease, and still keeps a lost guard, the partitions of its old lease
    /// show no holder, also in `tenure partitions`. Their keys block them until that lease ends.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`], [`Error::InvalidOption`] if the number of partitions is 0 or above 100,000, and an error
    /// if etcd does not answer.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn assignment(&self) -> Result<Vec<Assignment>> {
        self.check()?;
        let name = self.group.queue.name()?;
        let core = self.session().core();
        let prefix = name.prefix();
        let all = &GetOptions::new().with_prefix();
        let mut found = core.read(|mut kv| async move { kv.get(prefix, Some(all.clone())).await }).await?;
        let view = View::new(&name, self.count, found.take_kvs());
        let assignments = (0..self.count).zip(0..).map(|(index, partition)| {
            let holder = view.holder(partition);
            let next = view.newest(partition).filter(|newest| holder != Some(*newest));
            let info = |member: usize| view.members[member].clone();
            Assignment { index, holder: holder.map(info), token: view.token(partition), next: next.map(info) }
        });
        Ok(assignments.collect())
    }

    fn check(&self) -> Result<()> {
        self.group.queue.name()?.check_numbers()?;
        if !(1..=MAX_COUNT).contains(&self.count) {
            let reason = format!("there must be one at least, and {MAX_COUNT} at most, but there are {}", self.count);
            return Err(Error::InvalidOption { option: "partitions", reason });
        }
        Ok(())
    }

    fn session(&self) -> &Session {
        self.group.queue.session()
    }
}
