//! Runs the session's [`Engine`]: whoever has a call, a reply or an event locks it, reports, and does what it says.
//!
//! The driver is no object of its own. It is these methods of [`Core`], and [`Core::report_under`] is the way into all
//! of them.
//!
//! 1. The lease is checked before every report. So a lease past its deadline grants nothing.
//! 2. Callers are woken and requests are sent after the mutex is unlocked. No subscriber or recorder runs under it.
//! 3. One [task](ticker) ticks for all places.

pub(crate) mod claim;
mod outbox;
mod send;
mod standstill;
pub(super) mod state;
pub(super) mod ticker;
mod uses;
pub(crate) mod view;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use etcd_client::KeyValue;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::state::{CallerId, DriverState, GivenUp, RunningEngine};
use self::view::{PlaceView, Progress, Status};
use super::core::Core;
use super::direct::handover::SealedKey;
use super::lease::Lease;
use super::watch::{Scope, Watcher};
use crate::clock::Deadline;
use crate::engine::Engine;
use crate::engine::batch::Batch;
use crate::engine::messages::{
    CheckProgress, End, EngineConfig, HandOff, Limits, LockRequest, Notice, Output, PlaceEvent, PlaceId, Request,
    WaitMode,
};
use crate::engine::value::{DirectSeal, Value};
use crate::error::Loss;
use crate::name::{Key, Name};
use crate::owner::lease_of;
use crate::printable::printable;
use crate::workers::share_woken_task;

/// A request without an answer for so long may be lost. A new call then sends its own.
const LOST_REQUEST_THRESHOLD: Duration = Duration::from_millis(200);

/// For so long, ticks on the spare thread leave a place that was given up. On one CPU, that thread can interrupt a
/// caller who is about to take the place over.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_millis(500);

/// What is left to do when the mutex is unlocked.
#[derive(Default)]
struct Deferred {
    wakes_ticker: bool,
    /// The engine of a lease that was found lost before the report.
    ended: Option<RunningEngine>,
    /// A loss that the report has shown.
    loss: Option<(Arc<Lease>, Loss)>,
    requests: Vec<Arc<Request>>,
    woken: Vec<Arc<PlaceView>>,
    /// Queues that ask for less from now on, and for how many reads.
    pauses: Vec<(Arc<Name>, u32)>,
}

impl Core {
    /// Takes a new place. Returns `None` if the lease has ended.
    pub(super) fn acquire(
        self: &Arc<Self>,
        lease: &Arc<Lease>,
        lock_request: &Arc<LockRequest>,
    ) -> Option<Arc<PlaceView>> {
        self.report_under(Some(lease), |running| self.take_place(running, lease, lock_request))
    }

    /// Takes places for the first of these tries, for as many as can be sent at once. They share one transaction.
    /// Returns none if the lease has ended.
    pub(super) fn try_together(
        self: &Arc<Self>,
        lease: &Arc<Lease>,
        lock_requests: &[Arc<LockRequest>],
    ) -> Vec<Arc<PlaceView>> {
        let mut deferred = Deferred::default();
        let places = self.report_under(Some(lease), |running| {
            let sendable = lock_requests.iter().take(running.engine.in_flight_permits().max(1));
            let places: Vec<_> = sendable.map(|lock_request| self.take_place(running, lease, lock_request)).collect();
            self.settle(running, &mut deferred);
            places
        });
        let places = places.unwrap_or_default();
        let is_theirs = |request: &mut Arc<Request>| places.iter().any(|place| place.id == request.place);
        for batch in Batch::pack(deferred.requests.extract_if(.., is_theirs).collect(), usize::MAX) {
            self.launch(batch);
        }
        self.do_deferred(deferred);
        places
    }

