//! Leases that etcd expired although they were renewed.
//!
//! If etcd's leader is frozen and replaced, it still counts down the leases when it wakes up, and makes the new leader
//! revoke those that were renewed meanwhile (etcd #15247). That still happens with 3.7.4: a member doubts that it
//! leads only until its first tick after waking. No client can know it before the event arrives. Fenced writes are
//! safe.
//!
//! Only a member that led, and was stopped or cut off for most of a TTL, can do that. No other fault is an excuse.

use std::collections::{BTreeMap, HashMap};

use super::{Facts, Life, SCHEDULING};
use crate::history::{DIRECTOR, Nanos, SECOND, What, lease_of};

/// Where a session key lies: it goes with the lease, and with nothing else.
const SESSION_KEYS: &str = "chaos/~session/";

/// How long after it woke, at most.
const AWAKE: Nanos = 2 * SECOND;

#[derive(Debug)]
pub(super) struct Excuse {
    /// From when on the lease may have been gone.
    pub(super) since: Nanos,
    pub(super) cause: String,
}

/// The leases that vanished before the deadline that their owner knew, right after such a member was back.
pub(super) fn leases(facts: &Facts) -> BTreeMap<i64, Excuse> {
    let mut deadlines: HashMap<i64, Nanos> = HashMap::new();
    // A hold that was released has not lost its lease. Its session may have closed since.
    let is_released = |life: &Life| life.ended.as_ref().is_some_and(|(_, why)| why == "Released");
    for life in facts.names.values().flatten().filter(|life| !is_released(life)) {
        if let Some(lease) = lease_of(&life.key) {
            let deadline = deadlines.entry(lease).or_default();
            *deadline = life.deadline.max(*deadline);
        }
    }
    let (mut wakes, mut revisions) = (Vec::new(), HashMap::<i64, (Nanos, Vec<&str>)>::new());
    for event in facts.events.iter().filter(|event| event.by == DIRECTOR) {
        match &event.what {
            What::LeaderBack { member, kind, away } if *away > facts.ttl / 2 => {
                wakes.push((
                    event.at,
                    format!("member {member} led, and was away for {} ms ({kind})", away / 1_000_000),
                ));
            }
            What::Deleted { revision, key } => revisions.entry(*revision).or_insert((event.at, Vec::new())).1.push(key),
            _ => {}
        }
    }
    let given_away = |(at, keys): &(Nanos, Vec<&str>)| {
        let lease = keys.iter().find_map(|key| i64::from_str_radix(key.strip_prefix(SESSION_KEYS)?, 16).ok())?;
        let deadline = *deadlines.get(&lease).filter(|_| !facts.is_revoked(lease))?;
        // The director's watch can be on a member that is seconds behind. Then a holder hears of it first.
        let excuses = missed(facts, keys).chain([*at]).filter(|heard| *heard < deadline).filter_map(|heard| {
            let (woken, cause) = wakes.iter().rfind(|(woken, _)| *woken <= heard)?;
            let since = heard.saturating_sub(SCHEDULING).min(*woken);
            (heard - woken < AWAKE).then(|| Excuse { since, cause: cause.clone() })
        });
        Some((lease, excuses.min_by_key(|excuse| excuse.since)?))
    };
    revisions.values().filter_map(given_away).collect()
}

/// Returns when holders heard that one of these keys was gone. Leaves out the keys that an operator took.
fn missed(facts: &Facts, keys: &[&str]) -> impl Iterator<Item = Nanos> {
    let lives = facts.names.values().flatten().filter(|life| keys.contains(&&*life.key) && facts.taken(life).is_none());
    let ends = lives.filter_map(|life| life.ended.as_ref());
    ends.filter(|(_, why)| why == "Deleted" || why == "Revoked").map(|(at, _)| *at)
}
