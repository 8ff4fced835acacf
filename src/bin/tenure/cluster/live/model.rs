//! The model: names, their queues, and the number of hand-offs. Plain data: changes and the time are arguments.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use tenure::Waiter;
use tenure::etcd_client::{Event, EventType, KeyValue};

use crate::cluster::jobs::{JOB, JobReport, Jobs};
use crate::cluster::pools::{POOL, PoolPart, Pools};
use crate::cluster::queues::{KeyPrefix, PARTITION, Place, Queue};
use crate::cluster::sessions::Sessions;
use crate::cluster::snapshot::Snapshot;
use crate::numbered::numbered;

/// The time over which hand-offs are counted. A name is also kept for this long after its last holder has gone.
pub(crate) const RATE_WINDOW: Duration = Duration::from_secs(5);

/// How often to ask for the remaining time of a lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long an answer is kept. Within this time, each of a hundred thousand leases gets its turn.
const LEASE_RETENTION: Duration = Duration::from_secs(600);

pub(crate) struct Model {
    namespace: String,
    /// Every key counts as an entry of a queue.
    pub(crate) is_all_queues: bool,
    names: BTreeMap<String, Name>,
    pools: Pools,
    pub(crate) sessions: Sessions,
    pub(crate) jobs: Jobs,
    leases: HashMap<i64, Lease>,
    pub(crate) revision: i64,
    /// How many holds began, of all names.
    pub(crate) handoffs: u64,
    /// When counting began.
    begun: Instant,
    now: Instant,
}

#[derive(Default)]
pub(crate) struct Name {
    pub(crate) queue: Queue,
    /// The kind of the first entry. It is kept when the queue becomes empty.
    pub(crate) kind: &'static str,
    /// How many holds began since the name is followed.
    pub(crate) total: u64,
    /// When holds began, of the last [`RATE_WINDOW`].
    handoffs: VecDeque<Instant>,
}

impl Name {
    /// How many in the last [`RATE_WINDOW`].
    pub(crate) fn handoffs(&self) -> usize {
        self.handoffs.len()
    }

    /// Updates the holders after a change. Returns how many are new.
    fn settle(&mut self, pools: &Pools) -> usize {
        if let Some((_, part)) = pools.of(&self.queue.name) {
            self.queue.join(part);
        }
        self.kind = self.queue.places().first().map_or(self.kind, Place::kind);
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
    /// A job has a line also while nobody runs it.
    pub(crate) job: Option<JobReport>,
}

impl<'a> Listed<'a> {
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
        self.names.iter().flat_map(|name| name.queue.places())
    }

    /// Returns the entries without a lease. Other data below a name that was a queue a moment ago does not count.
    pub(crate) fn without_lease(&self) -> impl Iterator<Item = &'a Place> {
        let queues = self.names.iter().map(|name| &name.queue).filter(|queue| queue.is_one());
        queues.flat_map(Queue::places).filter(|place| place.waiter.lease() == 0)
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

    /// How many hand-offs there were in the last [`RATE_WINDOW`].
    pub(crate) fn handoffs(&self) -> usize {
        self.names.iter().map(|name| name.handoffs()).sum()
    }

    /// How many holds began since the names are followed.
    pub(crate) fn total(&self) -> u64 {
        self.names.iter().map(|name| name.total).sum()
    }
}

struct Lease {
    asked: Instant,
    answer: Option<(Duration, Duration)>,
}

impl Model {
    pub(crate) fn new(namespace: &str, now: Instant) -> Self {
        Self {
            namespace: namespace.to_owned(),
            is_all_queues: false,
            names: BTreeMap::new(),
            pools: Pools::default(),
            sessions: Sessions::default(),
            jobs: Jobs::default(),
            leases: HashMap::new(),
            revision: 0,
            handoffs: 0,
            begun: now,
            now,
        }
    }

