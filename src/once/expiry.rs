//! Decides which records have expired although their leases live. Plain data: the time is an argument.
//!
//! etcd gives every lease its whole TTL again when it restarts or elects a leader. Both begin a new Raft term.
//!
//! 1. In the term in which its lease was granted, only the lease ends a record.
//! 2. Later, the record's time must be over by the clocks of its writer and of its reader. Either can be wrong, so a
//!    *witness* has to confirm it: a newer record that is dated a third of that time after the writing, and a third before the
//!    reading. The first span does not depend on the reader's clock, and the second not on the writer's.
//! 3. Replicas of 0.1.2 delete a record by their own clock if it has the field `expires`. So new records do not have it.
//! 4. Their records name no term. Such a record has expired if the reader and a newer record say so.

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
    #[serde(skip_serializing)]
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
    /// `None` for a record of 0.1.2.
    third: Option<Duration>,
}

impl Lifetime {
    /// Returns `None` if only its lease ends the record.
    pub(super) fn of(record: &KeyValue, read: ReadAt) -> Option<Self> {
        let value = RecordValue::of(record)?;
        let written = value.written();
        match value.kept {
            Some(Retention { lease, term, .. }) if lease == lease_of(record) && term == read.term => None,
            Some(Retention { until, .. }) => Some(Self { written, until, third: Some(until.since(written) / 3) }),
            None => Some(Self { written, until: value.expires?, third: None }),
        }
    }

    /// Returns whether the time is over by the clocks of the writer and the reader.
    pub(super) fn seems_over(self, now: Date) -> bool {
        self.until <= now
    }

    /// Returns how many thirds of the time have passed, if a record of this moment could become a witness.
    pub(super) fn thirds(self, now: Date) -> Option<u128> {
        now.since(self.written).as_nanos().checked_div(self.third?.as_nanos()).filter(|thirds| *thirds > 0)
    }

    /// `newer` has the dates of the records that were written later.
    fn is_over(self, now: Date, newer: &BTreeSet<Date>) -> bool {
        let is_confirmed = match self.third {
            Some(third) => newer.range(self.written.plus(third)..).next().is_some_and(|date| date.plus(third) <= now),
            None => newer.last().is_some_and(|date| self.until <= *date),
        };
        self.seems_over(now) && is_confirmed
    }
}

/// Returns those of a job's records that have expired, the oldest first.
pub(super) fn expired(mut records: Vec<KeyValue>, read: ReadAt) -> Vec<KeyValue> {
    records.sort_by_key(KeyValue::mod_revision);
    let mut newer = BTreeSet::new();
    let mut expired = Vec::new();
    for record in records.into_iter().rev() {
        let written = RecordValue::of(&record).map(|value| value.written());
        if Lifetime::of(&record, read).is_some_and(|lifetime| lifetime.is_over(read.now, &newer)) {
            expired.push(record);
        }
        newer.extend(written);
    }
    expired.reverse();
    expired
}
