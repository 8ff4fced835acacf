//! A job that is due at certain times.
//!
//! 1. A slot begins only until the next one is due. Its record lives longer than that, however long the period is.
//! 2. Each try is recorded under the job's lock before its work begins. So the tries of all replicas count together,
//!    also those that crash their process.

use std::fmt;
use std::time::{Duration, SystemTime};

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Once;
use super::slot::{Counts, Slot, until_answered};
use super::times::{Times, Window, between};
use crate::clock::{nap, wall_time};
use crate::error::{Error, Result};
use crate::lock::queue_handle::ANSWER;
use etcd_client::{GetOptions, Txn, TxnOp};

/// Where the records of tries lie, beside the queue.
const ROOM: &str = "try";

/// The seconds before each try of a slot.
const PAUSES: [u64; 5] = [0, 1, 4, 16, 64];

/// How long a slot is remembered by default once the next one is due: by so much a replica's clock may be behind.
const KEEP: Duration = Duration::from_secs(60 * 60);

impl Once {
    /// Runs `work` in one replica for each `period`, until `shutdown` is cancelled. The work gets the time at which it
    /// is due.
    ///
    /// - **The times** are the multiples of `period` since 1970, in UTC: full hours, or midnight for 24 hours. Restarts
    ///   and summer time do not move them. For a local time of day, use [`at`](Self::at).
    /// - **Missed slots:** the last one is made up for, the others are not. So a new job runs at once. A slot is also
    ///   missed if an earlier run takes until the slot after it is due.
    /// - **If the work fails**, its error is logged with the slot. The replica that has waited longest then tries again,
    ///   as it does after a crash. All replicas together try five times, after pauses of 1, 4, 16 and 64 s. No pause is
    ///   longer than a tenth of the period. With [`at_most_once`](Self::at_most_once), there is one try.
    /// - **Clocks** may differ or be set back by up to an hour, and no slot runs twice: see [`keep`](Self::keep). The
    ///   replica whose clock is ahead runs the work, by that much too early.
    /// - **At shutdown**, the work is dropped after the [`grace`](Self::grace) period. Another replica tries again,
    ///   and the interrupted try does not count.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let etcd = tenure::testing::Etcd::start().await?;
    /// # let session = tenure::Session::open(etcd.client().await?).await?;
    /// # let shutdown = tokio_util::sync::CancellationToken::new();
    /// # let stop = shutdown.clone();
    /// # let report = async |_| anyhow::Ok(stop.cancel());
    /// let hour = std::time::Duration::from_secs(3600);
    /// session.once("report").every(hour, shutdown, async |due| report(due).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// In a spawned task, write `async move |due|`. If the closure borrows there, the compiler reports that `Send` "is not
    /// general enough".
    ///
    /// `cargo run --example nightly` is a whole program.
    ///
    /// # Errors
    ///
    /// Those of [`claim_every`](Self::claim_every) and [`Schedule::next`]. Neither failed work nor a lost lock ends the
    /// schedule.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the work, and leaves the slot to others, as a failure does.
    pub async fn every<E: fmt::Display>(
        self,
        period: Duration,
        shutdown: CancellationToken,
        work: impl AsyncFnMut(SystemTime) -> Result<(), E>,
    ) -> Result<()> {
        self.claim_every(period)?.run(shutdown, work).await
    }

    /// Runs `work` in one replica at each of `times`, as [`every`](Self::every) does. Returns after the last one.
    ///
    /// All replicas must give the same times, in ascending order. A time that is out of order is skipped. To make up for
    /// the last slot that was missed, let the times begin in the past. The last of all is made up for within 7 days.
    ///
    /// If the clock jumps forward and back again, this replica does not return to the times that it has passed.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let etcd = tenure::testing::Etcd::start().await?;
    /// # let session = tenure::Session::open(etcd.client().await?).await?;
    /// # let shutdown = tokio_util::sync::CancellationToken::new();
    /// # let stop = shutdown.clone();
    /// # let report = async |_| anyhow::Ok(stop.cancel());
    /// use std::time::{Duration, UNIX_EPOCH};
    ///
    /// // Each day at 03:00 UTC. Crates for cron expressions have such iterators, with time zones.
    /// let times = (0..).map(|day| UNIX_EPOCH + Duration::from_secs((24 * day + 3) * 3600));
    /// session.once("report").at(times, shutdown, async |due| report(due).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`claim_at`](Self::claim_at) and [`Schedule::next`].
    ///
    /// # Cancel safety
    ///
    /// As [`every`](Self::every).
    pub async fn at<E: fmt::Display>(
        self,
        times: impl IntoIterator<Item: Into<SystemTime>, IntoIter: Send>,
        shutdown: CancellationToken,
        work: impl AsyncFnMut(SystemTime) -> Result<(), E>,
    ) -> Result<()> {
        self.claim_at(times)?.run(shutdown, work).await
    }

    /// Sets how long the work of [`every`](Self::every) and [`at`](Self::at) may continue after the shutdown. The default
    /// is 0.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Returns the slots of [`every`](Self::every), for work that needs the guard. Makes no request.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`], and [`Error::InvalidOption`] if `period` is zero or above 100 years.
    pub fn claim_every(&self, period: Duration) -> Result<Schedule<'static>> {
        Schedule::new(self, Times::every(period)?)
    }

    /// Returns the slots of [`at`](Self::at), for work that needs the guard. Makes no request.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`], and [`Error::InvalidOption`] if thousands of times in a row do not ascend.
    pub fn claim_at<'a>(
        &self,
        times: impl IntoIterator<Item: Into<SystemTime> + 'a, IntoIter: Send + 'a>,
    ) -> Result<Schedule<'a>> {
        Schedule::new(self, Times::at(times.into_iter().map(Into::into))?)
    }
}