    /// Begins again with what was read. Holds that began meanwhile are not counted.
    pub(crate) fn read(&mut self, snapshot: Snapshot) {
        self.sessions = snapshot.sessions;
        self.jobs = snapshot.jobs;
        self.revision = snapshot.revision;
        for name in self.names.values_mut() {
            name.queue = Queue::new(std::mem::take(&mut name.queue.name), Vec::new());
        }
        self.pools = Pools::default();
        for queue in &snapshot.queues {
            for part in queue.places().iter().filter_map(|place| place.pool) {
                self.pools.learn(&queue.name, part);
            }
        }
        for queue in snapshot.queues {
            let name = self.names.entry(queue.name.clone()).or_default();
            name.queue = queue;
            name.settle(&self.pools);
        }
    }

    /// Applies changes in their order. All changes of one revision are applied before the holders are found.
    pub(crate) fn apply(&mut self, events: &[Event]) {
        let revision = |event: &Event| event.kv().map(KeyValue::mod_revision);
        for events in events.chunk_by(|one, next| revision(one) == revision(next)) {
            let mut touched = BTreeSet::new();
            for event in events {
                if let Some(name) = self.take(event) {
                    touched.insert(name);
                }
            }
            for name in touched {
                if let Some(name) = self.names.get_mut(&name) {
                    let new = name.settle(&self.pools);
                    name.handoffs.extend(std::iter::repeat_n(self.now, new));
                    name.total += new as u64;
                    self.handoffs += new as u64;
                }
            }
        }
    }

    /// Returns the name whose queue has changed.
    fn take(&mut self, event: &Event) -> Option<String> {
        let kv = event.kv()?;
        self.revision = self.revision.max(kv.mod_revision());
        let key = kv.key_str().ok()?;
        match (KeyPrefix::of(&self.namespace, kv.key())?, event.event_type()) {
            (KeyPrefix::Sessions(_), EventType::Put) => {
                self.sessions.put(kv);
                self.jobs.put(kv);
            }
            (KeyPrefix::Sessions(_), EventType::Delete) => {
                self.sessions.remove(key);
                self.jobs.remove(kv);
            }
            (KeyPrefix::Name(name), EventType::Put) => {
                let place = Place::new(Waiter::from(kv));
                if let Some(part) = place.pool {
                    self.learn_pool(name, part);
                }
                let entry = self.names.entry(name.to_owned()).or_default();
                if entry.queue.name.is_empty() {
                    name.clone_into(&mut entry.queue.name);
                }
                entry.queue.is_declared = self.is_all_queues;
                entry.queue.put(place);
                return Some(name.to_owned());
            }
            (KeyPrefix::Name(name), EventType::Delete) => {
                self.names.get_mut(name)?.queue.remove(key, kv.mod_revision());
                return Some(name.to_owned());
            }
        }
        None
    }

    /// Notes what an entry of the queue `name` states. Keys of earlier releases may be in a new pool already.
    fn learn_pool(&mut self, name: &str, part: PoolPart) {
        let Some(pool) = self.pools.learn(name, part) else { return };
        for (_, known) in self.names.range_mut(around(pool)).filter(|(name, _)| is_of_pool(name, pool)) {
            known.settle(&self.pools);
        }
    }

