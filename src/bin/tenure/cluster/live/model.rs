//! The model: names, their queues, and the number of hand-offs. Plain data: changes and the time are arguments.
//!
//! 1. What the model shows of a queue follows from the keys that exist, and not from the order of the changes.
//! 2. A directory that is no queue has the data of other programs. The model has to know its keys, because they block
//!    a lock as soon as somebody asks for that name. But it keeps them apart, and no write walks through them.
//! 3. Such keys have no values here. So if their directory becomes a queue, the model asks for the values.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::mem;
use std::ops::Range;
use std::time::{Duration, Instant};

use tenure::etcd_client::{Event, EventType, KeyValue};

use super::listed::{Listed, Name};
use crate::cluster::jobs::{JobReport, Jobs};
use crate::cluster::queues::{KeyPrefix, PARTITION, Place, Queue, Usage};
use crate::cluster::sessions::Sessions;
use crate::cluster::snapshot::Snapshot;
use crate::numbered::numbered;
use crate::options::Scope;

/// The time over which hand-offs are counted. A name is also kept for this long after its last holder has gone.
pub(crate) const RATE_WINDOW: Duration = Duration::from_secs(5);

/// How often to ask for the remaining time of a lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long an answer is kept. Within this time, each of a hundred thousand leases gets its turn.
const LEASE_RETENTION: Duration = Duration::from_mins(10);

pub(crate) struct Model {
    namespace: String,
    pub(crate) scope: Scope,
    names: BTreeMap<String, Name>,
    /// The directories that are no queue.
    others: BTreeMap<String, Queue>,
    /// The queues whose values have to be read.
    unread: BTreeSet<String>,
    /// The names whose holders have to be found again.
    touched: BTreeSet<String>,
    pub(crate) sessions: Sessions,
    pub(crate) jobs: Jobs,
    leases: HashMap<i64, Lease>,
    pub(crate) revision: i64,
    /// How many holds began, of all names.
    pub(crate) handoffs: u64,
    /// When counting began.
    begun: Instant,
    pub(super) now: Instant,
}

struct Lease {
    asked: Instant,
    answer: Option<(Duration, Duration)>,
}

