//! What a session keeps under the mutex of its engine. The [driver](super) works on it.

use std::collections::{HashMap, VecDeque};
use std::mem::take;
use std::sync::atomic::{AtomicIsize, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use tokio::sync::Notify;
use tokio::task;
use tokio::time::Instant;

use super::view::PlaceView;
use crate::clock::Moment;
use crate::engine::Engine;
use crate::engine::messages::{HandOff, Limits, PlaceId, Request};
use crate::engine::retry_tokens::RetryKind;
use crate::error::Loss;
use crate::name::{Key, Name};
use crate::session::direct::handover::Question;
use crate::session::lease::Lease;

/// The mutex of the engine, the way to wake the task that ticks, and the requests that are about to be sent.
#[derive(Default)]
pub(crate) struct DriverShared {
    pub(crate) state: Mutex<DriverState>,
    pub(crate) wake: Notify,
    pub(crate) outbox: Outbox,
}

/// What the [outbox](super::outbox) keeps.
pub(crate) struct Outbox {
    /// While there are some, a task is about to send them.
    pub(super) collected: Mutex<Vec<Arc<Request>>>,
    /// How many calls are on their way.
    pub(super) calls: AtomicUsize,
    /// How many steps the spare thread has run that the worker has not even come to.
    pub(super) missed_steps: AtomicIsize,
    /// The most operations in a batch. It is halved whenever etcd allows fewer.
    pub(super) limit: AtomicUsize,
}

impl Default for Outbox {
    fn default() -> Self {
        Self { collected: Mutex::default(), calls: 0.into(), missed_steps: 0.into(), limit: Limits::USUAL.chunk.into() }
    }
}

#[derive(Default)]
pub(crate) struct DriverState {
    /// From the first place under a lease until the end of that lease.
    pub(crate) running: Option<RunningEngine>,
    /// The task will tick without being woken.
    pub(crate) is_ticking: bool,
    /// The task waits for a retry token for this.
    pub(crate) throttled: Option<RetryKind>,
    /// The keys that were left when the session was closed, and when they expire.
    pub(crate) orphans: Option<(Vec<Key>, Moment)>,
}

/// The engine of a lease, and those who wait for what it says.
pub(crate) struct RunningEngine {
    pub(crate) lease: Arc<Lease>,
    pub(crate) engine: Engine,
    pub(crate) views: HashMap<PlaceId, Arc<PlaceView>>,
    pub(crate) questions: HashMap<Key, Question>,
    /// Waiters whose callers have just given up, by their names. The same callers can take them over until a task
    /// releases them.
    pub(crate) given_up: HashMap<Box<str>, VecDeque<GivenUp>>,
    /// No tick releases them before this time.
    pub(crate) given_up_until: Option<Instant>,
    /// When the session has last warned of a queue that stands still.
    pub(crate) warned: Option<Moment>,
}

/// A place, and who has given it up. Anybody else who took it over would pass the waiters that have asked meanwhile.
pub(crate) struct GivenUp {
    pub(super) place: Arc<PlaceView>,
    pub(super) by: CallerId,
}

/// A task, or outside a task a thread.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallerId {
    Task(task::Id),
    Thread(ThreadId),
}

impl CallerId {
    pub(super) fn current() -> Self {
        task::try_id().map_or_else(|| Self::Thread(thread::current().id()), Self::Task)
    }
}

impl RunningEngine {
    pub(super) fn new(lease: Arc<Lease>, engine: Engine) -> Self {
        Self {
            lease,
            engine,
            views: HashMap::new(),
            questions: HashMap::new(),
            given_up: HashMap::new(),
            given_up_until: None,
            warned: None,
        }
    }

    pub(super) fn needs_tick(&self) -> bool {
        self.engine.needs_tick() || !self.given_up.is_empty()
    }

    pub(super) fn tick(&mut self) {
        if self.given_up_until.is_none_or(|until| until <= Instant::now()) {
            self.release_given_up();
        }
        self.engine.tick();
    }

    /// Returns whether the caller of `place` has just given up, and nobody has taken it over.
    pub(super) fn is_given_up(&self, place: &PlaceView) -> bool {
        let of_name = self.given_up.get(place.lock_request.name.as_str());
        of_name.into_iter().flatten().any(|given_up| given_up.place.id == place.id)
    }

    /// Releases the places that nobody has taken over.
    pub(super) fn release_given_up(&mut self) {
        for GivenUp { place, .. } in take(&mut self.given_up).into_values().flatten() {
            self.engine.release(place.id, &place.key, HandOff::AtOnce);
        }
    }

    /// Does the same for one name.
    pub(super) fn release_given_up_of(&mut self, name: &Name) {
        for GivenUp { place, .. } in self.given_up.remove(name.as_str()).into_iter().flatten() {
            self.engine.release(place.id, &place.key, HandOff::AtOnce);
        }
    }

    /// Returns the keys that are left if the session was closed, and when etcd lets them expire.
    pub(crate) fn orphans(&self) -> Option<(Vec<Key>, Moment)> {
        let keys: Vec<_> = self.views.values().map(|place| place.key.clone()).collect();
        (self.lease.loss() == Some(Loss::Closed) && !keys.is_empty())
            .then(|| (keys, self.lease.sent() + self.lease.ttl))
    }
}
