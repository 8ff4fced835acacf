//! Whoever is told that it leads does lead.
//!
//! The news of a deleted key takes a moment. Until then a candidate may be told that it leads, although it has no key
//! any more. There are two limits:
//!
//! - A lease takes all its keys with it at once. So a candidate whose predecessor vanished with their common lease
//!   knows that its own key may be gone, and has to ask.
//! - The news arrives within two TTLs. A session whose watch stream is silent for one TTL reads its keys.

use std::collections::{BTreeSet, HashSet};

use super::deletions::Deletions;
use super::observers::reigns;
use super::{Facts, Life, Rule, SCHEDULING, Violation};
use crate::history::{Kind, What, lease_of};

pub(super) fn check(facts: &Facts, found: &mut Vec<Violation>) {
    let elections = facts.workers().filter_map(|event| match &event.what {
        What::Asked { name, kind: Kind::Election, .. } => Some(name.as_str()),
        _ => None,
    });
    let deletions = Deletions::of(facts);
    for election in elections.collect::<BTreeSet<_>>() {
        let reigns = reigns(facts, election);
        let led: HashSet<i64> = reigns.iter().filter_map(|reign| Some(reign.leader.as_ref()?.token)).collect();
        let with_own_lease = |life: &Life, revision| {
            let next = reigns.partition_point(|reign| reign.revision < revision);
            let last = next.checked_sub(1).and_then(|last| reigns[last].leader.as_ref());
            last.is_some_and(|leader| lease_of(&leader.key) == lease_of(&life.key))
        };
        for life in facts.names.get(election).into_iter().flatten() {
            let mut report = |text: &str| {
                let text = format!("{election}: process {} with token {} {text}", life.process, life.hold.token);
                found.push(Violation { rule: Rule::Leaders, text });
            };
            let gone = deletions.of_life(life);
            if gone.is_some_and(|gone| life.valid.is_some_and(|(_, last)| last > gone.at + 2 * facts.ttl + SCHEDULING))
            {
                report("led for long without a key");
            } else if !led.contains(&life.hold.token) {
                match gone {
                    None => report("was told that it leads, and an older candidate does"),
                    Some(gone) if with_own_lease(life, gone.revision) => {
                        report("was told that it leads, when its lease and the leader before it were gone");
                    }
                    Some(gone) if life.granted > facts.in_time(life.process, gone.at) => {
                        report("was told that it leads, long after its key was gone");
                    }
                    Some(_) => {}
                }
            }
        }
    }
}
