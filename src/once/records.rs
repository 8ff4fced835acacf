//! The keys of a job beside its queue: a record for each slot that has run, one for each try, and the status.
//!
//! 1. Each key is on a lease of its own, which nobody renews.
//! 2. If etcd has extended the lease of a record, its next reader or a sweep deletes it: `expiry.rs` says when.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use tokio::time::timeout;

use super::date::Date;
use super::expiry::{Expiry, FEW_SECONDS};
use super::status::JobStatus;
use crate::client::requests::Requests;
use crate::error::{CallError, Error, Result, is_granted_before};
use crate::name::{Name, is_child};
use crate::owner::lease_of;
use crate::session::builder::MAX_TTL;
use crate::session::core::Core;
use etcd_client::{
    Compare, CompareOp, GetOptions, GetResponse, KeyValue, LeaseGrantOptions, ResponseHeader, Txn, TxnOp,
};

/// Where the records of slots lie, those of tries, and the status.
const DONE: &str = "once";
const TRIES: &str = "try";
const STATUS: &str = "job";

/// How many records the sweep reads at once.
const RECORDS_PER_PAGE: i64 = 1_000;

/// How many records the sweep deletes at once.
const CONCURRENT_DISCARDS: usize = 32;

/// Reads and deletes the keys of one job.
#[derive(Clone)]
pub(super) struct JobRecords {
    pub(super) core: Arc<Core>,
    pub(super) name: Arc<Name>,
    pub(super) clock: fn() -> SystemTime,
    /// How long the status stays after the last try, or after the next slot is due.
    pub(super) keep_status: Duration,
    /// How long at least the key of the status stays if the job has succeeded twice, also after the status has expired.
    pub(super) keep_success: Duration,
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

    fn key(&self, topic: &str, slot: &str) -> Result<String> {
        if slot.is_empty() {
            return Err(Error::InvalidOption { option: "slot", reason: "it is empty".to_owned() });
        }
        // One part of a path, so that the slots of `a` and of `a/b` never meet.
        let slot = slot.replace('%', "%25").replace('/', "%2F");
        Ok(format!("{}{slot}", self.name.beside(topic)))
    }

    /// Returns the record of `slot`.
    pub(super) async fn record(&self, slot: &str) -> Result<Option<KeyValue>> {
        Ok(get(&self.core, self.done_key(slot)?.as_bytes(), GetOptions::new()).await?.pop())
    }

    /// Returns whether `slot` has a record. Deletes one that has expired.
    pub(super) async fn has_run(&self, slot: &str) -> Result<bool> {
        let mut reply = read(&self.core, self.done_key(slot)?.as_bytes(), GetOptions::new()).await?;
        let Some(record) = reply.take_kvs().pop() else { return Ok(false) };
        let term = term_of(reply.header());
        let counts = match Expiry::of(&record, self.now(), term) {
            Expiry::NotYet => true,
            Expiry::Passed => false,
            Expiry::PassedInTermOfGrant => {
                let id = lease_of(&record);
                let lease =
                    self.core.read(|_| async { self.core.client.lease_client().time_to_live(id, None).await }).await?;
                lease.ttl() > FEW_SECONDS && term_of(lease.header()) == term
            }
        };
        if !counts {
            self.discard(&record).await?;
        }
        Ok(counts)
    }

    /// Returns the records of the slots that are due from `from` to before `before`.
    pub(super) async fn between(&self, from: Date, before: Date) -> Result<BTreeMap<Date, KeyValue>> {
        let prefix = self.name.beside(DONE);
        // Names are in the order of their times only down to seconds: `.5Z` comes before `Z`.
        let second = |date: Date| format!("{prefix}{}", &date.to_string()[.."2026-11-27T03:00:00".len()]);
        let found =
            get(&self.core, second(from).as_bytes(), GetOptions::new().with_range(second(before) + "~")).await?;
        let dated = found.into_iter().filter_map(|record| {
            let due = Date::of_slot(record.key_str().ok()?.strip_prefix(&prefix)?)?;
            (from..before).contains(&due).then_some((due, record))
        });
        Ok(dated.collect())
    }

