//! Decides which records have expired although their leases live. Plain data: the time is an argument.
//!
//! etcd gives every lease its whole TTL again when it restarts or elects a leader. Both begin a new Raft term.
//!
//! 1. In the term in which its lease was granted, only the lease ends a record.
//! 2. Later, the record's time must be over by the clocks of its writer and of its reader. Either can be wrong, so a
//!    *witness* has to confirm it: a newer record that is dated a third of that time after the writing, and a third before the
//!    reading. The first span does not depend on the reader's clock, and the second not on the writer's.
//! 3. The lease is a witness, too, if a third of that time has run off it since etcd has last extended it.
//! 4. Every record also has the field `expires`, by which replicas of 0.1.2 delete it. Their own records name no term, and keep
//!    their meaning: the reader's clock alone decides when a sweep deletes them.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::date::Date;
use crate::owner::lease_of;
use etcd_client::KeyValue;

/// The value of a record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RecordValue {
    pub(super) identity: String,
    pub(super) token: i64,
    /// A Unix time.
    pub(super) at: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kept: Option<Retention>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expires: Option<Date>,
}

/// How long a record is kept.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Retention {
    pub(super) until: Date,
    pub(super) lease: i64,
    /// The Raft term in which the lease was granted.
    pub(super) term: u64,
}

/// When records were read: by this replica's clock, and in which Raft term.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadAt {
    pub(super) now: Date,
    pub(super) term: u64,
}

impl RecordValue {
    pub(super) fn of(record: &KeyValue) -> Option<Self> {
        serde_json::from_slice(record.value()).ok()
    }

    pub(super) fn written(&self) -> Date {
        Date::EARLIEST.plus(Duration::from_secs(self.at))
    }
}

/// The time of a record whose lease etcd may have extended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lifetime {
    written: Date,
    until: Date,
    /// The record is from 0.1.2.
    is_without_term: bool,
}

impl Lifetime {
    /// Returns `None` if only its lease ends the record.
    pub(super) fn of(record: &KeyValue, read: ReadAt) -> Option<Self> {
        let value = RecordValue::of(record)?;
        let written = value.written();
        match value.kept {
            Some(Retention { lease, term, .. }) if lease == lease_of(record) && term == read.term => None,
            Some(Retention { until, .. }) => Some(Self { written, until, is_without_term: false }),
            None => Some(Self { written, until: value.expires?, is_without_term: true }),
        }
    }

    /// Returns whether the time is over by the clocks of the writer and the reader.
    pub(super) fn seems_over(self, now: Date) -> bool {
        self.until <= now
    }

    /// Returns the time that a witness has to confirm.
    pub(super) fn third(self) -> Duration {
        self.until.since(self.written) / 3
    }

    /// Returns how many thirds of the time have passed, if a record of this moment could become a witness.
    pub(super) fn thirds(self, now: Date) -> Option<u128> {
        let thirds = now.since(self.written).as_nanos().checked_div(self.third().as_nanos());
        thirds.filter(|thirds| *thirds > 0 && !self.is_without_term)
    }

    fn is_over(self, now: Date, newer: &BTreeSet<Date>) -> bool {
        let first = newer.range(self.written.plus(self.third())..).next();
        let is_confirmed = self.is_without_term || first.is_some_and(|date| date.plus(self.third()) <= now);
        self.seems_over(now) && is_confirmed
    }
}

/// Returns those of a job's records that have expired, the oldest first.
pub(super) fn expired(mut records: Vec<KeyValue>, read: ReadAt) -> Vec<KeyValue> {
    records.sort_by_key(KeyValue::mod_revision);
    // The dates of the records that were written later.
    let mut newer = BTreeSet::new();
    let mut expired = Vec::new();
    for record in records.into_iter().rev() {
        let Some(value) = RecordValue::of(&record) else { continue };
        if Lifetime::of(&record, read).is_some_and(|lifetime| lifetime.is_over(read.now, &newer)) {
            expired.push(record);
        }
        newer.insert(value.written());
    }
    expired.reverse();
    expired
}
