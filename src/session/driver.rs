//! Runs the session's [`Engine`]: whoever has news locks it, reports, and does what it says.
//!
//! 1. The lease is checked before every report. So a lease past its deadline grants nothing.
//! 2. Callers are woken and requests are sent after the mutex is unlocked. No subscriber or recorder runs under it.
//! 3. One task sweeps for all places, and sleeps while there is nothing to sweep.

pub(crate) mod claim;
mod send;
pub(super) mod state;
pub(crate) mod view;

use std::mem::{replace, take};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use self::state::{DriverState, Places};
use self::view::{PlaceView, Progress, Status};
use super::core::Core;
use super::lease::Lease;
use super::watch::{Scope, Watcher};
use crate::clock::Deadline;
use crate::engine::Engine;
use crate::engine::messages::{
    End, EngineConfig, HandOver, Limits, Notice, Output, PlaceEvent, Request, SWEEP, WaitMode, Wish,
};
use crate::engine::value::{DirectSeal, Value};
use crate::error::Loss;
use crate::name::Key;
use crate::printable::printable;

/// A request without an answer for so long may be lost. A new call then sends its own.
const SLOW: Duration = Duration::from_millis(200);

/// What is left to do when the mutex is unlocked.
#[derive(Default)]
struct Deferred {
    woken: Vec<Arc<PlaceView>>,
    requests: Vec<Arc<Request>>,
    loss: Option<(Arc<Lease>, Loss)>,
}

impl Core {
    /// Takes a new place. Returns `None` if the lease has ended.
    pub(super) fn acquire(self: &Arc<Self>, lease: &Arc<Lease>, wish: &Arc<Wish>) -> Option<Arc<PlaceView>> {
        self.report_under(Some(lease), |places| {
            let mut sealed = None;
            let (id, key) = places.engine.acquire(wish, |key| {
                let history = self.kv.known();
                let value = self.direct.as_ref().filter(|_| wish.rule.gives_receipts()).and_then(|direct| {
                    let hash = sealed.insert(Box::new(direct.seal(history.cluster(), key)?)).hash();
                    Some(
                        Value::parse(&wish.value)?
                            .with_seal(&DirectSeal { address: direct.address(), hash })
                            .to_bytes(),
                    )
                });
                (value.map_or_else(|| wish.value.clone(), Arc::from), history.revision())
            });
            let (wish, lease, status) =
                (wish.clone(), lease.clone(), Mutex::new(Status { sealed, ..Status::default() }));
            let changed = Notify::new();
            let place = Arc::new(PlaceView { id, key, wish, lease, taken: Instant::now(), status, changed });
            places.views.insert(id, place.clone());
            place
        })
    }

    /// Ends a hold or a wait, and deletes its key.
    pub(crate) fn release(self: &Arc<Self>, place: &PlaceView, hand_over: HandOver) {
        self.report_under(Some(&place.lease), |places| places.engine.release(place.id, &place.key, hand_over));
    }

    /// Releases a place that has no guard. Elections never pass a place on, because a candidate is known by its key.
    pub(super) fn give_up(self: &Arc<Self>, place: &Arc<PlaceView>) {
        let Wish { name, rule, mode, .. } = &*place.wish;
        if *mode != WaitMode::Wait || !rule.hands_over() || place.status().progress == Progress::Granted {
            return self.release(place, HandOver::AtOnce);
        }
        self.report_under(Some(&place.lease), |places| {
            places.given_up.entry(name.as_str().into()).or_default().push_back(place.clone());
        });
        self.driver.wake.notify_one();
    }

    /// Returns a place for the same wish that an earlier call has just given up.
    pub(super) fn take_over(&self, wish: &Wish) -> Option<Arc<PlaceView>> {
        let fits = |place: &Arc<PlaceView>| {
            let may_be_lost = place.status().progress == Progress::Asked && place.taken.elapsed() > SLOW;
            let is_same = (place.wish.rule, place.wish.mode) == (wish.rule, wish.mode);
            is_same
                && !may_be_lost
                && place.status().ended.is_none()
                && Value::asks_the_same(&place.wish.value, &wish.value)
        };
        let mut state = self.driver_state();
        let given_up = state.places.as_mut()?.given_up.get_mut(wish.name.as_str())?;
        given_up.remove(given_up.iter().position(fits)?)
    }

    /// A reply to a transaction of the holder has shown that its key is gone.
    pub(crate) fn miss_key(self: &Arc<Self>, place: &PlaceView) {
        let (created, at) = (place.status().created.unwrap_or(0), self.kv.known().revision());
        self.report_under(Some(&place.lease), |places| places.engine.missing(&place.key, created, at));
    }

    /// Reports to the engine, if there is one.
    pub(super) fn report<T>(self: &Arc<Self>, report: impl FnOnce(&mut Places) -> T) -> Option<T> {
        self.report_under(None, report)
    }

    /// Tells the places if their lease has ended.
    pub(super) fn check_lease(self: &Arc<Self>) {
        self.report(|_| ());
    }

