//! Groups keys into queues, and finds the holders. No I/O.

use std::collections::BTreeMap;
use std::ptr;

use serde::Deserialize;
use tenure::etcd_client::KeyValue;
use tenure::{Kind, Waiter};

/// The part of a path below which keys belong to no queue.
const SESSION: &str = "~session";

/// The kind of the lock of a partition.
pub(crate) const PARTITION: &str = "partition";

/// More numbered keys without a lease than this, below one name, are taken for other data.
const BY_HAND: usize = 3;

/// One entry of a queue.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) waiter: Waiter,
    /// The value in the key of a candidate, of a member of a group or of another client.
    pub(crate) value: Option<String>,
    pub(crate) holds: bool,
    /// For the lock of a partition: the number of the member that asked for it.
    pub(crate) member: Option<u64>,
    /// Its key ends with its own lease, as those of this crate and of Go's `concurrency` do.
    stands: bool,
}

impl Place {
    pub(crate) fn new(waiter: Waiter) -> Self {
        let value = String::from_utf8_lossy(waiter.value());
        // A key without a lease may be other data, such as a password.
        let says = waiter.lease() != 0 && (!states(&waiter) || waiter.kind() == Some(Kind::Member));
        Self {
            value: (says && !value.is_empty()).then(|| value.into_owned()),
            stands: waiter.lease() != 0 && lease_of(waiter.key()) == format!("{:x}", waiter.lease()),
            holds: false,
            member: member_of(&waiter),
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

    /// For a key without a lease: the command that removes it, safe to paste into a shell.
    pub(crate) fn removal(&self) -> Option<String> {
        let key = Some(self.waiter.key()).filter(|_| self.waiter.lease() == 0)?;
        let is_plain =
            !key.starts_with('-') && key.chars().all(|letter| letter.is_alphanumeric() || "/-_.".contains(letter));
        Some(if is_plain {
            format!("etcdctl del {key}")
        } else {
            format!("etcdctl del -- '{}'", key.replace('\'', r"'\''"))
        })
    }

    /// For a key without a lease: what that means, and what to do.
    pub(crate) fn warning(&self) -> Option<String> {
        let key = self.waiter.key();
        let removal = self.removal()?;
        Some(format!(
            "the key {key} has no lease: it does not expire, and blocks this name; if nobody needs it: {removal}"
        ))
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

    /// Its kind, with the number of a partition, or how many of how many permits of a semaphore.
    pub(crate) fn wish(&self) -> String {
        if self.member.is_some() {
            let partition = self.waiter.key().rsplit('/').nth(1).unwrap_or_default();
            return format!("{PARTITION} {partition}");
        }
        let permits = self.waiter.permits().zip(self.waiter.capacity());
        let permits = permits.map(|(permits, of)| format!(" {permits}/{of}")).unwrap_or_default();
        format!("{}{permits}", self.kind())
    }
}

/// Returns the member of a group that asked for the lock of a partition.
fn member_of(waiter: &Waiter) -> Option<u64> {
    #[derive(Deserialize)]
    struct Stated {
        member: Option<u64>,
    }
    let is_lock = waiter.kind() == Some(Kind::Mutex);
    is_lock.then(|| serde_json::from_slice::<Stated>(waiter.value()).ok()?.member).flatten()
}

/// Returns whether the value of the key contains an identity. A candidate's does not.
fn states(waiter: &Waiter) -> bool {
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

    /// Returns whether this is a queue, and not a directory of other keys. While nobody waits, only the names of the keys
    /// tell the two apart.
    pub(crate) fn is_one(&self) -> bool {
        let is_by_hand = || self.places.len() <= BY_HAND && self.places.iter().all(Place::is_by_hand);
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

    /// Finds the holders. Returns how many of them are new, without the keys of unknown owners.
    pub(crate) fn settle(&mut self) -> usize {
        if !self.is_one() {
            self.holding = 0;
            return 0;
        }
        let mut holders = Waiter::holders(self.places.iter().map(|place| &place.waiter)).into_iter().peekable();
        let is_next = |place: &Place| holders.next_if(|holder| ptr::eq(*holder, &place.waiter)).is_some();
        let holds: Vec<bool> = self.places.iter().map(is_next).collect();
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

/// Who owns which lease, from the sessions' own keys. Empty if this user may not read them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sessions(BTreeMap<i64, String>);

impl Sessions {
    /// Where their keys lie.
    pub(crate) fn prefix(namespace: &str) -> String {
        format!("{namespace}{SESSION}/")
    }

    pub(crate) fn new(kvs: &[KeyValue]) -> Self {
        let mut sessions = Self::default();
        for kv in kvs {
            sessions.put(kv);
        }
        sessions
    }

    /// Adds one of these keys. Messages are ignored: they do not tell who owns a lease.
    pub(crate) fn put(&mut self, kv: &KeyValue) {
        let waiter = Waiter::from(kv);
        if let Some(lease) = session_of(waiter.key()) {
            self.0.insert(lease, waiter.identity().to_owned());
        }
    }

    pub(crate) fn remove(&mut self, key: &str) {
        if let Some(lease) = session_of(key) {
            self.0.remove(&lease);
        }
    }

    /// Returns what people read as its identity.
    pub(crate) fn label<'a>(&'a self, place: &'a Place) -> &'a str {
        if place.waiter.lease() == 0 { "(key without a lease)" } else { self.identity(place) }
    }

    /// Returns its identity: from its own key, from its session's key, or the last part of its key.
    pub(crate) fn identity<'a>(&'a self, place: &'a Place) -> &'a str {
        let owner = self.0.get(&place.waiter.lease()).filter(|_| !states(&place.waiter));
        owner.map_or(place.waiter.identity(), String::as_str)
    }
}

/// Returns the lease whose owner this key names.
fn session_of(key: &str) -> Option<i64> {
    let (room, lease) = key.rsplit_once('/')?;
    let is_theirs = room.rsplit('/').next() == Some(SESSION);
    is_theirs.then(|| i64::from_str_radix(lease, 16).ok()).flatten()
}

/// All queues at a revision, or later.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) revision: i64,
    /// In the order of their names. Some are empty.
    pub(crate) queues: Vec<Queue>,
    pub(crate) sessions: Sessions,
}

/// Where a key lies.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Room<'a> {
    /// Below this name.
    Name(&'a str),
    Sessions,
}

impl<'a> Room<'a> {
    /// Returns `None` if the key is outside the namespace, or not below a valid name.
    pub(crate) fn of(namespace: &str, key: &'a [u8]) -> Option<Self> {
        let (name, _) = str::from_utf8(key).ok()?.strip_prefix(namespace)?.rsplit_once('/')?;
        // The sessions of this namespace, and of namespaces below it.
        if name.split('/').any(|part| part == SESSION) {
            return Some(Self::Sessions);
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
