//! What all tasks of a storm share: who holds what, and what observers have seen.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, Weak};

use tenure::{Error, Guard, Loss};
use tokio_util::sync::CancellationToken;

/// The share of an exclusive hold.
pub(super) const ALL: u32 = 100;

pub(super) const UNAVAILABLE: i32 = 14;

/// What can go wrong. Every weather has outages.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Weather {
    Outages,
    /// An operator deletes keys and revokes leases.
    Deletions,
    Rewinds,
}

type Hold = dyn Deref<Target = Guard> + Send + Sync;

pub(super) struct Ledger {
    pub(super) weather: Weather,
    /// The last fault has ended.
    pub(super) calm: CancellationToken,
    pub(super) shutdown: CancellationToken,
    /// The keys that the observer of each session has seen last.
    pub(super) seen: Mutex<HashMap<String, Vec<String>>>,
    holds: Mutex<Vec<(Weak<Hold>, u32)>>,
}

impl Ledger {
    pub(super) fn new(weather: Weather) -> Self {
        let (calm, shutdown, seen, holds) = Default::default();
        Self { weather, calm, shutdown, seen, holds }
    }

    /// Records a hold of a share of its lock, and checks that there is room for it.
    pub(super) fn enter(&self, hold: Arc<Hold>, share: u32) {
        self.holds.lock().unwrap().push((Arc::downgrade(&hold), share));
        let taken: u32 =
            self.valid().iter().filter(|(other, _)| other.name() == hold.name()).map(|(_, share)| share).sum();
        // A holder cannot know at once what an operator has done.
        assert!(taken <= ALL || self.weather != Weather::Outages, "{} holds without room", hold.key());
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
            Err(Error::Lost(Loss::Deleted | Loss::Revoked)) => self.weather != Weather::Outages,
            Err(_) => false,
        };
        assert!(is_just, "{:?} cannot cause {:?}", self.weather, result.err());
        result.ok()
    }
}
