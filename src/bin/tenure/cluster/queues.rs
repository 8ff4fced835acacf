//! Groups keys into queues, and finds the holders. No I/O.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::ptr;
use std::sync::Arc;

use serde::Deserialize;
use tenure::etcd_client::KeyValue;
use tenure::etcd_client::proto::PbKeyValue;
use tenure::{Kind, Waiter};

use super::pools::PoolPart;
use super::shell::removal;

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
    /// The value in the key of a candidate, of a member of a group or of another client of locks.
    pub(crate) value: Option<String>,
    pub(crate) holds: bool,
    /// For the lock of a partition: the number of the member that asked for it.
    pub(crate) member: Option<u64>,
    /// For a number of a pool, and for somebody who waits for one.
    pub(crate) pool: Option<PoolPart>,
    /// Its key, which need not be text.
    key: Arc<[u8]>,
    /// Its key ends with its own lease, as those of this crate and of Go's `concurrency` do.
    pub(super) stands: bool,
    /// If its value was not read, or was forgotten: at which revision.
    unread_at: Option<i64>,
    /// It may have a lease that is not known: etcd 3.7 leaves that out of a list without values.
    pub(crate) may_hide_lease: bool,
}

/// Whether somebody holds a name or waits for it. If not, the keys below it may be other data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    InUse,
    Unused,
}

impl Usage {
    /// Says what a foreign key does to such a name.
    pub(crate) fn effect_of_key(self) -> &'static str {
        match self {
            Self::InUse => "blocks this name",
            Self::Unused => "would block a lock or an election of this name",
        }
    }

    pub(crate) fn of<'a>(mut contenders: impl Iterator<Item = &'a Place>) -> Self {
        if contenders.any(|place| place.waiter.lease() != 0) { Self::InUse } else { Self::Unused }
    }
}

impl Place {
    pub(crate) fn new(waiter: Waiter) -> Self {
        Self::at(waiter.key().as_bytes().into(), waiter)
    }

    pub(super) fn of(kv: &KeyValue) -> Self {
        Self::at(kv.key().into(), kv.into())
    }

    /// Makes an entry from a key that was read without its value.
    pub(super) fn of_key(kv: &KeyValue, revision: i64) -> Self {
        let place = Self::of(kv);
        Self { unread_at: Some(revision), may_hide_lease: place.waiter.lease() == 0, ..place }
    }

    fn at(key: Arc<[u8]>, waiter: Waiter) -> Self {
        let stands = ends_in_lease(waiter.key(), waiter.lease());
        // Any other key may be other data, such as a password.
        let is_data = !stands && !states(&waiter) && !waiter.value().is_empty();
        let waiter = if is_data { without_value(&waiter) } else { waiter };
        let value = String::from_utf8_lossy(waiter.value());
        let says = stands && (!states(&waiter) || waiter.kind() == Some(Kind::Member));
        let Purpose { member, pool } = Purpose::of(&waiter);
        Self {
            value: (says && !value.is_empty()).then(|| value.into_owned()),
            stands,
            holds: false,
            member,
            pool,
            key,
            unread_at: None,
            may_hide_lease: false,
            waiter,
        }
    }

    pub(super) fn forget_value(&mut self, revision: i64) {
        if self.value.is_some() || states(&self.waiter) {
            *self = Self { unread_at: Some(revision), ..Self::at(self.key.clone(), without_value(&self.waiter)) };
        }
    }

    /// Keys of one transaction have the same token.
    fn order(&self) -> (i64, &[u8]) {
        (self.waiter.token().into(), &self.key)
    }

    /// Whether it has no lease, and a number as the last part of its key, as entries do: `0`, or a former lease.
    fn is_by_hand(&self) -> bool {
        let key = self.waiter.key();
        let is_number = key.rsplit('/').next().is_some_and(|tail| tail.parse::<u64>().is_ok());
        let is_lease = i64::from_str_radix(lease_of(key), 16).is_ok_and(|lease| lease > u32::MAX.into());
        self.waiter.lease() == 0 && (is_number || is_lease)
    }

    fn is_member(&self) -> bool {
        self.waiter.kind() == Some(Kind::Member)
    }

    /// Whether neither its key nor its value is that of a lock, of a candidate or of a member.
    fn is_other_key(&self) -> bool {
        !self.stands && self.waiter.kind().is_none()
    }

