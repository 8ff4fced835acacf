//! Changes the status of a job in etcd, and logs the slots that will not run.
//!
//! 1. A change is a compare-and-swap, so replicas that do not hold the job's lock can make one, too.
//! 2. The job never depends on a change: it waits a second at most, and goes on after any error.
//! 3. A task makes the change. So a caller that is dropped leaves no lease without a key. Closing the session waits
//!    a second at most for that task.
//! 4. A new try is the occasion to sweep the job's records, within that second if possible: a short job ends its
//!    process.

use std::mem::take;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::date::Date;
use super::records::{JobRecords, status_key, stored_status};
use super::status::{JobStatus, JobTry, Lapse};
use crate::error::{Error, Result};
use crate::lock::tries::LEAST_ANSWER_TIMEOUT;
use crate::owner::lease_of;
use crate::session::lease::random_id;
use etcd_client::{Compare, CompareOp, KeyValue, PutOptions, Txn, TxnOp};

/// A new lease of the status lives longer than it has to, by one part in so many. Until that part has passed, changes
/// keep the lease. The job's records are swept as often.
const LEASE_SLACK_DIVISOR: u32 = 8;

/// The first success of a job is kept shorter than later ones, by this factor. Generated names would pile up otherwise.
const FIRST_SUCCESS_DIVISOR: u32 = 10;

/// A change of a status at a time. It may be called several times.
pub(super) trait StatusChange: Fn(&mut JobStatus, Date) -> Vec<Lapse> + Send + Sync + 'static {}

impl<F: Fn(&mut JobStatus, Date) -> Vec<Lapse> + Send + Sync + 'static> StatusChange for F {}

impl JobRecords {
    /// Begins to change the status, as far as etcd allows. The future waits a second at most, and may be dropped.
    pub(super) fn publish(&self, change: impl StatusChange) -> BoxFuture<'static, ()> {
        timeout(LEAST_ANSWER_TIMEOUT, self.change_status(change)).map(drop).boxed()
    }

    /// Begins to change the status. The future tells whether that has failed.
    pub(super) fn change_status<F: StatusChange>(&self, change: F) -> impl Future<Output = Result<()>> + use<F> {
        let (sender, receiver) = oneshot::channel();
        let mut swap = StatusSwap {
            records: self.clone(),
            now: self.now(),
            lapses: Vec::new(),
            unused: Vec::new(),
            is_sweep_due: false,
        };
        self.core.spawn(self.core.status_changes.track_future(async move {
            let swapped = timeout(swap.records.core.call_limit, swap.run(&change)).await.unwrap_or(Err(Error::Unknown));
            swap.log(&swapped);
            swap.revoke_unused().await;
            if swapped.is_ok() && swap.is_sweep_due {
                swap.sweep().await;
            }
            let _ = sender.send(swapped);
        }));
        receiver.map(|swapped| swapped.unwrap_or(Err(Error::Closed)))
    }
}

/// One change, and what remains to do after it.
struct StatusSwap {
    records: JobRecords,
    now: Date,
    /// What the change has found, unless another replica's change came first.
    lapses: Vec<Lapse>,
    /// Leases that surely have no key.
    unused: Vec<i64>,
    is_sweep_due: bool,
}

impl StatusSwap {
    async fn run(&mut self, change: &dyn StatusChange) -> Result<()> {
        loop {
            let stored = stored_status(&self.records.core, &self.records.name).await?;
            let before = stored.as_ref().and_then(|stored| JobStatus::parse(stored.value()));
            let before = before.map_or(JobStatus::EMPTY, |status| status.at(self.now));
            let mut status = before.clone();
            self.lapses = change(&mut status, self.now);
            // The first try of a job has nothing to sweep.
            self.is_sweep_due = stored.is_some() && self.begins_sweep(&before, &status);
            if status == before || self.replace(stored.as_ref(), &before, status).await? {
                return Ok(());
            }
            self.lapses.clear();
        }
    }

