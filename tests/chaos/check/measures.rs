//! What a run shows beyond its violations.

use std::collections::BTreeMap;
use std::fmt;

use super::long::Grants;
use super::successes::{self, Tally};
use super::{Facts, duty, holds};
use crate::history::{Event, Nanos};

#[derive(Debug)]
pub(crate) struct Measures {
    /// How much later than its deadline any work ended whose process was not stopped.
    latest: Nanos,
    /// How many leases etcd gave away before their time.
    given_away: usize,
    /// The longest time for which nobody led, while etcd took writes.
    vacancy: Nanos,
    /// How often each kind of request succeeded.
    successes: BTreeMap<String, Tally>,
    /// Who held in the long queue, if the run had one.
    long: Option<Grants>,
}

impl Measures {
    pub(crate) fn of(events: &[Event], ttl: Nanos) -> Self {
        let facts = Facts::gather(events, ttl);
        let (latest, given_away) = (holds::latest(&facts), facts.given_away.len());
        let vacancy = duty::longest_vacancy(&facts);
        Self { latest, given_away, vacancy, successes: successes::tallies(&facts), long: Grants::of(&facts) }
    }
}

impl fmt::Display for Measures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let successes = self.successes.iter().map(|(what, tally)| format!("{what} {tally}"));
        writeln!(f, "succeeded: {}", successes.collect::<Vec<_>>().join(", "))?;
        if let Some(grants) = self.long {
            writeln!(f, "{grants}")?;
        }
        writeln!(f, "latest end of work after its deadline: {:.1} ms", self.latest as f64 / 1e6)?;
        writeln!(f, "longest time without a leader while etcd took writes: {} ms", self.vacancy / 1_000_000)?;
        write!(f, "leases that etcd gave away before their time: {}", self.given_away)
    }
}
