//! Somebody leads: while etcd takes writes, no time without a working leader is longer than [`bound`].
//!
//! Some candidate is always well and knows a way to a member that serves. There are four candidates and at most three
//! faults at a time, and only one of the three ways half works.

use super::{Facts, RECOVERY, Rule, Violation};
use crate::history::{Nanos, SECOND, What};

/// The name of the election.
pub(crate) const NAME: &str = "duty";

/// The director writes ten times a second. If it has no answer for longer than this, etcd does not serve.
const PAUSE: Nanos = SECOND;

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
    let mut longest = 0;
    let mut vacant_since = None;
    let mut answered = 0;
    for event in &facts.events {
        match &event.what {
            What::Valid { hold, .. } if hold.name == NAME => vacant_since = Some(event.at),
            What::Answered => {
                if event.at - answered > PAUSE && vacant_since.is_some() {
                    vacant_since = Some(event.at);
                }
                answered = event.at;
                longest = longest.max(vacant_since.map_or(0, |since| event.at - since));
            }
            What::Healed => break,
            _ => {}
        }
    }
    longest
}