impl Model {
    pub(crate) fn new(namespace: &str, now: Instant) -> Self {
        Self {
            namespace: namespace.to_owned(),
            scope: Scope::default(),
            names: BTreeMap::new(),
            others: BTreeMap::new(),
            unread: BTreeSet::new(),
            touched: BTreeSet::new(),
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
        self.others.clear();
        self.unread.clear();
        for name in self.names.values_mut() {
            name.take_queue();
        }
        for queue in snapshot.queues {
            if !queue.is_one() {
                self.put_aside(queue);
                continue;
            }
            let name = self.names.entry(queue.name.clone()).or_default();
            name.queue = queue;
        }
        self.touched.clear();
        for name in self.names.values_mut() {
            name.settle();
        }
    }

    /// Applies changes in their order. All changes of one revision are applied before the holders are found.
    pub(crate) fn apply(&mut self, events: &[Event]) {
        let revision = |event: &Event| event.kv().map(KeyValue::mod_revision);
        for events in events.chunk_by(|one, next| revision(one) == revision(next)) {
            for event in events {
                self.take(event);
            }
            self.settle();
        }
    }

    fn take(&mut self, event: &Event) {
        let Some(kv) = event.kv() else { return };
        self.revision = self.revision.max(kv.mod_revision());
        match (KeyPrefix::of(&self.namespace, kv.key()), event.event_type()) {
            (Some(KeyPrefix::Sessions(_)), EventType::Put) => {
                self.sessions.put(kv);
                self.jobs.put(kv);
            }
            (Some(KeyPrefix::Sessions(_)), EventType::Delete) => {
                self.sessions.remove(&String::from_utf8_lossy(kv.key()));
                self.jobs.remove(kv);
            }
            (Some(KeyPrefix::Name(name)), EventType::Put) if self.scope.has(name) => self.put(name, Place::of(kv)),
            (Some(KeyPrefix::Name(name)), EventType::Delete) => self.remove(name, kv),
            _ => {}
        }
    }

    fn put(&mut self, name: &str, mut place: Place) {
        if !place.stands && !self.scope.all && self.queue(name).is_empty() {
            place.forget_value(self.revision);
        }
        self.touch(name).put(place);
    }

    fn remove(&mut self, name: &str, kv: &KeyValue) {
        self.touch(name).remove(kv.key(), kv.mod_revision());
    }

    /// Returns a directory for a change. [`settle`](Self::settle) finds out whether it is a queue afterwards.
    fn touch(&mut self, name: &str) -> &mut Queue {
        self.touched.insert(name.to_owned());
        if let Some(known) = self.names.get_mut(name).filter(|known| !known.is_idle()) {
            return &mut known.queue;
        }
        let directory = self.others.entry(name.to_owned()).or_insert_with(|| Queue::new(name.to_owned(), Vec::new()));
        directory.is_declared = self.scope.all;
        directory
    }

    fn put_aside(&mut self, mut directory: Queue) {
        if !directory.is_empty() {
            directory.forget_values(self.revision);
            self.others.insert(directory.name.clone(), directory);
        }
    }

    /// Finds the holders of the names that have changed.
    fn settle(&mut self) {
        for name in mem::take(&mut self.touched) {
            self.classify(&name);
            if let Some(known) = self.names.get_mut(&name) {
                let new = known.settle();
                known.handoffs.extend(std::iter::repeat_n(self.now, new));
                known.total += new as u64;
                self.handoffs += new as u64;
            }
        }
    }

    /// Moves a directory that has become a queue to the names, and one that is none any more to the others.
    fn classify(&mut self, name: &str) {
        if let Some(directory) = self.others.remove(name) {
            if directory.is_one() {
                if directory.lacks_values() {
                    self.unread.insert(name.to_owned());
                }
                self.names.entry(name.to_owned()).or_default().queue = directory;
            } else if !directory.is_empty() {
                self.others.insert(name.to_owned(), directory);
            }
        } else if let Some(known) = self.names.get_mut(name).filter(|known| !known.queue.is_one()) {
            let directory = known.take_queue();
            self.unread.remove(name);
            self.put_aside(directory);
        }
    }

    /// Returns the queues whose values the caller has to read, and to pass to [`fill`](Self::fill).
    pub(super) fn take_unread(&mut self) -> BTreeSet<String> {
        mem::take(&mut self.unread)
    }

    /// Adds the values that a directory lacks. They were `read` at `revision` or later, unless that has failed.
    pub(super) fn fill(&mut self, name: String, read: Option<Queue>, revision: i64) {
        for place in read.into_iter().flat_map(Queue::into_places) {
            if self.touch(&name).lacks_value_of(&place, revision) {
                self.put(&name, place);
            }
        }
        self.settle();
        if self.names.get(&name).is_some_and(|known| known.queue.lacks_values()) {
            self.unread.insert(name);
        } else {
            self.unread.remove(&name);
        }
    }

    /// Sets the time, and forgets what is too old.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.now = now;
        self.names.retain(|_, name| {
            while name.handoffs.front().is_some_and(|at| now.duration_since(*at) > RATE_WINDOW) {
                name.handoffs.pop_front();
            }
            name.is_shown()
        });
        self.leases.retain(|_, lease| now.duration_since(lease.asked) < LEASE_RETENTION);
    }