    pub(crate) fn number(&self) -> Option<u32> {
        self.pool?.number
    }

    fn waits_for_number(&self) -> bool {
        self.pool.is_some_and(|part| part.number.is_none())
    }

    /// For a key without a lease: the command that removes it, if there is one.
    pub(crate) fn removal(&self) -> Option<String> {
        (self.waiter.lease() == 0).then(|| removal(&self.key))?
    }

    /// For a key without a lease: what that means, and what to do.
    pub(crate) fn warning(&self, usage: Usage) -> Option<String> {
        let key = (self.waiter.lease() == 0).then(|| self.waiter.key())?;
        let advice = self.removal().map(|removal| format!("; if nobody needs it: {removal}")).unwrap_or_default();
        Some(format!("the key {key} has no lease: it does not expire, and {}{advice}", usage.effect_of_key()))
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
        let permits = permits.map_or_default(|(permits, of)| format!(" {permits}/{of}"));
        format!("{}{permits}", self.kind())
    }
}

fn without_value(waiter: &Waiter) -> Waiter {
    // With neither a value nor a lease, the crate would take the lease from the name of the key.
    let value = if waiter.lease() == 0 { vec![0] } else { Vec::new() };
    let key = waiter.key().into();
    let create_revision = waiter.token().into();
    Waiter::from(&KeyValue(PbKeyValue { key, value, create_revision, lease: waiter.lease(), ..PbKeyValue::default() }))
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

/// In boxes, because removing one key of a large directory moves all that are behind it.
pub(super) type Entries = Vec<Box<Place>>;

/// A name and its queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queue {
    pub(crate) name: String,
    places: Entries,
    /// The token of each key. It is built at the first change.
    tokens: HashMap<Arc<[u8]>, i64>,
    holding: usize,
    /// How many of the keys end with their own lease.
    standing: usize,
    /// The user says that this is a queue, whatever its keys are.
    pub(crate) is_declared: bool,
}

impl Queue {
    pub(crate) fn new(name: String, places: Vec<Place>) -> Self {
        Self::of_boxes(name, places.into_iter().map(Box::new).collect())
    }

    pub(super) fn of_boxes(name: String, mut places: Entries) -> Self {
        places.sort_unstable_by(|one, other| one.order().cmp(&other.order()));
        let standing = places.iter().filter(|place| place.stands).count();
        let mut queue = Self { name, places, standing, ..Self::default() };
        queue.settle();
        queue
    }

    /// Takes it for a queue, whatever its keys are.
    pub(crate) fn declared(mut self) -> Self {
        self.is_declared = true;
        self.settle();
        self
    }

    /// Warns of the first key without a lease that is in the way.
    pub(crate) fn warning(&self, usage: Usage) -> Option<String> {
        self.contenders().find_map(|place| place.warning(usage))
    }

    /// Returns the keys that hold or wait. A member waits for nobody, so other keys play no part in a group, until
    /// somebody asks for a lock or an election of that name.
    pub(crate) fn contenders(&self) -> impl Iterator<Item = &Place> {
        let is_group = self.is_group();
        self.iter().filter(move |place| !is_group || place.is_member())
    }

    fn is_group(&self) -> bool {
        self.iter().all(|place| place.is_member() || place.is_other_key()) && self.iter().any(Place::is_member)
    }