    /// Returns whether a change adds a try long after the last sweep. Or long before it, by a clock that was wrong.
    fn begins_sweep(&self, before: &JobStatus, after: &JobStatus) -> bool {
        let token = |status: &JobStatus| status.last_try().map(JobTry::token);
        let is_near = |swept: Date| {
            self.now.since(swept).max(swept.since(self.now)) < self.records.keep_status / LEASE_SLACK_DIVISOR
        };
        token(before) != token(after) && !before.swept.is_some_and(is_near)
    }

    /// Writes `status`, and returns false if the key is not as it was `stored` any more.
    async fn replace(&mut self, stored: Option<&KeyValue>, before: &JobStatus, mut status: JobStatus) -> Result<bool> {
        let needed = status.next().map_or(self.now, Date::from).max(self.now).plus(self.records.keep_status);
        let old_lease = stored.map(lease_of);
        let least_ttl = |status: &JobStatus| match (status.succeeded(), status.succeeded_before) {
            (None, _) => Duration::ZERO,
            (Some(_), None) => self.records.keep_success / FIRST_SUCCESS_DIVISOR,
            (Some(_), Some(_)) => self.records.keep_success,
        };
        let kept_lease = old_lease.filter(|_| status.expires >= needed && least_ttl(before) == least_ttl(&status));
        let lease = kept_lease.unwrap_or_else(random_id);
        if kept_lease.is_none() {
            status.expires = needed.plus(needed.since(self.now) / LEASE_SLACK_DIVISOR);
            if status.next().is_some() {
                // A run by hand may have a shorter `keep` than the schedule.
                status.expires = status.expires.max(before.expires);
            }
            let ttl = status.expires.since(self.now).max(least_ttl(&status));
            self.unused.push(lease);
            self.records.grant(lease, ttl).await?;
            self.unused.pop();
        }
        let key = status_key(&self.records.name);
        let value = serde_json::to_string(&status).expect("it is plain data");
        let unchanged = Compare::mod_revision(&*key, CompareOp::Equal, stored.map_or(0, KeyValue::mod_revision));
        let put = TxnOp::put(key, value, Some(PutOptions::new().with_lease(lease)));
        let written = self.records.core.write_once(&Txn::new().when([unchanged]).and_then([put])).await;
        let is_written = written.map(|reply| reply.succeeded());
        match is_written {
            _ if kept_lease.is_some() => {}
            Ok(true) => self.unused.extend(old_lease),
            Err(Error::Unknown) => {}
            Ok(false) | Err(_) => self.unused.push(lease),
        }
        is_written
    }

    fn log(&self, swapped: &Result<()>) {
        let name = self.records.name.as_str();
        for lapse in &self.lapses {
            match lapse {
                Lapse::Missed { from, before } => tracing::warn!(
                    name,
                    %from,
                    %before,
                    "slots of a job were missed: a run took too long, or no replica could begin them"
                ),
                Lapse::Unfinished(slot) => {
                    tracing::warn!(name, %slot, "a slot has not succeeded before the next one, and is given up");
                }
            }
        }
        if let Err(error) = swapped {
            tracing::debug!(name, %error, "could not write the status of a job");
        }
    }

    async fn revoke_unused(&mut self) {
        for lease in take(&mut self.unused) {
            self.records.revoke(lease).await;
        }
    }

    /// If the sweep does not come to its end, the next try sweeps again.
    async fn sweep(&mut self) {
        tokio::select! {
            () = self.records.core.closing() => return,
            swept = self.records.sweep() => if swept.is_err() {
                return;
            },
        }
        let note = |status: &mut JobStatus, now| {
            // A status that is gone stays so.
            status.swept = status.last_try().map(|_| now);
            Vec::new()
        };
        let _ = timeout(self.records.core.call_limit, self.run(&note)).await;
        self.revoke_unused().await;
    }
}
