//! What the sessions' own keys say: who owns which lease, and the priorities of candidates. No I/O.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::Deserialize;
use tenure::Waiter;
use tenure::etcd_client::KeyValue;

use super::queues::{Place, SESSION, lease_of, states};

/// Where a replica states its priority, from the start and also while it leads.
const RANKS: &str = "rank/";

/// Empty if this user may not read the keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sessions {
    owners: BTreeMap<i64, String>,
    /// By [`candidate_of`] and the key that states it.
    priorities: BTreeMap<(String, String), u32>,
}

impl Sessions {
    /// Where their keys lie.
    pub(crate) fn prefix(namespace: &str) -> String {
        format!("{namespace}{SESSION}/")
    }

    /// Returns the ranges that have the owners, and the priorities. The records of jobs lie between and after them.
    pub(crate) fn ranges(namespace: &str) -> [Range<Vec<u8>>; 2] {
        let key = |tail| format!("{}{tail}", Self::prefix(namespace)).into_bytes();
        [key("0")..key("g"), key(RANKS)..key("rank0")]
    }

    /// Adds one of these keys. Other messages than priorities are ignored.
    pub(crate) fn put(&mut self, kv: &KeyValue) {
        #[derive(Deserialize)]
        struct StatedPriority {
            priority: u32,
        }
        let waiter = Waiter::from(kv);
        self.remove(waiter.key());
        if let Some(lease) = session_of(waiter.key()) {
            self.owners.insert(lease, waiter.identity().to_owned());
        } else if let Some(about) = priority_of(waiter.key())
            && let Ok(StatedPriority { priority }) = serde_json::from_slice(kv.value())
        {
            self.priorities.insert(about, priority);
        }
    }

    pub(crate) fn remove(&mut self, key: &str) {
        if let Some(lease) = session_of(key) {
            self.owners.remove(&lease);
        } else if let Some(about) = priority_of(key) {
            self.priorities.remove(&about);
        }
    }

    /// Returns what people read as its identity.
    pub(crate) fn label<'a>(&'a self, place: &'a Place) -> &'a str {
        if place.waiter.lease() == 0 { "(key without a lease)" } else { self.identity(place) }
    }

    /// Returns its identity: from its own key, from its session's key, or the last part of its key.
    pub(crate) fn identity<'a>(&'a self, place: &'a Place) -> &'a str {
        let owner = self.owners.get(&place.waiter.lease()).filter(|_| !states(&place.waiter));
        owner.map_or(place.waiter.identity(), String::as_str)
    }

    /// Returns the priority of a candidate, if it states one.
    pub(crate) fn priority(&self, place: &Place) -> Option<u32> {
        let first = (candidate_of(place.waiter.key()), String::new());
        let ((candidate, _), priority) = self.priorities.range(&first..).next()?;
        (*candidate == first.0).then_some(*priority)
    }

    /// Returns what it asks for, with its priority.
    pub(crate) fn request(&self, place: &Place) -> String {
        let priority = self.priority(place).map(|priority| format!(", priority {priority}"));
        format!("{}{}", place.request(), priority.unwrap_or_default())
    }
}

/// Returns the lease whose owner this key names.
fn session_of(key: &str) -> Option<i64> {
    let (prefix, lease) = key.rsplit_once('/')?;
    let is_theirs = prefix.rsplit('/').next() == Some(SESSION);
    is_theirs.then(|| i64::from_str_radix(lease, 16).ok())?.filter(|id| format!("{id:x}") == lease)
}

/// Returns the candidate whose priority this key states, and the key.
fn priority_of(key: &str) -> Option<(String, String)> {
    let (namespace, message) = key.split_once(&Sessions::prefix(""))?;
    let rest = message.strip_prefix(RANKS)?;
    Some((candidate_of(&format!("{namespace}{rest}")), key.to_owned()))
}

/// Returns a key of a queue up to its lease. That part stays when the candidate moves to the back.
fn candidate_of(key: &str) -> String {
    let (queue, _) = key.rsplit_once('/').unwrap_or_default();
    format!("{queue}/{}", lease_of(key))
}