    /// Reports to the engine of `lease` unless that has ended, and does what follows.
    pub(super) fn report_under<T>(
        self: &Arc<Self>,
        lease: Option<&Arc<Lease>>,
        report: impl FnOnce(&mut Places) -> T,
    ) -> Option<T> {
        let mut deferred = Deferred::default();
        let mut state = self.driver_state();
        let mut ended = state.places.take_if(|places| places.lease.loss().is_some());
        if let Some(places) = &mut ended {
            state.orphans = places.orphans();
            places.engine.end().into_iter().for_each(|output| self.obey(places, output, &mut deferred));
        }
        let places = match lease {
            Some(lease) if lease.loss().is_some() => None,
            Some(lease) => Some(state.places.get_or_insert_with(|| self.new_places(lease))),
            None => state.places.as_mut(),
        };
        let reported = places.map(|places| {
            let reported = report(places);
            self.settle(places, &mut deferred);
            reported
        });
        let wakes = state.places.as_ref().is_some_and(|places| places.engine.needs_sweep())
            && !replace(&mut state.is_sweeping, true);
        drop(state);
        if wakes {
            self.driver.wake.notify_one();
        }
        ended.inspect(|places| places.lease.wake());
        self.finish_report(deferred);
        reported
    }

    fn settle(self: &Arc<Self>, places: &mut Places, deferred: &mut Deferred) {
        // The engine and the writers of own keys both rewrite the fence. Each side learns what the other knows.
        places.engine.learn_fence(places.lease.fence());
        places.lease.learn_fence(places.engine.fence());
        // A watch that is still open begins at once, and that is news again.
        while let outputs = places.engine.settle()
            && !outputs.is_empty()
        {
            outputs.into_iter().for_each(|output| self.obey(places, output, deferred));
        }
    }

    fn obey(self: &Arc<Self>, places: &mut Places, output: Output, deferred: &mut Deferred) {
        let watcher = || self.clone() as Arc<dyn Watcher>;
        let mut watch = |key: Key, scope, after| {
            self.watches.watch(&key, scope, after, watcher()).iter().for_each(|notice| places.engine.hear(notice));
        };
        match output {
            Output::Watch(key) => watch(key, Scope::Key, None),
            Output::WatchOwn(prefix, after) => watch(prefix, Scope::Deletions, after),
            Output::Unwatch(key) => self.watches.unwatch(&key, &watcher()),
            Output::Send(request) => deferred.requests.push(request),
            Output::Ask(key, created, seal) => {
                let direct = self.direct.as_ref().expect("only a session with direct hand-over reads seals");
                let question = direct.ask(self.kv.known().cluster(), &key, created, *seal);
                places.questions.insert(key, question);
            }
            Output::Unask(key) => drop(places.questions.remove(&key)),
            Output::Tell(id, event) => {
                let Some(place) = places.views.get(&id).cloned() else { return };
                match event {
                    PlaceEvent::Ended(End::KeyGone) => self.doubt_lease(),
                    PlaceEvent::Forgotten => drop(places.views.remove(&id)),
                    _ => {}
                }
                place.status().hear(event);
                if deferred.woken.last().is_none_or(|last| !Arc::ptr_eq(last, &place)) {
                    deferred.woken.push(place);
                }
            }
            Output::EndLease(loss) => {
                places.lease.mark(loss);
                deferred.loss = Some((places.lease.clone(), loss));
            }
        }
    }

    fn finish_report(self: &Arc<Self>, Deferred { woken, requests, loss }: Deferred) {
        if let Some((lease, loss)) = loss {
            if loss == Loss::Rewound {
                lease.disown();
            }
            self.check_lease();
        }
        requests.into_iter().for_each(|request| self.launch(request));
        woken.iter().for_each(|place| place.changed.notify_waiters());
    }

    fn new_places(&self, lease: &Arc<Lease>) -> Places {
        let (fence_key, fence_value, is_direct) =
            (self.fence_key(lease.id), self.fence_value.clone(), self.direct.is_some());
        let config = EngineConfig { lease: lease.id, fence_key, fence_value, is_direct, limits: Limits::USUAL };
        let (views, questions, given_up) = Default::default();
        let engine = Engine::new(config, self.numbers.clone());
        Places { lease: lease.clone(), engine, views, questions, given_up }
    }

    /// After a panic under the mutex, the engine cannot be trusted, and the session ends. Only this wakes under the mutex.
    fn driver_state(&self) -> MutexGuard<'_, DriverState> {
        self.driver.state.lock().unwrap_or_else(|poisoned| {
            self.closing.cancel();
            poisoned.get_ref().places.iter().for_each(|places| places.lease.mark(Loss::Closed));
            poisoned.into_inner()
        })
    }

    /// Returns the keys that were left when the session was closed, and how long etcd keeps them without a revocation.
    pub(super) fn take_orphans(&self) -> Option<(Vec<Key>, Duration)> {
        self.driver_state().orphans.take().map(|(keys, expiry)| (keys, Deadline(expiry).remaining()))
    }
}

impl Watcher for Core {
    fn tell(self: Arc<Self>, notice: &Notice) {
        self.report(|places| places.engine.hear(notice));
        if let Notice::Denied { key, reason } = notice {
            let key = String::from_utf8_lossy(key);
            tracing::warn!(key = &*printable(&key), reason = &*printable(reason), "a key of a lock cannot be watched");
        }
    }
}

/// Sweeps, and releases the places that nobody has taken over, until the session closes.
pub(super) async fn run(core: Arc<Core>) {
    let (mut timer, mut is_set) = (pin!(sleep(SWEEP)), false);
    loop {
        tokio::select! {
            () = core.closing() => return,
            () = core.driver.wake.notified() => {
                core.report(|places| {
                    let given_up = take(&mut places.given_up).into_values().flatten();
                    given_up.for_each(|place| places.engine.release(place.id, &place.key, HandOver::AtOnce));
                });
            }
            () = &mut timer, if is_set => {
                (is_set, core.driver_state().is_sweeping) = (false, false);
                core.report(|places| places.engine.sweep());
            }
        }
        if core.driver_state().is_sweeping && !replace(&mut is_set, true) {
            timer.as_mut().reset(Instant::now() + SWEEP);
        }
    }
}