    fn take_place(
        &self,
        running: &mut RunningEngine,
        lease: &Arc<Lease>,
        lock_request: &Arc<LockRequest>,
    ) -> Arc<PlaceView> {
        // They would be in its way.
        running.release_given_up_of(&lock_request.name);
        let mut sealed = None;
        let (id, key) = running.engine.acquire(lock_request, |key| {
            let history = self.kv.known();
            let (value, secret) = self.seal(lock_request, key, history.cluster());
            sealed = secret;
            (value, history.revision())
        });
        if self.outage.lasts() {
            running.engine.keep_order(id, &key);
        }
        let place = Arc::new(PlaceView {
            id,
            key,
            lock_request: lock_request.clone(),
            lease: lease.clone(),
            taken: Instant::now(),
            status: Mutex::new(Status { sealed, ..Status::default() }),
            changed: Notify::new(),
        });
        running.views.insert(id, place.clone());
        place
    }

    /// Returns the value for the key of a new place. With direct hand-over, it has a seal, and comes with the secret.
    fn seal(&self, lock_request: &LockRequest, key: &Key, cluster: u64) -> (Arc<[u8]>, Option<Box<SealedKey>>) {
        if let Some(direct) = &self.direct
            && lock_request.rule.gives_receipts()
            && let Some(value) = Value::parse(&lock_request.value)
            && let Some(sealed) = direct.seal(cluster, key)
        {
            let seal = DirectSeal { address: direct.address(), hash: sealed.hash() };
            return (value.with_seal(&seal).to_bytes().into(), Some(Box::new(sealed)));
        }
        (lock_request.value.clone(), None)
    }

    /// Ends a hold or a wait, and deletes its key.
    pub(crate) fn release(self: &Arc<Self>, place: &PlaceView, hand_off: HandOff) {
        self.report_under(Some(&place.lease), |running| running.engine.release(place.id, &place.key, hand_off));
    }

    /// Releases a place that has no guard. Elections never pass a place on, because a candidate is known by its key.
    pub(super) fn give_up(self: &Arc<Self>, place: &Arc<PlaceView>) {
        let LockRequest { name, rule, mode, .. } = &*place.lock_request;
        if *mode != WaitMode::Wait || !rule.hands_over() || place.status().progress == Progress::Granted {
            self.release(place, HandOff::AtOnce);
            return share_woken_task();
        }
        let given_up = GivenUp { place: place.clone(), by: CallerId::current() };
        self.report_under(Some(&place.lease), |running| {
            running.given_up.entry(name.as_str().into()).or_default().push_back(given_up);
            running.given_up_until = self.spare.is_some().then(|| Instant::now() + TAKE_OVER_TIMEOUT);
        });
        // This task runs on the caller's thread, when the caller waits. If the caller blocks, a tick comes first.
        let core = self.clone();
        self.spawn_behind_caller(async move {
            core.report(RunningEngine::release_given_up);
        });
    }

    /// Returns whether a key that etcd has listed is one of the session's that neither waits nor holds any more.
    pub(crate) fn has_left(self: &Arc<Self>, kv: &KeyValue) -> bool {
        self.report(|running| running.lease.id == lease_of(kv) && !running.engine.has_created(kv.key())) == Some(true)
    }

    /// Returns a place for the same lock request that an earlier call of the same task has just given up.
    pub(super) fn take_over(&self, lock_request: &LockRequest) -> Option<Arc<PlaceView>> {
        let fits = |GivenUp { place, by }: &GivenUp| {
            let may_be_lost =
                place.status().progress == Progress::Asked && place.taken.elapsed() > LOST_REQUEST_THRESHOLD;
            let is_same = place.lock_request.rule == lock_request.rule && place.lock_request.mode == lock_request.mode;
            *by == CallerId::current()
                && is_same
                && !may_be_lost
                && place.status().ended.is_none()
                && Value::asks_the_same(&place.lock_request.value, &lock_request.value)
        };
        let mut state = self.driver_state();
        let given_up = state.running.as_mut()?.given_up.get_mut(lock_request.name.as_str())?;
        given_up.remove(given_up.iter().position(fits)?).map(|given_up| given_up.place)
    }

