//! The names of the model, and the lines in which a list shows them.

use std::borrow::Cow;
use std::collections::{HashSet, VecDeque};
use std::mem;
use std::time::Instant;

use crate::cluster::jobs::{JOB, JobReport};
use crate::cluster::pools::POOL;
use crate::cluster::queues::{Place, Queue, Usage};
use crate::cluster::sessions::Sessions;

#[derive(Default)]
pub(crate) struct Name {
    pub(crate) queue: Queue,
    /// The kind of the first entry. It is kept when the queue becomes empty.
    pub(crate) kind: &'static str,
    /// Its pool, and the count of that. It is kept, too.
    pub(super) pool: Option<(String, u32)>,
    /// How many holds began since the name is followed.
    pub(crate) total: u64,
    /// When holds began, of the last [`RATE_WINDOW`](super::model::RATE_WINDOW).
    pub(super) handoffs: VecDeque<Instant>,
}

impl Name {
    /// How many in the last [`RATE_WINDOW`](super::model::RATE_WINDOW).
    pub(crate) fn handoffs(&self) -> usize {
        self.handoffs.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether it has entries, or had a holder a moment ago.
    pub(super) fn is_shown(&self) -> bool {
        !self.is_idle() || !self.handoffs.is_empty()
    }

    /// Returns the name and the count of a pool, if its entries wait for a number of that.
    pub(super) fn awaited_pool(&self) -> Option<(&str, u32)> {
        let (pool, count) = self.pool.as_ref()?;
        (*pool == self.queue.name && !self.is_idle()).then_some((pool, *count))
    }

    /// Leaves it without entries.
    pub(super) fn take_queue(&mut self) -> Queue {
        let empty = Queue::new(self.queue.name.clone(), Vec::new());
        mem::replace(&mut self.queue, empty)
    }

    /// Updates the holders after a change. Returns how many are new.
    pub(super) fn settle(&mut self) -> usize {
        if !self.is_idle() {
            self.pool = self.queue.pool().map(|(pool, count)| (pool.to_owned(), count));
            self.kind = self.queue.kind();
        }
        self.queue.settle()
    }
}

/// One line of a list: a name, a job, all partitions of one, or a pool with its numbers and waiters.
pub(crate) struct Listed<'a> {
    /// For partitions, `NAME/*`.
    pub(crate) name: Cow<'a, str>,
    names: Vec<&'a Name>,
    /// For a pool: the count that was stated last.
    count: Option<u32>,
    /// For a pool that somebody waits for: the keys below its numbers. A foreign one takes its number, too.
    numbers: Vec<&'a Queue>,
    /// A job has a line also while nobody runs it.
    pub(crate) job: Option<JobReport>,
}

impl<'a> Listed<'a> {
    pub(super) fn new(
        line: Cow<'a, str>,
        mut names: Vec<&'a Name>,
        numbers: Vec<&'a Queue>,
        job: Option<JobReport>,
    ) -> Self {
        // Names that were used a moment ago do not decide what the line is now. Number 2 comes before number 10, and
        // the waiters of a pool come last.
        names.sort_by_key(|name| (name.is_idle(), name.queue.name == line, name.queue.name.len()));
        let pool = names.first().and_then(|name| name.pool.as_ref());
        let count = pool.filter(|(pool, _)| *pool == line).map(|(_, count)| *count);
        Self { name: line, names, count, numbers, job }
    }

    pub(crate) fn kind(&self) -> &'static str {
        match (&self.job, self.count) {
            (Some(_), _) => JOB,
            (None, Some(_)) => POOL,
            (None, None) => self.names[0].kind,
        }
    }

    /// Says how full a pool is. If its replicas state different counts, the largest one counts.
    pub(crate) fn occupancy(&self) -> Option<String> {
        let last = self.count?;
        let count = self.places().filter_map(|place| Some(place.pool?.count)).max().unwrap_or(last);
        let taken = self.names.iter().filter(|name| name.queue.name != self.name && name.queue.holding() > 0).count();
        Some(match self.waiting() {
            0 => format!("{taken} of {count} taken"),
            1 => format!("{taken} of {count} taken, 1 waits"),
            waiting => format!("{taken} of {count} taken, {waiting} wait"),
        })
    }

    /// Says who holds, by at most `most` identities, and how full a pool is or what became of a job.
    pub(crate) fn held_by(&self, sessions: &'a Sessions, most: usize) -> String {
        let identities = self.identities(sessions).take(most).collect::<Vec<_>>().join(" ");
        match self.job.as_ref().map(JobReport::headline).or_else(|| self.occupancy()) {
            Some(state) if identities.is_empty() => state,
            Some(state) => format!("{state}: {identities}"),
            None => identities,
        }
    }

    pub(crate) fn places(&self) -> impl Iterator<Item = &'a Place> {
        self.names.iter().flat_map(|name| name.queue.iter())
    }

    pub(crate) fn contenders(&self) -> impl Iterator<Item = &'a Place> {
        self.names.iter().flat_map(|name| name.queue.contenders())
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage::of(self.contenders())
    }

    /// Warns of the first key without a lease that is in the way.
    pub(crate) fn warning(&self, usage: Usage) -> Option<String> {
        let below_numbers = self.numbers.iter().flat_map(|keys| keys.iter()).filter(|place| !place.may_hide_lease);
        self.contenders().chain(below_numbers).find_map(|place| place.warning(usage))
    }

    pub(crate) fn holders(&self) -> impl Iterator<Item = &'a Place> {
        self.names.iter().flat_map(|name| name.queue.holders())
    }

    /// Who holds, each once.
    pub(crate) fn identities(&self, sessions: &'a Sessions) -> impl Iterator<Item = &'a str> {
        let mut seen = HashSet::new();
        self.holders().map(|holder| sessions.label(holder)).filter(move |identity| seen.insert(*identity))
    }

    pub(crate) fn holding(&self) -> usize {
        self.names.iter().map(|name| name.queue.holding()).sum()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.names.iter().map(|name| name.queue.waiting()).sum()
    }

    /// How many hand-offs there were in the last [`RATE_WINDOW`](super::model::RATE_WINDOW).
    pub(crate) fn handoffs(&self) -> usize {
        self.names.iter().map(|name| name.handoffs()).sum()
    }

    /// How many holds began since the names are followed.
    pub(crate) fn total(&self) -> u64 {
        self.names.iter().map(|name| name.total).sum()
    }
}
