//! Whether every kind of request succeeds now and then.
//!
//! A kind that is always refused breaks no other promise: the faults seem to excuse each refusal. So of all attempts
//! that had a chance, some must succeed. An attempt had none if the store took no writes meanwhile, or if somebody else
//! had what it tried to get. Attempts of one process that fail within the same second count as one, because a process
//! that is cut off fails hundreds of times.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::ops::RangeInclusive;

use super::observers::{Reign, reigns};
use super::{Facts, Rule, SCHEDULING, Violation};
use crate::history::{Hold, How, Kind, Left, Nanos, Outcome, Process, SECOND, What};

/// Of so many attempts that had a chance, at least one succeeds. Without a bug more than half of them do.
pub(crate) const CHANCES: usize = 10;

/// Where the locks lie that only one task uses, so that they are free whenever it asks.
pub(crate) const OWN: &str = "own/";

/// A candidate that never stands.
pub(crate) const NOBODY: &str = "nobody";

/// How long a leader waits who gives its transfer a chance, in milliseconds.
const PATIENCE: u64 = 5_000;

/// How often a kind of request had a chance, and how often it succeeded.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    tried: usize,
    succeeded: usize,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.succeeded, self.tried)
    }
}

pub(super) fn check(facts: &Facts, found: &mut Vec<Violation>) {
    for (what, tally) in tallies(facts) {
        if tally.succeeded < tally.tried / CHANCES {
            found.push(Violation { rule: Rule::Successes, text: format!("{what}: {tally} succeeded") });
        }
    }
}

/// By what was tried.
pub(super) fn tallies(facts: &Facts) -> BTreeMap<String, Tally> {
    let mut attempts = Attempts { outages: outages(facts), failures: HashSet::new(), tallies: BTreeMap::new() };
    holds(facts, &mut attempts);
    observers(facts, &mut attempts);
    requests(facts, &mut attempts);
    for event in facts.workers() {
        let (what, succeeded) = match &event.what {
            What::Tried { what, succeeded } => (what.as_str(), *succeeded),
            What::HandedOver { to, .. } if to == NOBODY => continue,
            What::HandedOver { outcome: Outcome::Unanswered { millis }, .. } if *millis < PATIENCE => continue,
            // An operator ended the term meanwhile.
            What::HandedOver { hold, outcome: Outcome::Lost, .. }
                if facts.life(hold).is_some_and(|life| facts.taken(life).is_some()) =>
            {
                continue;
            }
            What::HandedOver { outcome, .. } => ("transfer a leadership", *outcome == Outcome::Done),
            _ => continue,
        };
        attempts.count(what, succeeded, event.by, event.at..=event.at);
    }
    attempts.tallies
}

/// When the store took no writes.
fn outages(facts: &Facts) -> Vec<RangeInclusive<Nanos>> {
    let answers = facts.events.iter().filter(|event| event.what == What::Answered).map(|event| event.at);
    let answers: Vec<_> = answers.collect();
    answers.array_windows().filter(|[from, to]| to - from > SECOND).map(|&[from, to]| from..=to).collect()
}

struct Attempts {
    outages: Vec<RangeInclusive<Nanos>>,
    /// What has failed, whose it was, and in which second.
    failures: HashSet<(String, Process, Nanos)>,
    tallies: BTreeMap<String, Tally>,
}

impl Attempts {
    /// Counts an attempt of a process, and when it took place.
    fn count(&mut self, what: &str, succeeded: bool, process: Process, when: RangeInclusive<Nanos>) {
        let met = |outage: &RangeInclusive<Nanos>| outage.start() <= when.end() && when.start() <= outage.end();
        let had_chance = || !self.outages.iter().any(met);
        if succeeded || had_chance() && self.failures.insert((what.to_owned(), process, when.end() / SECOND)) {
            let tally = self.tallies.entry(what.to_owned()).or_default();
            tally.tried += 1;
            tally.succeeded += usize::from(succeeded);
        }
    }
}

