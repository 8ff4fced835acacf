//! A slot that this replica may run, and the record that it has run.

use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::expiry::{RecordValue, Retention};
use super::records::{JobRecords, lease_ttl};
use super::status::JobTry;
use super::times::Window;
use crate::backoff;
use crate::error::{Error, Result};
use crate::guard::Guard;
use crate::owner::lease_of;
use crate::session::Core;
use crate::session::lease::random_id;
use crate::session::watch::list::wait_deleted;
use etcd_client::{PutOptions, Txn, TxnOp};

/// From when on a slot is used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counts {
    FromSuccess,
    FromStart,
}

/// The right to run a slot of a job: a [`Guard`] of the job's lock. See [`Once::claim`](crate::Once::claim).
///
/// Dropping it leaves the slot to another replica, unless the job runs [at most once](crate::Once::at_most_once).
#[must_use = "a slot that is dropped at once is left to others at once"]
pub struct Slot {
    pub(super) guard: Guard,
    pub(super) id: String,
    pub(super) records: JobRecords,
    /// How long the record stays that it has run.
    pub(super) keep: Duration,
    pub(super) counts: Counts,
    /// In a schedule.
    pub(super) window: Option<Window>,
    pub(super) begun: Box<JobTry>,
}

impl Slot {
    /// Returns the slot, as you gave it. In a [schedule](crate::Schedule) it is the time at which the run is due, in
    /// UTC: `2026-11-27T03:00:00Z`.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Records that the slot has run, and unlocks the job.
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if the lock was lost first, and [`Error::Etcd`] if etcd refuses the record: another replica may
    /// run the slot again. An outage of etcd is waited out until the deadline of the hold.
    ///
    /// # Cancel safety
    ///
    /// Dropped after its first poll, the run may or may not be recorded.
    pub async fn done(self) -> Result<()> {
        self.finish().await
    }

    /// Leaves the slot to others, as dropping it does, and puts `error` into the job's [status](crate::Viewer::job).
    /// Waits a second at most for etcd.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future after its first poll, the status is written in the background.
    pub async fn fail(self, error: impl AsRef<str>) {
        self.report(Some(error.as_ref())).await;
    }

    /// Begins to tell the status that this try has ended.
    pub(super) fn report(&self, error: Option<&str>) -> BoxFuture<'static, ()> {
        let ended = self.begun.ending(self.records.now(), error);
        let given_up = self.window.filter(|_| error.is_some() && self.counts == Counts::FromStart);
        self.records.publish(move |status, _| {
            status.end(&ended);
            if let Some(window) = given_up {
                status.give_up(window);
            }
            Vec::new()
        })
    }

    /// Like `done`, for a slot to which others may still have a reference.
    pub(super) async fn finish(&self) -> Result<()> {
        if self.counts == Counts::FromSuccess {
            self.write(&self.records.done_key(&self.id)?, self.keep).await?;
        }
        self.report(None).await;
        match self.guard.release().await {
            // It is recorded, and that is what counts.
            Ok(()) | Err(Error::Lost(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Writes a record while the lock is held. It stays for `keep`.
    pub(super) async fn write(&self, key: &str, mut keep: Duration) -> Result<()> {
        // Others may have seen the record of a success. Work that counts from its start has not begun yet.
        let seen = (self.counts == Counts::FromSuccess).then_some(key);
        let mut record = PendingRecord { guard: &self.guard, lease: random_id(), seen };
        let core = self.guard.session().core();
        let written = self.guard.run(async {
            loop {
                // An id that may have expired is not asked for again: etcd may grant it, and then revoke it.
                if let Ok(term) = timeout(lease_ttl(keep), self.records.grant(record.lease, keep)).await {
                    let kept = Retention { until: self.records.now().plus(keep), lease: record.lease, term: term? };
                    match self.put(key, kept).await {
                        Err(error) if error.lacks_lease() => {}
                        written => break written,
                    }
                }
                // The lease of the record has expired during an outage, or is too short for a slow etcd.
                record.lease = random_id();
                keep = keep.saturating_add(core.call_limit);
            }
        });
        written.await.unwrap_or_else(|loss| Err(loss.into()))?;
        std::mem::forget(record);
        Ok(())
    }

    async fn put(&self, key: &str, kept: Retention) -> Result<()> {
        let at = self.records.now().unix_time();
        let identity = self.guard.session().identity().to_owned();
        let value = RecordValue { identity, token: self.token().0, at, kept: Some(kept), expires: None };
        let value = serde_json::to_string(&value).expect("it is plain data");
        // Writing it twice is harmless.
        let put = || {
            let put = TxnOp::put(key, &*value, Some(PutOptions::new().with_lease(kept.lease)));
            self.guard.txn(Txn::new().and_then([put]))
        };
        until_answered(self.guard.session().core(), put).await.map(|_| ())
    }
}

/// Retries a request as long as its error may pass.
pub(super) async fn until_answered<T, F: Future<Output = Result<T>>>(
    core: &Core,
    request: impl Fn() -> F,
) -> Result<T> {
    let mut delays = backoff::delays();
    loop {
        match request().await {
            Err(error) if error.is_retryable() => core.acquire_retry(&mut delays).await,
            answer => return answer,
        }
    }
}

/// The lease of a record, for as long as it is not known that the record was written. The slot counts as not run
/// without it, and a record that is still on its way fails.
struct PendingRecord<'a> {
    guard: &'a Guard,
    lease: i64,
    /// The record that stays if it was written.
    seen: Option<&'a str>,
}

impl Drop for PendingRecord<'_> {
    fn drop(&mut self) {
        let core = self.guard.session().core().clone();
        let lease = self.lease;
        let seen = self.seen.map(str::to_owned);
        let lock = (self.guard.place().key.clone(), self.guard.token().0);
        self.guard.session().core().spawn(async move {
            let forgetting = async {
                if let Some(record) = &seen {
                    // A record that is still on its way fails from then on. Otherwise it could appear after the read,
                    // and others would skip the slot for a record that is about to be revoked.
                    tokio::select! {
                        () = wait_deleted(&core, vec![lock]) => {}
                        () = core.closing() => {}
                    }
                    let mut delays = backoff::delays();
                    let found = loop {
                        match core.read(|mut kv| async move { kv.get(record.as_str(), None).await }).await {
                            Ok(found) => break found,
                            Err(_) => core.acquire_retry(&mut delays).await,
                        }
                    };
                    if found.kvs().iter().any(|record| lease_of(record) == lease) {
                        return;
                    }
                }
                let _ = core.revoke(lease).await;
            };
            let _ = timeout(core.ttl(), forgetting).await;
        });
    }
}

impl Deref for Slot {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slot").field("id", &self.id).field("guard", &self.guard).finish_non_exhaustive()
    }
}