    /// Sets the time, and forgets what is too old.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.now = now;
        self.names.retain(|_, name| {
            while name.handoffs.front().is_some_and(|at| now.duration_since(*at) > RATE_WINDOW) {
                name.handoffs.pop_front();
            }
            !name.queue.places().is_empty() || !name.handoffs.is_empty()
        });
        self.pools.retain(|pool| self.names.range(around(pool)).any(|(name, _)| is_of_pool(name, pool)));
        self.leases.retain(|_, lease| now.duration_since(lease.asked) < LEASE_RETENTION);
    }

    /// Returns the names that have entries, or had some a moment ago.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.names.values().filter(|name| name.queue.is_one() || !name.handoffs.is_empty())
    }

    /// Returns the queue of a name. It is empty if no queue has this name, also if there are other keys below it.
    pub(crate) fn queue(&self, name: &str) -> &[Place] {
        self.names.get(name).filter(|name| name.queue.is_one()).map_or(&[], |name| name.queue.places())
    }

    /// Returns the entries of a name: its queue, or who has the numbers of a pool and who waits for one.
    pub(crate) fn entries(&self, name: &str) -> Vec<&Place> {
        match self.pool(name) {
            Some(pool) => pool.places().collect(),
            None => self.queue(name).iter().collect(),
        }
    }

    /// Returns the line of the pool `name`, if it is one.
    pub(crate) fn pool(&self, name: &str) -> Option<Listed<'_>> {
        self.pools.of(name).filter(|(pool, _)| *pool == name)?;
        self.listed().into_iter().find(|listed| listed.name == name)
    }

    pub(crate) fn job(&self, name: &str) -> Option<JobReport> {
        self.jobs.get(name, self.queue(name), self.revision)
    }

    /// Returns the same names as a list shows them.
    pub(crate) fn listed<'a>(&'a self) -> Vec<Listed<'a>> {
        let mut lines: BTreeMap<Cow<'a, str>, Vec<&'a Name>> = BTreeMap::new();
        for name in self.names() {
            let line = match name.queue.name.rsplit_once('/') {
                Some((group, _)) if name.kind == PARTITION => format!("{group}/*").into(),
                _ => match self.pools.of(&name.queue.name) {
                    Some((pool, _)) if name.kind == "mutex" => pool.into(),
                    _ => name.queue.name.as_str().into(),
                },
            };
            lines.entry(line).or_default().push(name);
        }
        for job in self.jobs.names() {
            lines.entry(job.into()).or_default();
        }
        let in_order = |(line, mut names): (Cow<'a, str>, Vec<&'a Name>)| {
            // Number 2 comes before number 10, and the waiters of a pool come last.
            names.sort_by_key(|name| (name.queue.name == line, name.queue.name.len()));
            let count = self.pools.of(&line).filter(|(pool, _)| *pool == line).map(|(_, part)| part.count);
            Listed { job: self.job(&line), name: line, names, count }
        };
        lines.into_iter().map(in_order).collect()
    }

    /// Converts a number of hand-offs in the last [`RATE_WINDOW`] to hand-offs per second.
    pub(crate) fn rate(&self, handoffs: usize) -> f64 {
        // Less than a second is too short to tell a rate.
        let counted = self.now.duration_since(self.begun).clamp(Duration::from_secs(1), RATE_WINDOW);
        handoffs as f64 / counted.as_secs_f64()
    }

    /// How long a lease was granted for, and what remained of it when etcd last answered. Not counted down: its owner
    /// has probably renewed it since.
    pub(crate) fn lease(&self, lease: i64) -> Option<(Duration, Duration)> {
        self.leases.get(&lease)?.answer
    }

    /// Returns the leases to ask for next, at most `count`: first the unknown ones, then those with the oldest answers,
    /// if these are older than [`LEASE_POLL_INTERVAL`].
    pub(crate) fn due(&self, wanted: impl IntoIterator<Item = i64>, count: usize) -> Vec<i64> {
        let age =
            |lease: &i64| self.leases.get(lease).map_or(Duration::MAX, |known| self.now.duration_since(known.asked));
        let mut seen = HashSet::from([0]);
        let mut due: Vec<i64> =
            wanted.into_iter().filter(|lease| seen.insert(*lease) && age(lease) > LEASE_POLL_INTERVAL).collect();
        due.sort_by_key(|lease| Reverse(age(lease)));
        due.truncate(count);
        due
    }

    pub(crate) fn learn(&mut self, lease: i64, answer: Option<(Duration, Duration)>) {
        self.leases.insert(lease, Lease { asked: self.now, answer });
    }
}

/// Returns a range of names that has `pool` and all names below it. `0` follows `/`.
fn around(pool: &str) -> Range<String> {
    pool.to_owned()..format!("{pool}0")
}

fn is_of_pool(name: &str, pool: &str) -> bool {
    name == pool || numbered(name).is_some_and(|(of, _)| of == pool)
}

#[cfg(test)]
pub(crate) mod tests;
