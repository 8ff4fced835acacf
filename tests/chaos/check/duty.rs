//! Somebody leads: while etcd takes writes, no time without a working leader is longer than [`bound`].
//!
//! Some candidate is always well and knows a way to a member that serves. There are four candidates and at most three
//! faults at a time, and only one of the three ways half works.

use super::{Facts, RECOVERY, Rule, Violation};
use crate::history::{Nanos, What};

/// The name of the election.
pub(crate) const NAME: &str = "duty";

/// One TTL is for the lease of a dead leader, and one for a successor on a member that fails.
pub(crate) fn bound(ttl: Nanos) -> Nanos {
    2 * ttl + RECOVERY
}

pub(super) fn check(facts: &Facts, found: &mut Vec<Violation>) {
    let longest = longest_vacancy(facts);
    if longest > bound(facts.ttl) {
        let text = format!("{NAME}: nobody led for {} ms, while etcd took writes", longest / 1_000_000);
        found.push(Violation { rule: Rule::SomebodyLeads, text });
    }
}

/// Returns the longest time for which etcd took writes and nobody led, from the first term until all was healed.
pub(super) fn longest_vacancy(facts: &Facts) -> Nanos {
    facts.longest_gap(|what| matches!(what, What::Valid { hold, .. } if hold.name == NAME))
}
