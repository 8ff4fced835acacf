//! Decides which records have expired although their leases live. Plain data: the time is an argument.
//!
//! etcd gives every lease its whole TTL again when it restarts or elects a leader. Both begin a new Raft term.
//!
//! 1. A record ends with its lease, or when its time has passed by the reader's clock.
//! 2. But while etcd is in the term of the grant, and the lease has more than a few seconds left, the lease is right
//!    and the clock is wrong.
//! 3. A stored record may lack `kept` or `expires`. If it has neither, it ends only with its lease.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::date::Date;
use crate::owner::lease_of;
use etcd_client::KeyValue;

/// A lease with so many seconds left contradicts no clock: its TTL was rounded up, and raised to etcd's minimum.
pub(super) const FEW_SECONDS: i64 = 5;

/// The value of a record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RecordValue {
    pub(super) identity: String,
    pub(super) token: i64,
    /// A Unix time.
    pub(super) at: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kept: Option<Retention>,
    /// Only in stored records. It comes before `kept.until`.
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

impl RecordValue {
    pub(super) fn of(record: &KeyValue) -> Option<Self> {
        serde_json::from_slice(record.value()).ok()
    }

    pub(super) fn written(&self) -> Date {
        Date::EARLIEST.plus(Duration::from_secs(self.at))
    }
}

/// What the reader's clock says of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    NotYet,
    Passed,
    /// etcd has not extended the lease, so that can show the clock to be wrong.
    PassedInTermOfGrant,
}

impl Expiry {
    /// `term` is the Raft term in which the record was read.
    pub(super) fn of(record: &KeyValue, now: Date, term: u64) -> Self {
        let Some(value) = RecordValue::of(record) else { return Self::NotYet };
        let expires = value.expires.or(value.kept.map(|kept| kept.until));
        match value.kept {
            _ if expires.is_none_or(|expires| now < expires) => Self::NotYet,
            Some(kept) if kept.lease == lease_of(record) && kept.term == term => Self::PassedInTermOfGrant,
            _ => Self::Passed,
        }
    }
}
