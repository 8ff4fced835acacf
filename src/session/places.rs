//! What a session keeps under the mutex of its engine. The [driver](super::driver) works on it.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::direct::handover::Question;
use super::lease::Lease;
use super::place_view::PlaceView;
use crate::clock::Moment;
use crate::engine::Engine;
use crate::engine::messages::PlaceId;
use crate::error::Loss;
use crate::name::Key;

#[derive(Default)]
pub(super) struct Driver {
    pub(super) state: Mutex<DriverState>,
    pub(super) wake: Notify,
}

#[derive(Default)]
pub(super) struct DriverState {
    /// From the first place under a lease until the end of that lease.
    pub(super) places: Option<Places>,
    /// The task will sweep without being woken.
    pub(super) is_sweeping: bool,
    /// The keys that were left when the session was closed, and when they expire.
    pub(super) orphans: Option<(Vec<Key>, Moment)>,
}

/// The engine of a lease, and those who wait for what it says.
pub(super) struct Places {
    pub(super) lease: Arc<Lease>,
    pub(super) engine: Engine,
    pub(super) views: HashMap<PlaceId, Arc<PlaceView>>,
    pub(super) questions: HashMap<Key, Question>,
    /// Waiters whose callers have just given up, by their names. New calls can take them over until the task runs.
    pub(super) given_up: HashMap<Box<str>, VecDeque<Arc<PlaceView>>>,
}

impl Places {
    pub(super) fn orphans(&self) -> Option<(Vec<Key>, Moment)> {
        let keys: Vec<_> = self.views.values().map(|place| place.key.clone()).collect();
        (self.lease.loss() == Some(Loss::Closed) && !keys.is_empty())
            .then(|| (keys, self.lease.sent() + self.lease.ttl))
    }
}
