//! Groups keys into queues, and finds the holders. No I/O.

use std::ptr;

use serde::Deserialize;
use tenure::{Kind, Waiter};

use super::pools::PoolPart;
use super::removal::removal;

/// The part of a path below which keys belong to no queue.
pub(super) const SESSION: &str = "~session";

/// The kind of the lock of a partition.
pub(crate) const PARTITION: &str = "partition";

/// More numbered keys without a lease than this, below one name, are taken for other data.
const MAX_HANDWRITTEN_KEYS: usize = 3;

/// One entry of a queue.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) waiter: Waiter,
    /// The value in the key of a candidate, of a member of a group or of another client.
    pub(crate) value: Option<String>,
    pub(crate) holds: bool,
    /// For the lock of a partition: the number of the member that asked for it.
    pub(crate) member: Option<u64>,
    /// For a number of a pool, and for somebody who waits for one.
    pub(crate) pool: Option<PoolPart>,
    /// Its key ends with its own lease, as those of this crate and of Go's `concurrency` do.
    stands: bool,
}

impl Place {
    pub(crate) fn new(waiter: Waiter) -> Self {
        let value = String::from_utf8_lossy(waiter.value());
        // A key without a lease may be other data, such as a password.
        let says = waiter.lease() != 0 && (!states(&waiter) || waiter.kind() == Some(Kind::Member));
        let Purpose { member, pool } = Purpose::of(&waiter);
        Self {
            value: (says && !value.is_empty()).then(|| value.into_owned()),
            stands: waiter.lease() != 0 && lease_of(waiter.key()) == format!("{:x}", waiter.lease()),
            holds: false,
            member,
            pool,
            waiter,
        }
    }

    /// Whether it has no lease, and a number as the last part of its key, as entries do: `0`, or a former lease.
    fn is_by_hand(&self) -> bool {
        let key = self.waiter.key();
        let is_number = key.rsplit('/').next().is_some_and(|tail| tail.parse::<u64>().is_ok());
        let is_lease = i64::from_str_radix(lease_of(key), 16).is_ok_and(|lease| lease > u32::MAX.into());
        self.waiter.lease() == 0 && (is_number || is_lease)
    }

    pub(crate) fn number(&self) -> Option<u32> {
        self.pool?.number
    }

    fn waits_for_number(&self) -> bool {
        self.pool.is_some_and(|part| part.number.is_none())
    }

    /// For a key without a lease: the command that removes it, if there is one.
    pub(crate) fn removal(&self) -> Option<String> {
        (self.waiter.lease() == 0).then(|| removal(self.waiter.key().as_bytes()))?
    }

    /// For a key without a lease: what that means, and what to do.
    pub(crate) fn warning(&self) -> Option<String> {
        let key = Some(self.waiter.key()).filter(|_| self.waiter.lease() == 0)?;
        let advice = self.removal().map(|removal| format!("; if nobody needs it: {removal}")).unwrap_or_default();
        Some(format!("the key {key} has no lease: it does not expire, and blocks this name{advice}"))
    }

    pub(crate) fn kind(&self) -> &'static str {
        match self.waiter.kind() {
            _ if self.member.is_some() => PARTITION,
            Some(Kind::Mutex) => "mutex",
            Some(Kind::Election) => "election",
            Some(Kind::Read) => "read",
            Some(Kind::Write) => "write",
            Some(Kind::Semaphore) => "semaphore",
            Some(Kind::Member) => "member",
            // etcdctl and Go put the proposal into a candidate's key, and nothing into a lock's.
            _ if self.value.is_some() => "election",
            _ => "mutex",
        }
    }

    /// Its kind, with the number of a partition or of a pool, or how many of how many permits of a semaphore.
    pub(crate) fn request(&self) -> String {
        if self.member.is_some() {
            let partition = self.waiter.key().rsplit('/').nth(1).unwrap_or_default();
            return format!("{PARTITION} {partition}");
        }
        if let Some(PoolPart { number, .. }) = self.pool {
            return number.map_or_else(|| "any number".to_owned(), |number| format!("number {number}"));
        }
        let permits = self.waiter.permits().zip(self.waiter.capacity());
        let permits = permits.map(|(permits, of)| format!(" {permits}/{of}")).unwrap_or_default();
        format!("{}{permits}", self.kind())
    }
}

/// What the key of a mutex says that it is for.
#[derive(Default, Deserialize)]
struct Purpose {
    member: Option<u64>,
    pool: Option<PoolPart>,
}

impl Purpose {
    fn of(waiter: &Waiter) -> Self {
        match waiter.kind() {
            Some(Kind::Mutex) => serde_json::from_slice(waiter.value()).unwrap_or_default(),
            _ => Self::default(),
        }
    }
}

/// Returns whether the value of the key contains an identity. A candidate's does not.
pub(super) fn states(waiter: &Waiter) -> bool {
    !matches!(waiter.kind(), None | Some(Kind::Election))
}

/// A name and its queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queue {
    pub(crate) name: String,
    places: Vec<Place>,
    holding: usize,
    /// Counted, so that large directories of other keys cost nothing.
    standing: usize,
    /// The user says that this is a queue, whatever its keys are.
    pub(crate) is_declared: bool,
}

