//! What all tasks of a storm share: who holds what, and what observers have seen.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, Weak};
use std::time::SystemTime;

use tenure::{Error, FencingToken, Guard, Loss, Number, Role};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The share of an exclusive hold.
pub(super) const ALL: u32 = 100;

const OUT_OF_RANGE: i32 = 11;
pub(super) const UNAVAILABLE: i32 = 14;

/// What can go wrong. Every weather has outages.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Weather {
    #[default]
    Outages,
    /// An operator deletes keys and revokes leases.
    Deletions,
    Rewinds,
}

type Hold = dyn Deref<Target = Guard> + Send + Sync;

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) weather: Weather,
    /// The faults have begun.
    pub(super) storm: CancellationToken,
    /// An operator has deleted or restored something.
    pub(super) meddled: CancellationToken,
    /// The last fault has ended.
    pub(super) calm: CancellationToken,
    pub(super) shutdown: CancellationToken,
    /// The keys that each observer has seen last.
    pub(super) seen: Mutex<HashMap<String, Vec<String>>>,
    /// The last role of each session.
    roles: Mutex<HashMap<String, Role>>,
    holds: Mutex<Vec<(Weak<Hold>, u32)>>,
    /// The largest token so far, for each name and share.
    tokens: Mutex<HashMap<(String, u32), FencingToken>>,
    /// Each hold, and the revision at which it began.
    grants: Mutex<Vec<(Share, i64)>>,
    /// The hold under which each key may be written.
    writers: Mutex<HashMap<String, Share>>,
    /// The name and the key of each hold under which the work of a service runs.
    pub(super) working: Mutex<Vec<(String, String)>>,
    /// When the last slot of the schedule was due, and when its work has ended.
    pub(super) last_slot: Mutex<Option<(SystemTime, Instant)>>,
}

/// What a hold has of its lock.
struct Share {
    name: String,
    token: FencingToken,
    size: u32,
}

impl Share {
    fn of(guard: &Guard, size: u32) -> Self {
        Self { name: guard.name().to_owned(), token: guard.token(), size }
    }
}

/// Work that is in the ledger until this is dropped.
pub(super) struct Working<'a> {
    ledger: &'a Ledger,
    key: &'a str,
}

impl Drop for Working<'_> {
    fn drop(&mut self) {
        self.ledger.working.lock().unwrap().retain(|(_, key)| key != self.key);
    }
}

impl Ledger {
    pub(super) fn new(weather: Weather) -> Self {
        Self { weather, ..Self::default() }
    }

    /// Records work under an exclusive hold, and checks that the work of the last holder has been dropped.
    pub(super) fn begin_work<'a>(&'a self, guard: &'a Guard) -> Working<'a> {
        let overlaps = self.working.lock().unwrap().iter().any(|(name, _)| name == guard.name());
        assert!(!overlaps || self.weather != Weather::Outages, "{} works beside another", guard.key());
        self.working.lock().unwrap().push((guard.name().to_owned(), guard.key().to_owned()));
        Working { ledger: self, key: guard.key() }
    }

    /// Records the end of a slot's work, and checks that no later slot has come before it.
    pub(super) fn end_slot(&self, due: SystemTime) {
        let last = self.last_slot.lock().unwrap().replace((due, Instant::now()));
        assert!(last.is_none_or(|(last, _)| last <= due) || self.weather != Weather::Outages, "a slot is out of order");
    }

    /// Records a hold of a share of its lock, and checks that it has room and its turn.
    pub(super) fn enter(&self, hold: Arc<Hold>, share: u32) {
        self.holds.lock().unwrap().push((Arc::downgrade(&hold), share));
        let taken: u32 =
            self.valid().iter().filter(|(other, _)| other.name() == hold.name()).map(|(_, share)| share).sum();
        // A holder cannot know at once what an operator has done.
        if !self.meddled.is_cancelled() && hold.is_valid() {
            assert!(taken <= ALL, "{} holds without room", hold.key());
            self.check_order(&hold, share);
        }
    }

