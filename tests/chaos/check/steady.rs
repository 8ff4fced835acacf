//! A lease that nobody touches lives for as long as its session can reach etcd.
//!
//! Each worker has such a lease, and asks etcd again and again by the same way. Its lease must survive two things:
//!
//! - Every question is answered, and each answer takes at most half of the TTL.
//! - For at most [`AWAY`] in all, no answer comes. Before and after that, answers come at once.
//!
//! No fault rewinds the history, so no lease at all may end for that reason.

use std::collections::HashMap;

use super::{Facts, Rule, Violation};
use crate::history::{Nanos, Process, SECOND, What};

/// The prefix of the locks on these leases.
pub(crate) const NAME: &str = "steady/";

/// The default of the crate.
pub(crate) const TTL: Nanos = 10 * SECOND;

/// How often a worker asks.
pub(crate) const INTERVAL: Nanos = SECOND / 4;

/// An ordinary restart of etcd, or the election of its leader.
const AWAY: Nanos = 4 * SECOND;

/// A question that was answered: when it was sent, and when the answer came.
type Answer = (Nanos, Nanos);

pub(super) fn check(facts: &Facts, found: &mut Vec<Violation>) {
    let mut answers: HashMap<Process, Vec<Answer>> = HashMap::new();
    for event in facts.workers() {
        if let What::Reached { sent } = event.what {
            answers.entry(event.by).or_default().push((sent, event.at));
        }
        if matches!(&event.what, What::Ended { why, .. } if why == "Rewound") {
            let text = format!("process {} took the history for rewound", event.by);
            found.push(Violation { rule: Rule::Steady, text });
        }
    }
    for answers in answers.values_mut() {
        answers.sort_unstable();
    }
    let steady = facts.names.iter().filter(|(name, _)| name.starts_with(NAME));
    for life in steady.flat_map(|(_, lives)| lives) {
        let Some((lost, why)) = &life.ended else { continue };
        let answers = answers.get(&life.process).map_or(&[][..], Vec::as_slice);
        let path = Path::before(*lost, answers);
        if !matches!(why.as_str(), "Released" | "Dropped") && facts.taken(life).is_none() && path.is_good() {
            let [silent, usual] = [path.silent, path.usual].map(|nanos| nanos / 1_000_000);
            let text = format!(
                "process {} lost its lease ({why}): in the TTL before, etcd was silent for {silent} ms, and answers took {usual} ms",
                life.process
            );
            found.push(Violation { rule: Rule::Steady, text });
        }
    }
}

/// What the way to etcd was like in the TTL before a loss.
#[derive(Clone, Copy, Debug)]
struct Path {
    /// For how long in all no answer came. Short pauses do not count.
    silent: Nanos,
    /// The longest time for which no newer question was answered. One frozen member of three does not matter here.
    lag: Nanos,
    /// How long an answer took shortly before the loss: after an outage less than `lag`, over a slow link as much.
    usual: Nanos,
}

impl Path {
    fn before(lost: Nanos, answers: &[Answer]) -> Self {
        let begun = lost.saturating_sub(TTL);
        let mut heard: Vec<_> = answers.iter().filter(|(_, at)| (begun..lost).contains(at)).copied().collect();
        heard.sort_unstable_by_key(|(_, at)| *at);
        let (mut last, mut newest, mut silent, mut lag) = (begun, begun, 0, 0);
        for (sent, at) in heard.into_iter().chain([(lost, lost)]) {
            silent += Some(at - last).filter(|pause| *pause > SECOND).unwrap_or(0);
            lag = lag.max(at - newest);
            (last, newest) = (at, newest.max(sent));
        }
        let late = answers.iter().filter(|(sent, _)| (lost - TTL / 2..lost).contains(sent));
        let mut took: Vec<_> = late.map(|(sent, at)| at - sent).collect();
        took.sort_unstable();
        Self { silent, lag, usual: took.get(took.len() / 2).copied().unwrap_or(0) }
    }

    fn is_good(self) -> bool {
        let was_restarted = self.lag.max(self.silent + self.usual) <= AWAY;
        let is_slow = self.lag.max(self.silent) <= self.usual + 2 * INTERVAL;
        was_restarted || is_slow && self.usual <= TTL / 2
    }
}
