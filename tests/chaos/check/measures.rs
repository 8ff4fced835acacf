//! What a run shows beyond its violations.

use std::collections::BTreeMap;
use std::fmt;

use super::given_away::Excuse;
use super::long::{self, Grants};
use super::successes::{self, Tally};
use super::{Facts, duty, holds};
use crate::history::{Event, Nanos};

#[derive(Debug)]
pub(crate) struct Measures {
    /// How much later than its deadline any work ended whose process was not stopped.
    latest: Nanos,
    /// The leases that etcd gave away before their time.
    given_away: BTreeMap<i64, Excuse>,
    /// The longest time for which nobody led, while etcd took writes.
    vacancy: Nanos,
    /// How often each kind of request succeeded.
    successes: BTreeMap<String, Tally>,
    /// Who held in the long queue, if the run had one.
    long: Option<Grants>,
    /// The longest time for which that queue stood still without a reason.
    stall: Nanos,
}

impl Measures {
    pub(crate) fn of(events: &[Event], ttl: Nanos) -> Self {
        let facts = Facts::gather(events, ttl);
        let latest = holds::latest(&facts);
        let vacancy = duty::longest_vacancy(&facts);
        Self {
            latest,
            vacancy,
            successes: successes::tallies(&facts),
            long: Grants::of(&facts),
            stall: long::longest_stall(&facts),
            given_away: facts.given_away,
        }
    }
}

impl fmt::Display for Measures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let successes = self.successes.iter().map(|(what, tally)| format!("{what} {tally}"));
        writeln!(f, "succeeded: {}", successes.collect::<Vec<_>>().join(", "))?;
        if let Some(grants) = self.long {
            writeln!(f, "{grants}")?;
            writeln!(
                f,
                "longest time without a grant or a fault while etcd took writes: {} ms",
                self.stall / 1_000_000
            )?;
        }
        writeln!(f, "latest end of work after its deadline: {:.1} ms", self.latest as f64 / 1e6)?;
        writeln!(f, "longest time without a leader while etcd took writes: {} ms", self.vacancy / 1_000_000)?;
        for (lease, excuse) in &self.given_away {
            writeln!(f, "the end of lease {lease:x} is excused: {}", excuse.cause)?;
        }
        write!(f, "leases that etcd gave away before their time: {}", self.given_away.len())
    }
}