    /// Checks that a number which `take` has just returned is held, and by nobody else. Then releases it.
    pub(super) fn check_number(&self, number: Number) {
        assert!(number.is_valid(), "{} is returned after its loss", number.key());
        self.enter(Arc::new(number), ALL);
    }

    /// Records a role, and checks that the session does not follow itself. A candidate's value is its identity.
    pub(super) fn note_role(&self, identity: &str, role: Role) {
        if let Role::Following(Some(leader)) = &role {
            assert_ne!(leader.value(), identity.as_bytes(), "a session follows its own key {}", leader.key());
        }
        self.roles.lock().unwrap().insert(identity.to_owned(), role);
    }

    /// Returns how many sessions have the role that fits this term.
    pub(super) fn roles_that_fit(&self, term: &Guard) -> usize {
        let fits = |role: &&Role| match role {
            Role::Leading(token) => *token == term.token(),
            Role::Following(Some(leader)) => leader.key() == term.key() && leader.token() == term.token(),
            Role::Following(None) | Role::Unknown => false,
        };
        self.roles.lock().unwrap().values().filter(fits).count()
    }

    /// Checks that no hold with a later token came first, unless there is room for both.
    fn check_order(&self, guard: &Guard, share: u32) {
        let mut tokens = self.tokens.lock().unwrap();
        for ((name, other), token) in tokens.iter() {
            let excludes = name == guard.name() && share + other > ALL;
            assert!(!excludes || *token < guard.token(), "{name}: token {} holds after {token}", guard.token());
        }
        let largest = tokens.entry((guard.name().to_owned(), share)).or_insert(guard.token());
        *largest = guard.token().max(*largest);
    }

    pub(super) fn note_grant(&self, guard: &Guard, share: u32, revision: i64) {
        if !self.meddled.is_cancelled() && guard.is_valid() {
            self.grants.lock().unwrap().push((Share::of(guard, share), revision));
        }
    }

    pub(super) fn note_write(&self, key: &str, guard: &Guard, share: u32) {
        self.writers.lock().unwrap().insert(key.to_owned(), Share::of(guard, share));
    }

    /// Checks that a fenced write has come before each later hold that excludes its own. A rewind mixes up revisions.
    pub(super) fn check_write(&self, key: &str, revision: i64) {
        let writers = self.writers.lock().unwrap();
        let Some(writer) = writers.get(key).filter(|_| self.weather != Weather::Rewinds) else { return };
        for (later, begun) in self.grants.lock().unwrap().iter() {
            let excludes = later.name == writer.name && later.token > writer.token && later.size + writer.size > ALL;
            assert!(!excludes || revision <= *begun, "token {} writes while {} holds", writer.token, later.token);
        }
    }

    pub(super) fn valid(&self) -> Vec<(Arc<Hold>, u32)> {
        let mut holds = self.holds.lock().unwrap();
        holds.retain(|(hold, _)| hold.upgrade().is_some_and(|hold| hold.is_valid()));
        holds.iter().map(|(hold, share)| (hold.upgrade().unwrap(), *share)).collect()
    }

    /// Fails if the weather cannot explain the error.
    #[track_caller]
    pub(super) fn excuse<T>(&self, result: tenure::Result<T>) -> Option<T> {
        let is_just = match &result {
            Ok(_) | Err(Error::Unknown | Error::Etcd { code: UNAVAILABLE, .. } | Error::Lost(Loss::Expired)) => true,
            // A registration can come back on a former lease, until that expires.
            Err(Error::Lost(Loss::Rewound) | Error::KeyTaken { .. }) => self.weather == Weather::Rewinds,
            // A list was to be read at a revision of the former history, and the time of a try ran out before the next
            // one.
            Err(error @ Error::Etcd { code: OUT_OF_RANGE, .. }) => {
                self.weather == Weather::Rewinds && error.is_transient()
            }
            Err(Error::Lost(Loss::Deleted | Loss::Revoked)) => self.weather != Weather::Outages,
            Err(_) => false,
        };
        assert!(is_just, "{:?} cannot cause {:?}", self.weather, result.err());
        result.ok()
    }
}