/// Holds that are waited for or tried, by the way in which they are asked for and by what they are of.
fn holds(facts: &Facts, attempts: &mut Attempts) {
    let mut granted: HashMap<Process, Vec<(&str, Nanos)>> = HashMap::new();
    let mut answers: HashMap<(Process, u64), (Nanos, Option<&Left>)> = HashMap::new();
    for event in facts.workers() {
        match &event.what {
            What::Granted { ask, hold, .. } => {
                granted.entry(event.by).or_default().push((&hold.name, event.at));
                answers.insert((event.by, *ask), (event.at, None));
            }
            What::Left { ask, why } => {
                answers.insert((event.by, *ask), (event.at, Some(why)));
            }
            _ => {}
        }
    }
    for event in facts.workers() {
        let What::Asked { ask, name, kind, how } = &event.what else { continue };
        let Some(&(answered, refusal)) = answers.get(&(event.by, *ask)) else { continue };
        let when = event.at..=answered;
        let how = match how {
            How::Lock => "wait",
            How::Ticket { .. } => "wait with a ticket",
            How::Try => "try",
            How::TryFor { .. } => "try with a limit",
            How::Run => {
                // Each partition has a name of its own below.
                let is_of =
                    |hold: &str| hold.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
                let grants = granted.get(&event.by).into_iter().flatten();
                let succeeded = grants.into_iter().any(|(hold, at)| is_of(hold) && when.contains(at));
                attempts.count(&format!("run: {kind:?}"), succeeded, event.by, when);
                continue;
            }
            How::Dropped { .. } | How::GivenUp { .. } => continue,
        };
        if refusal != Some(&Left::NotFree) || name.starts_with(OWN) {
            attempts.count(how, refusal.is_none(), event.by, when.clone());
            attempts.count(&format!("{how}: {kind:?}"), refusal.is_none(), event.by, when);
        }
    }
}

/// Workers observe the elections in which they campaign: of the changes that each could see, those that it saw.
fn observers(facts: &Facts, attempts: &mut Attempts) {
    let elections = facts.workers().filter_map(|event| match &event.what {
        What::Asked { name, kind: Kind::Election, .. } => Some((name.as_str(), event.by)),
        _ => None,
    });
    let mut lives: HashMap<Process, (Nanos, Nanos)> = HashMap::new();
    let mut sights: HashMap<(&str, Process), usize> = HashMap::new();
    for event in facts.workers() {
        lives.entry(event.by).or_insert((event.at, event.at)).1 = event.at;
        if let What::Saw { election, .. } = &event.what {
            *sights.entry((election, event.by)).or_default() += 1;
        }
    }
    let mut known: HashMap<&str, Vec<Reign>> = HashMap::new();
    for (election, process) in elections.collect::<BTreeSet<_>>() {
        let reigns = known.entry(election).or_insert_with(|| reigns(facts, election));
        let (from, to) = lives[&process];
        let changes = reigns.iter().filter(|reign| (from..to).contains(&reign.at));
        let seen = sights.get(&(election, process)).copied().unwrap_or(0);
        for (change, reign) in changes.enumerate() {
            attempts.count("observe an election", change < seen, process, reign.at..=reign.at);
        }
    }
}

/// Of the holders that were asked to release and went on for a while, those who heard it.
fn requests(facts: &Facts, attempts: &mut Attempts) {
    let heard = facts.workers().filter_map(|event| match &event.what {
        What::Heard { hold } => Some(hold),
        _ => None,
    });
    let heard: HashSet<&Hold> = heard.collect();
    for ((name, token), at) in super::requests::asked(facts) {
        let hold = Hold { name: name.to_owned(), token };
        let Some(life) = facts.life(&hold) else { continue };
        let (heard, due) = (heard.contains(&hold), at + SCHEDULING);
        if heard || life.valid.is_some_and(|(_, last)| last > due) {
            attempts.count("hear a request to release", heard, life.process, at..=due);
        }
    }
}