impl Queue {
    pub(crate) fn new(name: String, mut places: Vec<Place>) -> Self {
        places.sort_unstable_by_key(|place| place.waiter.token());
        let standing = places.iter().filter(|place| place.stands).count();
        let mut queue = Self { name, places, holding: 0, standing, is_declared: false };
        queue.settle();
        queue
    }

    /// Takes it for a queue, whatever its keys are.
    pub(crate) fn declared(mut self) -> Self {
        self.is_declared = true;
        self.settle();
        self
    }

    /// Warns of the first key without a lease.
    pub(crate) fn warning(&self) -> Option<String> {
        self.places.iter().find_map(Place::warning)
    }

    pub(crate) fn places(&self) -> &[Place] {
        &self.places
    }

    pub(crate) fn holders(&self) -> impl Iterator<Item = &Place> {
        self.places.iter().filter(|place| place.holds).take(self.holding)
    }

    pub(crate) fn holding(&self) -> usize {
        self.holding
    }

    pub(crate) fn waiting(&self) -> usize {
        if self.is_one() { self.places.len() - self.holding } else { 0 }
    }

    /// The kind of its first entry. Only readers and writers can be mixed.
    pub(crate) fn kind(&self) -> &'static str {
        self.places.first().map_or("-", Place::kind)
    }

    /// Returns whether this is a queue, and not a directory of other keys. While nobody waits, only the names of the
    /// keys tell the two apart.
    pub(crate) fn is_one(&self) -> bool {
        let is_by_hand = || self.places.len() <= MAX_HANDWRITTEN_KEYS && self.places.iter().all(Place::is_by_hand);
        !self.places.is_empty() && (self.standing > 0 || self.is_declared || is_by_hand())
    }

    /// Adds a key that was written. It stays at the back until [`settle`](Self::settle).
    pub(crate) fn put(&mut self, mut place: Place) {
        let token = place.waiter.token();
        if let Some(at) = self.places.iter().position(|known| known.waiter.key() == place.waiter.key()) {
            if self.places[at].waiter.token() > token {
                // The list was read after this write, and has a newer key.
                return;
            }
            let known = self.take(at);
            place.holds = known.holds && known.waiter.token() == token;
        }
        self.standing += usize::from(place.stands);
        let at = self.places.partition_point(|known| known.waiter.token() <= token);
        self.places.insert(at, place);
    }

    /// Removes a key that was deleted at this revision.
    pub(crate) fn remove(&mut self, key: &str, revision: i64) {
        let gone = |place: &Place| place.waiter.key() == key && i64::from(place.waiter.token()) < revision;
        if let Some(at) = self.places.iter().position(gone) {
            self.take(at);
        }
    }

    fn take(&mut self, at: usize) -> Place {
        let place = self.places.remove(at);
        self.standing -= usize::from(place.stands);
        place
    }

    /// Takes the entries that do not say what they are for as this part of a pool.
    pub(crate) fn join(&mut self, part: PoolPart) {
        let may_be = |place: &&mut Place| place.waiter.kind() == Some(Kind::Mutex) && place.member.is_none();
        for place in self.places.iter_mut().filter(may_be) {
            place.pool.get_or_insert(part);
        }
    }

    /// Finds the holders. Returns how many of them are new, without the keys of unknown owners.
    pub(crate) fn settle(&mut self) -> usize {
        if !self.is_one() {
            self.holding = 0;
            return 0;
        }
        let mut holders = Waiter::holders(self.places.iter().map(|place| &place.waiter)).into_iter().peekable();
        let mut is_next = |place: &Place| holders.next_if(|holder| ptr::eq(*holder, &place.waiter)).is_some();
        let holds: Vec<bool> = self.places.iter().map(|place| is_next(place) && !place.waits_for_number()).collect();
        self.holding = holds.iter().filter(|holds| **holds).count();
        let mut new = 0;
        for (place, holds) in self.places.iter_mut().zip(holds) {
            if holds && !place.holds && place.stands {
                new += 1;
            }
            place.holds = holds;
        }
        new
    }
}

/// Where a key lies.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeyPrefix<'a> {
    /// Below this name.
    Name(&'a str),
    /// Among the keys of the sessions of this namespace. It may lie below the one that was asked for.
    Sessions(&'a str),
}

impl<'a> KeyPrefix<'a> {
    /// Returns `None` if the key is outside the namespace, or not below a valid name.
    pub(crate) fn of(namespace: &str, key: &'a [u8]) -> Option<Self> {
        // The last part need not be text.
        let directory = str::from_utf8(&key[..=key.iter().rposition(|byte| *byte == b'/')?]).ok()?;
        let name = directory.strip_prefix(namespace)?.strip_suffix('/')?;
        let below: usize = name.split('/').take_while(|part| *part != SESSION).map(|part| part.len() + 1).sum();
        if below < name.len() {
            return Some(Self::Sessions(&directory[..namespace.len() + below]));
        }
        let is_name = !name.is_empty() && !name.starts_with('~') && !name.contains('\0');
        is_name.then_some(Self::Name(name))
    }
}

/// The lease in a key of a queue, in hex.
pub(crate) fn lease_of(key: &str) -> &str {
    let tail = key.rsplit('/').next().unwrap_or_default();
    let tail = tail.strip_prefix("r-").unwrap_or(tail);
    tail.split('-').next().unwrap_or_default()
}
