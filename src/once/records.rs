//! The keys of a job beside its queue: a record for each slot that has run, one for each try, and the status.
//!
//! 1. Each key is on a lease of its own, which nobody renews.
//! 2. etcd renews every lease when it restarts or elects a leader. So each value says when it expires, and counts only
//!    until then. A record of an older replica does not say that, and counts as long as it exists.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::date::Date;
use super::status::JobStatus;
use crate::client::requests::Requests;
use crate::error::{CallError, Error, Result, is_granted_before};
use crate::name::{Name, is_child};
use crate::owner::lease_of;
use crate::session::builder::MAX_TTL;
use crate::session::core::Core;
use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, LeaseGrantOptions, Txn, TxnOp};

/// Where the records of slots lie, those of tries, and the status.
const DONE: &str = "once";
const TRIES: &str = "try";
const STATUS: &str = "job";

/// How many records the sweep reads at once.
const PAGE: i64 = 1_000;

/// The value of a record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RecordValue {
    pub(super) identity: String,
    pub(super) token: i64,
    /// A Unix time.
    pub(super) at: u64,
    pub(super) expires: Option<Date>,
}

impl RecordValue {
    pub(super) fn of(record: &KeyValue) -> Option<Self> {
        serde_json::from_slice(record.value()).ok()
    }
}

/// Reads and deletes the keys of one job.
#[derive(Clone)]
pub(super) struct JobRecords {
    pub(super) core: Arc<Core>,
    pub(super) name: Arc<Name>,
    pub(super) clock: fn() -> SystemTime,
    /// How long the status stays after the last try, or after the next slot is due.
    pub(super) keep_status: Duration,
}

impl JobRecords {
    pub(super) fn now(&self) -> Date {
        (self.clock)().into()
    }

    /// Returns the key that says that `slot` has run.
    pub(super) fn done_key(&self, slot: &str) -> Result<String> {
        self.key(DONE, slot)
    }

    /// Returns the prefix of the tries of `slot`.
    pub(super) fn tries_prefix(&self, slot: &str) -> Result<String> {
        Ok(format!("{}/", self.key(TRIES, slot)?))
    }

    fn key(&self, room: &str, slot: &str) -> Result<String> {
        if slot.is_empty() {
            return Err(Error::InvalidOption { option: "slot", reason: "it is empty".to_owned() });
        }
        // One part of a path, so that the slots of `a` and of `a/b` never meet.
        let slot = slot.replace('%', "%25").replace('/', "%2F");
        Ok(format!("{}{slot}", self.name.beside(room)))
    }

    /// Returns the record of `slot`, also if it has expired.
    pub(super) async fn record(&self, slot: &str) -> Result<Option<KeyValue>> {
        Ok(get(&self.core, self.done_key(slot)?.as_bytes(), GetOptions::new()).await?.pop())
    }

    /// Returns the newest slot with a record that is due from `from` to before `before`, and that record.
    pub(super) async fn newest_between(&self, from: Date, before: Date) -> Result<Option<(Date, KeyValue)>> {
        let prefix = self.name.beside(DONE);
        // Names are in the order of their times only down to seconds: `.5Z` comes before `Z`.
        let second = |date: Date| format!("{prefix}{}", &date.to_string()[.."2026-11-27T03:00:00".len()]);
        let found =
            get(&self.core, second(from).as_bytes(), GetOptions::new().with_range(second(before) + "~")).await?;
        let dated = found.into_iter().filter(|record| !has_expired(record, self.now())).filter_map(|record| {
            let due = Date::of_slot(record.key_str().ok()?.strip_prefix(&prefix)?)?;
            (from..before).contains(&due).then_some((due, record))
        });
        Ok(dated.max_by_key(|(due, _)| *due))
    }

    /// Returns the records of the tries of `slot`.
    pub(super) async fn tries(&self, slot: &str) -> Result<Vec<KeyValue>> {
        let prefix = self.tries_prefix(slot)?;
        let mut tries = get(&self.core, prefix.as_bytes(), GetOptions::new().with_prefix()).await?;
        tries.retain(|record| is_child(&prefix, record.key()) && !has_expired(record, self.now()));
        Ok(tries)
    }

    /// Deletes a record unless it was written again, and revokes its lease.
    pub(super) async fn discard(&self, record: &KeyValue) -> Result<()> {
        let unchanged = Compare::mod_revision(record.key(), CompareOp::Equal, record.mod_revision());
        self.core.write_once(&Txn::new().when([unchanged]).and_then([TxnOp::delete(record.key(), None)])).await?;
        self.revoke(lease_of(record)).await;
        Ok(())
    }

    /// Discards the records that have expired by `now`.
    pub(super) async fn sweep(&self, now: Date) -> Result<()> {
        for room in [DONE, TRIES] {
            let prefix = self.name.beside(room);
            // The character after the slash.
            let end = format!("{}0", &prefix[..prefix.len() - 1]);
            let mut from = prefix.into_bytes();
            loop {
                let page = get(&self.core, &from, GetOptions::new().with_range(&*end).with_limit(PAGE)).await?;
                for record in page.iter().filter(|record| has_expired(record, now)) {
                    self.discard(record).await?;
                }
                let Some(last) = page.get(PAGE as usize - 1) else { break };
                from = [last.key(), &[0]].concat();
            }
        }
        Ok(())
    }

    pub(super) async fn grant(&self, lease: i64, keep: Duration) -> Result<()> {
        let core = &self.core;
        let seconds = keep.as_secs().saturating_add(u64::from(keep.subsec_nanos() > 0));
        let ttl = seconds.clamp(1, MAX_TTL).cast_signed();
        core.retry(|| async {
            // The id is of our own choice, so that a grant that was not heard of is not repeated.
            let options = LeaseGrantOptions::new().with_id(lease);
            match core.call(core.client.lease_client().grant(ttl, Some(options))).await {
                Ok(_) => Ok(()),
                Err(CallError::Etcd(error)) if is_granted_before(&error) => Ok(()),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Revokes a lease that has no key any more. If this fails, the lease expires.
    pub(super) async fn revoke(&self, lease: i64) {
        let _ = timeout(self.core.call_limit, self.core.revoke(lease)).await;
    }
}

pub(super) fn has_expired(record: &KeyValue, now: Date) -> bool {
    RecordValue::of(record).and_then(|value| value.expires).is_some_and(|expires| expires <= now)
}

pub(super) fn status_key(name: &Name) -> String {
    let mut key = name.beside(STATUS);
    key.pop();
    key
}

/// Returns the key of a job's status, as it is stored.
pub(super) async fn stored_status(requests: &Requests, name: &Name) -> Result<Option<KeyValue>> {
    Ok(get(requests, status_key(name).as_bytes(), GetOptions::new()).await?.pop())
}

/// Returns what a stored status says, unless it has expired.
pub(super) fn status_of(stored: Option<&KeyValue>, now: SystemTime) -> Option<JobStatus> {
    JobStatus::parse(stored?.value()).filter(|status| !status.has_expired(now))
}

pub(crate) async fn read_status(requests: &Requests, name: &Name, now: SystemTime) -> Result<Option<JobStatus>> {
    Ok(status_of(stored_status(requests, name).await?.as_ref(), now))
}

async fn get(requests: &Requests, key: &[u8], options: GetOptions) -> Result<Vec<KeyValue>> {
    let options = &options;
    Ok(requests.read(|mut kv| async move { kv.get(key, Some(options.clone())).await }).await?.take_kvs())
}