/// The slots of a job that this replica is to run. [`Once::claim_every`] and [`Once::claim_at`] return it.
///
/// # Examples
///
/// ```
/// # async fn report(_: std::time::SystemTime, _: tenure::FencingToken) -> std::io::Result<()> { Ok(()) }
/// # async fn example(session: tenure::Session, hour: std::time::Duration) -> tenure::Result<()> {
/// let mut schedule = session.once("report").claim_every(hour)?;
/// while let Some((due, slot)) = schedule.next().await? {
///     match slot.run(report(due, slot.token())).await? {
///         Ok(()) => slot.done().await?,
///         Err(error) => eprintln!("{}: {error}", slot.id()),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a schedule does nothing until you ask for its next slot"]
pub struct Schedule<'a> {
    job: Once,
    times: Times<'a>,
    /// The last slot that was found done, or without tries left.
    settled: Option<Window>,
    clock: fn() -> SystemTime,
}

impl<'a> Schedule<'a> {
    fn new(job: &Once, times: Times<'a>) -> Result<Self> {
        job.mutex.check()?;
        Ok(Self { job: job.clone(), times, settled: None, clock: wall_time })
    }

    /// Waits until this replica is to run a slot. Returns it with the time at which it is due, or `None` after the last.
    ///
    /// Call [`Slot::done`] if the work succeeds. If you drop the slot, it is tried again as [`Once::every`] describes.
    ///
    /// # Errors
    ///
    /// Those of [`Mutex::lock`](crate::Mutex::lock) and [`Once::claim_at`].
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, you lose your place in the queue, and one try of the slot may be used up.
    pub async fn next(&mut self) -> Result<Option<(SystemTime, Slot)>> {
        let (job, clock) = (&self.job, self.clock);
        loop {
            let now = clock();
            let Some(window) = self.times.window(now)? else { return Ok(None) };
            let due = if self.settled == Some(window) { window.next } else { Some(window.due) };
            let Some(due) = due else { return Ok(None) };
            if now < due {
                tokio::select! {
                    () = job.mutex.session().core().closing() => return Err(Error::Closed),
                    () = nap(between(now, due)) => continue,
                }
            }
            let over = async {
                while !window.remaining(clock()).is_zero() {
                    nap(window.remaining(clock())).await;
                }
            };
            tokio::select! {
                biased;
                () = over => {
                    let (name, slot) = (job.mutex.name(), window.slot());
                    tracing::warn!(name, slot, "a slot has passed while this replica waited for the job");
                }
                claimed = claim_try(job, window) => match claimed {
                    Ok(Some(slot)) => return Ok(Some((due, slot))),
                    Ok(None) => self.settled = Some(window),
                    Err(Error::Lost(_)) => {}
                    Err(error) => return Err(error),
                },
            }
        }
    }

    async fn run<E: fmt::Display>(
        mut self,
        shutdown: CancellationToken,
        mut work: impl AsyncFnMut(SystemTime) -> Result<(), E>,
    ) -> Result<()> {
        loop {
            let next = tokio::select! {
                biased;
                () = shutdown.cancelled() => None,
                next = self.next() => next?,
            };
            let Some((due, slot)) = next else { return Ok(()) };
            let (id, grace) = (slot.id.clone(), self.job.grace);
            let ending = async {
                shutdown.cancelled().await;
                sleep(grace).await;
            };
            // As text, since the error need not be `Send`.
            let working = async { work(due).await.map_err(|error| format!("{error:#}")) };
            let worked = tokio::select! {
                biased;
                worked = slot.begin(|| working) => Some(worked),
                () = ending => None,
            };
            let Some(worked) = worked else { return give_try_back(&self.job, &slot).await };
            let error = match worked {
                Ok(Ok(())) => match slot.done().await {
                    Ok(()) => continue,
                    Err(Error::Lost(loss)) => loss.to_string(),
                    Err(error) => return Err(error),
                },
                Ok(Err(error)) => error,
                Err(loss) => loss.to_string(),
            };
            tracing::error!(name = self.job.mutex.name(), slot = id, error, "a run of a job has failed");
        }
    }
}

/// Locks the job for the next try of a slot. Returns `None` if the slot has run, or has no tries left.
async fn claim_try(job: &Once, window: Window) -> Result<Option<Slot>> {
    let keep = window.length().saturating_add(job.keep.unwrap_or(KEEP));
    let slot = match job.lock(&window.slot(), keep).await? {
        Some(slot) if job.counts == Counts::FromSuccess => slot,
        only_try => return Ok(only_try),
    };
    let (core, prefix) = (job.mutex.session().core(), &format!("{}/", job.key(ROOM, slot.id())?));
    let read = || core.read(|mut kv| async move { kv.get(&**prefix, Some(GetOptions::new().with_prefix())).await });
    let tries = slot.run(until_answered(read)).await??.kvs().len();
    let Some(&pause) = PAUSES.get(tries) else {
        tracing::error!(name = slot.name(), slot = slot.id(), tries, "a slot has failed too often, and is given up");
        return Ok(None);
    };
    slot.run(sleep(Duration::from_secs(pause).min(window.length() / 10))).await?;
    slot.write(&format!("{prefix}{}", slot.token())).await?;
    Ok(Some(slot))
}

/// Otherwise a rolling update would use up all tries of a long job. If etcd does not answer soon, the try counts.
async fn give_try_back(job: &Once, slot: &Slot) -> Result<()> {
    let record = format!("{}/{}", job.key(ROOM, slot.id())?, slot.token());
    let _ = timeout(ANSWER, slot.txn(Txn::new().and_then([TxnOp::delete(record, None)]))).await;
    Ok(())
}

impl fmt::Debug for Schedule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schedule").field("job", &self.job).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