    pub(crate) fn places(&self) -> &[Box<Place>] {
        &self.places
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Place> {
        self.places.iter().map(|place| &**place)
    }

    pub(crate) fn into_places(self) -> impl Iterator<Item = Place> {
        self.places.into_iter().map(|place| *place)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(crate) fn holders(&self) -> impl Iterator<Item = &Place> {
        self.iter().filter(|place| place.holds).take(self.holding)
    }

    pub(crate) fn holding(&self) -> usize {
        self.holding
    }

    pub(crate) fn waiting(&self) -> usize {
        if self.is_one() { self.contenders().count() - self.holding } else { 0 }
    }

    /// The kind of its first entry. Only readers and writers can be mixed.
    pub(crate) fn kind(&self) -> &'static str {
        self.contenders().next().map_or("-", Place::kind)
    }

    /// Returns whether this is a queue, and not a directory of other keys. While nobody waits, only the names of the
    /// keys tell the two apart.
    pub(crate) fn is_one(&self) -> bool {
        let is_by_hand = || self.places.len() <= MAX_HANDWRITTEN_KEYS && self.iter().all(Place::is_by_hand);
        !self.places.is_empty() && (self.standing > 0 || self.is_declared || is_by_hand())
    }

    /// Adds a key that was written. It replaces an entry that is out of date.
    pub(crate) fn put(&mut self, mut place: Place) {
        let token = place.waiter.token();
        let known = self.position(&place.key);
        match known.map(|at| (at, self.places[at].waiter.token().cmp(&token))) {
            None => {}
            // The list was read after this write, and has a newer key.
            Some((_, Ordering::Greater)) => return,
            Some((at, Ordering::Less)) => self.remove_at(at),
            Some((at, Ordering::Equal)) => {
                place.holds = self.places[at].holds;
                self.standing += usize::from(place.stands);
                self.standing -= usize::from(self.places[at].stands);
                *self.places[at] = place;
                return;
            }
        }
        self.standing += usize::from(place.stands);
        self.tokens.insert(place.key.clone(), token.into());
        let at = self.places.partition_point(|known| known.order() < place.order());
        self.places.insert(at, Box::new(place));
    }

    /// Removes a key that was deleted at this revision.
    pub(crate) fn remove(&mut self, key: &[u8], revision: i64) {
        if let Some(at) = self.position(key).filter(|at| i64::from(self.places[*at].waiter.token()) < revision) {
            self.remove_at(at);
        }
    }

    fn position(&mut self, key: &[u8]) -> Option<usize> {
        if self.tokens.is_empty() {
            self.tokens = self.iter().map(|place| (place.key.clone(), place.waiter.token().into())).collect();
        }
        self.find((*self.tokens.get(key)?, key))
    }

    fn find(&self, order: (i64, &[u8])) -> Option<usize> {
        self.places.binary_search_by(|known| known.order().cmp(&order)).ok()
    }

    fn remove_at(&mut self, at: usize) {
        let place = self.places.remove(at);
        self.tokens.remove(&place.key);
        self.standing -= usize::from(place.stands);
    }

    pub(crate) fn forget_values(&mut self, revision: i64) {
        for place in &mut self.places {
            place.forget_value(revision);
        }
    }

    pub(crate) fn lacks_values(&self) -> bool {
        self.iter().any(|place| place.unread_at.is_some())
    }

    /// Returns whether the key of `place` is here, and has been without its value since `revision` or longer.
    pub(crate) fn lacks_value_of(&self, place: &Place, revision: i64) -> bool {
        let unread_at = self.find(place.order()).and_then(|at| self.places[at].unread_at);
        unread_at.is_some_and(|unread_at| unread_at <= revision)
    }

    /// Returns the name and the count of its pool, as its newest key of a pool states them.
    pub(super) fn pool(&self) -> Option<(&str, u32)> {
        let mut parts = self.places.iter().rev().filter(|place| place.stands).filter_map(|place| place.pool);
        parts.find_map(|part| Some((part.pool(&self.name)?, part.count)))
    }

    /// Finds the holders. Returns how many of them are new, without the keys of unknown owners.
    pub(crate) fn settle(&mut self) -> usize {
        if !self.is_one() {
            self.holding = 0;
            return 0;
        }
        let mut holders = Waiter::holders(self.contenders().map(|place| &place.waiter)).into_iter().peekable();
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
        let name = directory.strip_circumfix(namespace, '/')?;
        let below: usize = name.split('/').take_while(|part| *part != SESSION).map(|part| part.len() + 1).sum();
        if below < name.len() {
            return Some(Self::Sessions(&directory[..namespace.len() + below]));
        }
        let is_name = !name.is_empty() && !name.starts_with('~') && !name.contains('\0');
        is_name.then_some(Self::Name(name))
    }
}

/// Returns whether a key ends with its own lease. The command shows the values of such keys only.
pub(crate) fn ends_in_lease(key: &str, lease: i64) -> bool {
    lease != 0 && lease_of(key) == format!("{lease:x}")
}

/// The lease in a key of a queue, in hex.
pub(crate) fn lease_of(key: &str) -> &str {
    let tail = key.rsplit('/').next().unwrap_or_default();
    let tail = tail.trim_prefix("r-");
    tail.split('-').next().unwrap_or_default()
}