    /// A reply to a transaction of the holder has shown that its key is gone.
    pub(crate) fn miss_key(self: &Arc<Self>, place: &PlaceView) {
        let created = place.status().created.unwrap_or(0);
        let at = self.kv.known().revision();
        self.report_under(Some(&place.lease), |running| running.engine.missing(&place.key, created, at));
    }

    /// Reports to the engine, if there is one.
    pub(super) fn report<T>(self: &Arc<Self>, report: impl FnOnce(&mut RunningEngine) -> T) -> Option<T> {
        self.report_under(None, report)
    }

    /// Tells the places if their lease has ended.
    pub(super) fn check_lease(self: &Arc<Self>) {
        self.report(|_| ());
    }

    /// Reports to the engine of `lease`, or to the present engine, and does what follows. Returns `None`, and does not
    /// call `report`, if that lease has ended or there is no engine.
    pub(super) fn report_under<T>(
        self: &Arc<Self>,
        lease: Option<&Arc<Lease>>,
        report: impl FnOnce(&mut RunningEngine) -> T,
    ) -> Option<T> {
        let mut deferred = Deferred::default();
        let mut state = self.driver_state();
        self.end_lost_engine(&mut state, &mut deferred);
        let mut reported = None;
        if let Some(running) = self.find_or_begin_engine(&mut state, lease) {
            reported = Some(report(running));
            self.settle(running, &mut deferred);
        }
        plan_tick(&mut state, &mut deferred);
        drop(state);
        self.do_deferred(deferred);
        reported
    }

    /// Ends the engine if its lease is lost, and tells its places.
    fn end_lost_engine(self: &Arc<Self>, state: &mut DriverState, deferred: &mut Deferred) {
        let Some(mut running) = state.running.take_if(|running| running.lease.loss().is_some()) else { return };
        state.orphans = running.orphans();
        for output in running.engine.end() {
            self.obey(&mut running, output, deferred);
        }
        deferred.ended = Some(running);
    }

