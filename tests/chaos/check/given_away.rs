//! Leases that etcd expired although they were renewed.
//!
//! If etcd's leader is frozen and replaced, it still counts down the leases when it wakes up, and makes the new leader
//! revoke those that were renewed meanwhile (etcd #15247). That still happens with 3.7.4: a member doubts that it
//! leads only until its first tick after waking. No client can know it before the event arrives. Fenced writes are safe.

use std::collections::HashMap;

use super::{Facts, Life, SCHEDULING};
use crate::history::{DIRECTOR, Nanos, SECOND, What, lease_of};

/// Where a session's fence key lies: it goes with the lease, and with nothing else.
const FENCES: &str = "chaos/~session/";

/// After these a leader may wake that is none.
const FREEZES: [&str; 6] =
    ["StopMemberBriefly", "StopMemberForLong", "StopLeaderForLong", "LoseQuorum", "IsolateMember", "CutMembers"];

/// How long after it woke, at most.
const AWAKE: Nanos = 2 * SECOND;

/// The leases, and from when on they may have been gone: those that vanished before the deadline that their owner
/// knew, right after a leader may have woken.
pub(super) fn leases(facts: &Facts) -> HashMap<i64, Nanos> {
    let mut deadlines: HashMap<i64, Nanos> = HashMap::new();
    // A hold that was released has not lost its lease. Its session may have closed since.
    let is_released = |life: &Life| life.ended.as_ref().is_some_and(|(_, why)| why == "Released");
    for life in facts.names.values().flatten().filter(|life| !is_released(life)) {
        if let Some(lease) = lease_of(&life.key) {
            let deadline = deadlines.entry(lease).or_default();
            *deadline = life.deadline.max(*deadline);
        }
    }
    let mut woken: Option<Nanos> = None;
    let mut found = HashMap::new();
    for event in facts.events.iter().filter(|event| event.by == DIRECTOR) {
        match &event.what {
            What::FaultOver { kind } if FREEZES.contains(&kind.as_str()) => woken = Some(event.at),
            What::Deleted { key, .. } => {
                let lease = key.strip_prefix(FENCES).and_then(|lease| i64::from_str_radix(lease, 16).ok());
                let Some(lease) = lease.filter(|lease| !facts.is_revoked(*lease)) else { continue };
                let believed = deadlines.get(&lease).is_some_and(|deadline| *deadline > event.at);
                if believed && woken.is_some_and(|woken| event.at - woken < AWAKE) {
                    // The store's history is heard of a little later than it happens.
                    found.insert(lease, event.at.saturating_sub(SCHEDULING));
                }
            }
            _ => {}
        }
    }
    found
}