    /// Returns the records of the tries of `slot`.
    pub(super) async fn tries(&self, slot: &str) -> Result<Vec<KeyValue>> {
        let prefix = self.tries_prefix(slot)?;
        let mut tries = get(&self.core, prefix.as_bytes(), GetOptions::new().with_prefix()).await?;
        tries.retain(|record| is_child(&prefix, record.key()));
        Ok(tries)
    }

    /// Revokes the lease of a record, and deletes the record unless it was written again. In this order, a process that
    /// ends in between leaves no lease behind.
    pub(super) async fn discard(&self, record: &KeyValue) -> Result<()> {
        self.revoke(lease_of(record)).await;
        let unchanged = Compare::mod_revision(record.key(), CompareOp::Equal, record.mod_revision());
        self.core.write_once(&Txn::new().when([unchanged]).and_then([TxnOp::delete(record.key(), None)])).await?;
        Ok(())
    }

    /// Discards the records that have expired, and whose leases etcd has extended.
    pub(super) async fn sweep(&self) -> Result<()> {
        for topic in [DONE, TRIES] {
            let prefix = self.name.beside(topic);
            // The character after the slash.
            let end = format!("{}0", &prefix[..prefix.len() - 1]);
            let mut from = prefix.into_bytes();
            loop {
                let page =
                    read(&self.core, &from, GetOptions::new().with_range(&*end).with_limit(RECORDS_PER_PAGE)).await?;
                let has_expired =
                    |record: &&KeyValue| Expiry::of(record, self.now(), term_of(page.header())) == Expiry::Passed;
                let expired: Vec<_> = page.kvs().iter().filter(has_expired).collect();
                for some in expired.chunks(CONCURRENT_DISCARDS) {
                    try_join_all(some.iter().map(|record| self.discard(record))).await?;
                }
                let Some(last) = page.kvs().last().filter(|_| page.more()) else { break };
                from = [last.key(), &[0]].concat();
            }
        }
        Ok(())
    }

    /// Grants a lease, and returns the Raft term in which etcd has answered.
    pub(super) async fn grant(&self, lease: i64, keep: Duration) -> Result<u64> {
        let core = &self.core;
        let ttl = lease_ttl(keep).as_secs().cast_signed();
        core.retry(|| async {
            // The id is of our own choice, so that a grant that was not heard of is not repeated.
            let options = LeaseGrantOptions::new().with_id(lease);
            let leases = || core.client.lease_client();
            let header = match core.call(leases().grant(ttl, Some(options))).await {
                Ok(mut granted) => granted.take_header(),
                Err(CallError::Etcd(error)) if is_granted_before(&error) => {
                    core.call(leases().time_to_live(lease, None)).await?.take_header()
                }
                Err(error) => return Err(error),
            };
            Ok(term_of(header.as_ref()))
        })
        .await
    }

    /// Revokes a lease. If this fails, the lease expires.
    pub(super) async fn revoke(&self, lease: i64) {
        let _ = timeout(self.core.call_limit, self.core.revoke(lease)).await;
    }
}

/// Returns the TTL of a lease that has to last for `keep`.
pub(super) fn lease_ttl(keep: Duration) -> Duration {
    let seconds = keep.as_secs().saturating_add(u64::from(keep.subsec_nanos() > 0));
    Duration::from_secs(seconds.clamp(1, MAX_TTL))
}

fn term_of(header: Option<&ResponseHeader>) -> u64 {
    header.map_or(0, ResponseHeader::raft_term)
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

pub(crate) async fn read_status(requests: &Requests, name: &Name, now: SystemTime) -> Result<Option<JobStatus>> {
    let stored = stored_status(requests, name).await?;
    Ok(stored.and_then(|stored| JobStatus::parse(stored.value())).filter(|status| !status.has_expired(now)))
}

async fn get(requests: &Requests, key: &[u8], options: GetOptions) -> Result<Vec<KeyValue>> {
    Ok(read(requests, key, options).await?.take_kvs())
}

async fn read(requests: &Requests, key: &[u8], options: GetOptions) -> Result<GetResponse> {
    let options = &options;
    requests.read(|mut kv| async move { kv.get(key, Some(options.clone())).await }).await
}