    /// Returns the engine of a lease that lives, and begins one for its first place. Without a lease, returns the
    /// present engine. A running engine belongs to this lease: at most one lease lives, and the caller has removed a
    /// lost engine.
    fn find_or_begin_engine<'a>(
        &self,
        state: &'a mut DriverState,
        lease: Option<&Arc<Lease>>,
    ) -> Option<&'a mut RunningEngine> {
        match lease {
            Some(lease) if lease.loss().is_some() => None,
            Some(lease) => Some(state.running.get_or_insert_with(|| self.begin_engine(lease))),
            None => state.running.as_mut(),
        }
    }

    /// Lets the engine draw its conclusions, and does what it says, until it has nothing more to say.
    fn settle(self: &Arc<Self>, running: &mut RunningEngine, deferred: &mut Deferred) {
        // The engine and the writers of own keys both rewrite the session key. Each side learns what the other knows.
        running.engine.learn_session_key_revision(running.lease.session_key_revision());
        running.lease.learn_session_key_revision(running.engine.session_key_revision());
        // To obey can give the engine a new input: a watch that is still open begins at once.
        loop {
            let outputs = self.budget.with_tokens(|retry_tokens| running.engine.settle(retry_tokens));
            if outputs.is_empty() {
                return;
            }
            for output in outputs {
                self.obey(running, output, deferred);
            }
        }
    }

    fn obey(self: &Arc<Self>, running: &mut RunningEngine, output: Output, deferred: &mut Deferred) {
        let watcher = || self.clone() as Arc<dyn Watcher>;
        let mut watch = |key: Key, scope, after| {
            if let Some(notice) = self.watches.watch(&key, scope, after, watcher()) {
                running.engine.hear(&notice);
            }
        };
        match output {
            Output::Watch(key) => watch(key, Scope::Key, None),
            Output::WatchOwn(prefix, after) => watch(prefix, Scope::Deletions, after),
            Output::Unwatch(key) => self.watches.unwatch(&key, &watcher()),
            Output::Send(request) => deferred.requests.push(request),
            Output::Ask(key, created, seal) => {
                let direct = self.direct.as_ref().expect("only a session with direct hand-over reads seals");
                let question = direct.ask(self.kv.known().cluster(), &key, created, *seal);
                running.questions.insert(key, question);
            }
            Output::Unask(key) => {
                running.questions.remove(&key);
            }
            Output::Tell(id, event) => self.tell_place(running, id, event, deferred),
            Output::AsksForLess(name, reads) => deferred.pauses.push((name, reads)),
            Output::EndLease(loss) => {
                running.lease.mark(loss);
                deferred.loss = Some((running.lease.clone(), loss));
            }
        }
    }

    /// Writes an event to the view of a place. Its caller is woken later.
    fn tell_place(
        self: &Arc<Self>,
        running: &mut RunningEngine,
        id: PlaceId,
        event: PlaceEvent,
        deferred: &mut Deferred,
    ) {
        let Some(place) = running.views.get(&id).cloned() else { return };
        match event {
            PlaceEvent::Ended(End::KeyGone) => self.doubt_lease(),
            PlaceEvent::Forgotten => {
                running.views.remove(&id);
                self.remember_end(&place);
            }
            _ => {}
        }
        place.status().hear(event);
        if deferred.woken.last().is_none_or(|last| !Arc::ptr_eq(last, &place)) {
            deferred.woken.push(place);
        }
    }

    fn do_deferred(self: &Arc<Self>, deferred: Deferred) {
        if deferred.wakes_ticker {
            self.driver.wake.notify_one();
        }
        if let Some(ended) = deferred.ended {
            ended.lease.wake();
        }
        if let Some((lease, loss)) = deferred.loss {
            if loss == Loss::Rewound {
                lease.mark_rewound();
            }
            // This reports once more, and so ends the engine whose lease was just marked as lost.
            self.check_lease();
        }
        for request in deferred.requests {
            self.post(request);
        }
        for place in &deferred.woken {
            place.changed.notify_waiters();
        }
        for (name, reads) in deferred.pauses {
            tracing::debug!(name = name.as_str(), reads, "a queue asks for less");
        }
    }

    fn begin_engine(&self, lease: &Arc<Lease>) -> RunningEngine {
        let config = EngineConfig {
            lease: lease.id,
            session_key: self.session_key(lease.id),
            session_key_value: self.session_key_value.clone(),
            is_direct: self.direct.is_some(),
            limits: Limits::USUAL,
        };
        RunningEngine::new(lease.clone(), Engine::new(config, self.numbers.clone()))
    }

    /// After a panic under the mutex, the engine cannot be trusted, and the session ends. Only this wakes under the
    /// mutex.
    fn driver_state(&self) -> MutexGuard<'_, DriverState> {
        self.driver.state.lock().unwrap_or_else(|poisoned| {
            self.closing.cancel();
            if let Some(running) = &poisoned.get_ref().running {
                running.lease.mark(Loss::Closed);
            }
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
        self.report(|running| running.engine.hear(notice));
        if let Notice::Denied { key, reason } = notice {
            let key = String::from_utf8_lossy(key);
            tracing::warn!(key = &*printable(&key), reason = &*printable(reason), "a key of a lock cannot be watched");
        }
    }

    fn check(self: Arc<Self>, key: &Key, scope: Scope) -> CheckProgress {
        // A queue can watch thousands of predecessors. It is checked once, in the turn of its own keys.
        if scope != Scope::Deletions {
            return CheckProgress::NotDue;
        }
        self.report(|running| running.engine.check(key)).unwrap_or(CheckProgress::NotDue)
    }
}

/// Has the ticker woken if the engine needs a tick or a retry token, and the ticker does not know that yet.
fn plan_tick(state: &mut DriverState, deferred: &mut Deferred) {
    let needs_tick = state.running.as_ref().is_some_and(RunningEngine::needs_tick);
    if needs_tick && !state.is_ticking {
        state.is_ticking = true;
        deferred.wakes_ticker = true;
    }
    let throttled = state.running.as_ref().and_then(|running| running.engine.throttled());
    if throttled != state.throttled {
        state.throttled = throttled;
        deferred.wakes_ticker = true;
    }
}
