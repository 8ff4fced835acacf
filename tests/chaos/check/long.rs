//! Whether the long queue of a run kept moving, was long, and every kind of client held the lock in it.
//!
//! The other checks judge these holds like any others. The counts here prove that they had something to judge.

use std::collections::HashSet;
use std::fmt;

use super::{Facts, NAMESPACE, RECOVERY, Rule, Violation};
use crate::history::{COMMANDS, Nanos, What};

/// The mutex with the long queue.
pub(crate) const NAME: &str = "long";

/// How many times longer than the run's TTL the leases of this queue last.
pub(crate) const TTL_FACTOR: u32 = 2;

/// With more keys than this, a session lists only parts of a queue.
pub(crate) const KEYS: usize = 256;

/// How often each kind of client must get the lock while the queue is long.
pub(crate) const GRANTS: usize = 5;

/// The grants of the lock until the faults ended. After that the waiters leave.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Grants {
    /// While the queue was long: to workers with this crate, to those with the older one, and to Go's `concurrency`.
    new: usize,
    older: usize,
    go: usize,
    /// To anybody, while it was not.
    short: usize,
}

/// How long the queue may stand still after the last fault. One of its TTLs is for the lease of a dead holder. Two are
/// for the next waiter, if etcd loses the event of that deletion.
fn bound(ttl: Nanos) -> Nanos {
    3 * Nanos::from(TTL_FACTOR) * ttl + RECOVERY
}

pub(super) fn check(facts: &Facts, found: &mut Vec<Violation>) {
    let Some(grants) = Grants::of(facts) else { return };
    if !grants.are_enough() {
        found.push(Violation { rule: Rule::Long, text: format!("too few {grants}") });
    }
    let longest = longest_stall(facts);
    if longest > bound(facts.ttl) {
        let text = format!("no grant for {} ms without a fault, while etcd took writes", longest / 1_000_000);
        found.push(Violation { rule: Rule::Long, text });
    }
}

/// Returns the longest time without a grant and without a fault, while etcd took writes.
pub(super) fn longest_stall(facts: &Facts) -> Nanos {
    let mut faults = 0;
    facts.longest_gap(|what| match what {
        What::Fault { .. } => {
            faults += 1;
            true
        }
        What::FaultOver { .. } => {
            faults -= 1;
            true
        }
        What::Granted { hold, .. } if hold.name == NAME => true,
        _ => faults > 0,
    })
}

impl Grants {
    /// Returns `None` for a run without a long queue.
    pub(super) fn of(facts: &Facts) -> Option<Self> {
        facts.events.iter().find(|event| event.what == What::LongQueue)?;
        let prefix = format!("{NAMESPACE}{NAME}/");
        let (mut grants, mut older, mut keys) = (Self::default(), HashSet::new(), HashSet::new());
        for event in facts.events.iter().take_while(|event| event.what != What::Healed) {
            match &event.what {
                What::Older { process } => {
                    older.insert(*process);
                }
                What::Put { key, .. } if key.starts_with(&prefix) => {
                    keys.insert(key);
                }
                What::Deleted { key, .. } => {
                    keys.remove(key);
                }
                What::Granted { hold, .. } if hold.name == NAME => match event.by {
                    _ if keys.len() <= KEYS => grants.short += 1,
                    COMMANDS => grants.go += 1,
                    process if older.contains(&process) => grants.older += 1,
                    _ => grants.new += 1,
                },
                _ => {}
            }
        }
        Some(grants)
    }

    fn long(self) -> usize {
        self.new + self.older + self.go
    }

    fn are_enough(self) -> bool {
        self.long() > self.short && [self.new, self.older, self.go].iter().all(|grants| *grants >= GRANTS)
    }
}

impl fmt::Display for Grants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (long, Self { new, older, go, short }) = (self.long(), self);
        write!(f, "grants in a queue of more than {KEYS} keys: {long} of {}; ", long + short)?;
        write!(f, "to new workers {new}, to older workers {older}, to Go's concurrency {go}")
    }
}