    /// Returns the names that have entries, or had some a moment ago.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.names.values().filter(|name| name.is_shown())
    }

    /// Returns the queue of a name. It is empty if no queue has this name, also if there are other keys below it.
    pub(crate) fn queue(&self, name: &str) -> &[Box<Place>] {
        self.names.get(name).map_or(&[], |name| name.queue.places())
    }

    /// Returns the keys below a name that has no queue. They block whoever asks for that name.
    pub(crate) fn other_keys(&self, name: &str) -> Option<&Queue> {
        self.others.get(name)
    }

    /// Has the [other keys](Self::other_keys) of a name read again, if it is unknown whether they have a lease.
    pub(crate) fn want_leases(&mut self, name: &str) {
        if self.other_keys(name).is_some_and(|keys| keys.iter().any(|place| place.may_hide_lease)) {
            self.unread.insert(name.to_owned());
        }
    }

    /// Does the same for the numbers of each pool that somebody waits for.
    pub(crate) fn want_leases_of_numbers(&mut self) {
        let numbers = self.names.values().flat_map(|name| self.awaited_numbers(name));
        for number in numbers.map(|keys| keys.name.clone()).collect::<Vec<_>>() {
            self.want_leases(&number);
        }
    }

    /// Returns the keys below each number of the pool that `waiters` wait for, also if they are no queue.
    fn awaited_numbers(&self, waiters: &Name) -> Vec<&Queue> {
        let Some((pool, count)) = waiters.awaited_pool() else { return Vec::new() };
        let queues = self.names.range(names_of_numbers(pool)).map(|(_, name)| &name.queue);
        let others = self.others.range(names_of_numbers(pool)).map(|(_, keys)| keys);
        let is_number = |keys: &&Queue| numbered(&keys.name).is_some_and(|(of, number)| of == pool && number < count);
        queues.chain(others).filter(is_number).collect()
    }

    /// Returns the entries of a name: its queue, or who has the numbers of a pool and who waits for one.
    pub(crate) fn entries(&self, name: &str) -> Vec<&Place> {
        match self.pool(name) {
            Some(pool) => pool.places().collect(),
            None => self.queue(name).iter().map(|place| &**place).collect(),
        }
    }

    /// Warns of a key without a lease among the [entries](Self::entries) of a name.
    pub(crate) fn warning(&self, name: &str) -> Option<String> {
        if let Some(pool) = self.pool(name) {
            return pool.warning(pool.usage());
        }
        let queue = &self.names.get(name)?.queue;
        queue.warning(self.usage(name, Usage::of(queue.contenders())))
    }

    /// Returns the usage of a name, given that of its `own` keys. Whoever waits for a pool waits for each of its
    /// numbers, but has no key below them.
    pub(crate) fn usage(&self, name: &str, own: Usage) -> Usage {
        let Some((pool, number)) = numbered(name) else { return own };
        let awaited = self.names.get(pool).and_then(Name::awaited_pool);
        if awaited.is_some_and(|(_, count)| number < count) { Usage::InUse } else { own }
    }

    /// Returns the line of the pool `name`, if it is one.
    pub(crate) fn pool(&self, name: &str) -> Option<Listed<'_>> {
        let numbers = self.names.range(names_of_numbers(name)).map(|(_, number)| number);
        let mut pools = self.names.get(name).into_iter().chain(numbers).filter_map(|known| known.queue.pool());
        if !pools.any(|(pool, _)| pool == name) {
            return None;
        }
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
                _ => match &name.pool {
                    Some((pool, _)) if name.kind == "mutex" => pool.into(),
                    _ => name.queue.name.as_str().into(),
                },
            };
            lines.entry(line).or_default().push(name);
        }
        for job in self.jobs.names() {
            lines.entry(job.into()).or_default();
        }
        let listed = |(line, names): (Cow<'a, str>, Vec<&'a Name>)| {
            let job = self.job(&line);
            let numbers = names.iter().flat_map(|name| self.awaited_numbers(name)).collect();
            Listed::new(line, names, numbers, job)
        };
        lines.into_iter().map(listed).collect()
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

/// Returns a range with all names `POOL/N`. `:` follows the digits.
fn names_of_numbers(pool: &str) -> Range<String> {
    format!("{pool}/0")..format!("{pool}/:")
}

#[cfg(test)]
pub(crate) mod tests;
