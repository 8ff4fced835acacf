//! All places of a session in all queues, as one state machine without I/O, clock or random numbers.
//!
//! A *place* is one key in one queue. `docs/architecture.md` begins with this word and the others.
//!
//! Read it in the order in which things happen:
//!
//! | file | question |
//! |---|---|
//! | [`rule`] | Whom does each kind of lock wait for? |
//! | [`messages`] | What goes in, and what comes out? |
//! | [`queue`] | What does a session keep for one name? |
//! | `queue/enter.rs` | How does a place get its key? A free lock is granted here. |
//! | `queue/order.rs` | How do a session's callers keep their order through an outage? |
//! | `queue/learn.rs`, [`line`](mod@line) | What do replies and events prove? |
//! | `queue/wait.rs` | Who holds next, and what has to be watched or read for that? |
//! | `queue/long.rs` | How does a place wait in a long queue without listing it? |
//! | `queue/shared_list.rs` | What is listed if a list of all keys gets no answer? |
//! | `queue/failing_reads.rs` | Since when does a queue stand still? |
//! | `queue/poll.rs` | What is read while no watch starts? |
//! | `queue/check.rs` | How is an event found that a watch has lost? |
//! | `queue/leave.rs` | How is a key deleted for good? |
//! | `queue/retry.rs`, [`retry_tokens`], [`latency`] | When is a request hedged or retried? |
//! | [`wire`], [`value`] | What does etcd get to see? |
//! | [`batch`] | Which requests share a transaction? |

pub(crate) mod batch;
#[cfg(all(test, feature = "fake"))]
mod cases;
pub(crate) mod latency;
mod line;
pub(crate) mod messages;
mod queue;
pub(crate) mod retry_tokens;
pub(crate) mod rule;
#[cfg(all(test, feature = "fake"))]
mod sim;
pub(crate) mod value;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;

use self::latency::Distance;
use self::line::Absence;
use self::messages::{CheckProgress, EngineConfig, HandOff, LockRequest, Notice, Output, PlaceId, Reply, Request};
use self::queue::{Context, Queue};
use self::retry_tokens::{RetryKind, RetryTokens};
use crate::clock::Moment;
use crate::name::{Key, KeyNumbers, Revision};

/// The places under one lease. A session that loses its lease [ends](Self::end) its engine, and begins another.
///
/// The owner repeats three steps:
///
/// 1. It reports what has happened, in any order:
///    - callers: [`acquire`](Self::acquire), [`release`](Self::release), [`hurry`](Self::hurry),
///      [`missing`](Self::missing);
///    - requests: [`replied`](Self::replied), once for each [`Output::Send`], and perhaps
///      [`return_permit`](Self::return_permit) and [`failed`](Self::failed) before;
///    - outages: [`keep_order`](Self::keep_order), [`give_up_order`](Self::give_up_order);
///    - watches and other sessions: [`hear`](Self::hear), [`interrupted`](Self::interrupted), [`check`](Self::check);
///    - time: [`tick`](Self::tick), at a fixed interval while the engine [needs it](Self::needs_tick).
/// 2. It calls [`settle`](Self::settle), which draws the conclusions. It also does so when there is a retry token for
///    what is [throttled](Self::throttled).
/// 3. It does what `settle` returns, in that order.
pub(crate) struct Engine {
    context: Context,
    /// By their prefixes, as in the fields below.
    queues: BTreeMap<Key, Queue>,
    /// Queues that have heard something since the last `settle`.
    changed: Vec<Key>,
    /// Queues that wait for an in-flight permit to send a request.
    stalled: VecDeque<Key>,
    /// Queues for which time matters.
    awaiting_tick: BTreeSet<Key>,
}

impl Engine {
    pub(crate) fn new(config: EngineConfig, numbers: Arc<KeyNumbers>) -> Self {
        Self {
            context: Context::new(config, numbers),
            queues: BTreeMap::new(),
            changed: Vec::new(),
            stalled: VecDeque::new(),
            awaiting_tick: BTreeSet::new(),
        }
    }

    /// Takes a new place. `fill` gets the name of its key, and returns its value and a revision that etcd has reached.
    pub(crate) fn acquire(
        &mut self,
        lock_request: &LockRequest,
        fill: impl FnOnce(&Key) -> (Arc<[u8]>, Revision),
    ) -> (PlaceId, Key) {
        let prefix = lock_request.name.prefix().as_bytes();
        if !self.queues.contains_key(prefix) {
            let queue = Queue::new(lock_request.name.clone(), &self.context.config);
            self.queues.insert(queue.prefix.clone(), queue);
        }
        self.report(prefix, |queue, context| queue.acquire(context, lock_request, fill)).expect("the queue exists")
    }

    /// Ends a hold or a wait, and deletes its key. Does nothing if the place has ended.
    pub(crate) fn release(&mut self, place: PlaceId, key: &Key, hand_off: HandOff) {
        self.report(key, |queue, context| queue.release(context, place, hand_off));
    }

    /// Asks to hedge the request of a place, because a member may hang. The first answer counts. If etcd is near and
    /// no in-flight permit is free, the hedge is postponed.
    pub(crate) fn hurry(&mut self, place: PlaceId, key: &Key, distance: Distance) {
        self.report(key, |queue, context| queue.hurry(context, place, distance));
    }

    /// An outage delays a place. No later waiter of its queue enters before it.
    pub(crate) fn keep_order(&mut self, place: PlaceId, key: &Key) {
        self.report(key, |queue, _| queue.keep_order(place));
    }

    /// Lets all waiters in the queue of `key` enter, because each of their requests may hang.
    pub(crate) fn give_up_order(&mut self, key: &Key) {
        self.report(key, |queue, _| queue.give_up_order());
    }

    /// A key that was created up to `until` is gone at the revision `at`. A transaction of its holder can show that.
    pub(crate) fn missing(&mut self, key: &Key, until: Revision, at: Revision) {
        self.report(key, |queue, context| queue.gone(context, key, Absence { until, at }));
    }

    /// A request has failed, and that will be reported after a delay. Another one can be sent meanwhile.
    pub(crate) fn return_permit(&mut self, request: &Request) {
        if request.config.lease == self.context.config.lease {
            self.report(request.name.prefix().as_bytes(), |queue, context| queue.return_permit(context, request.id));
        }
    }

    /// Notes when a request has failed. If its queue waits for this read, returns since when its reads have failed.
    pub(crate) fn failed(&mut self, request: &Request, at: Moment) -> Option<Moment> {
        if request.config.lease != self.context.config.lease {
            return None;
        }
        self.queues.get_mut(request.name.prefix().as_bytes())?.failed(request, at)
    }

    /// Notes that a request may take effect whatever its reply says: a proxy may have passed it on before it refused
    /// it.
    pub(crate) fn doubt(&mut self, request: &Request) {
        if request.config.lease == self.context.config.lease {
            self.report(request.name.prefix().as_bytes(), |queue, _| queue.doubt(request.id));
        }
    }

    /// Notes that a request is too large for etcd, although it was sent alone. Its reply follows.
    pub(crate) fn too_large(&mut self, request: &Request) {
        if request.config.lease == self.context.config.lease {
            self.report(request.name.prefix().as_bytes(), |queue, _| queue.too_large(request));
        }
    }

    pub(crate) fn replied(&mut self, request: &Request, reply: Reply) {
        if request.config.lease == self.context.config.lease {
            self.report(request.name.prefix().as_bytes(), |queue, context| queue.replied(context, request, reply));
        }
    }

    pub(crate) fn hear(&mut self, notice: &Notice) {
        match notice {
            Notice::Covered { key, from, deleted } => {
                self.report(key, |queue, _| queue.watching(key, *from));
                if let Some(at) = *deleted {
                    self.missing(key, at - 1, at);
                }
            }
            Notice::Changed { deleted } => {
                for (key, at) in deleted {
                    self.missing(key, at - 1, *at);
                }
            }
            Notice::Unwatched { key } => {
                self.report(key, |queue, _| queue.unwatched(key));
            }
            Notice::Denied { key, reason } => {
                self.report(key, |queue, context| queue.denied(context, key, reason));
            }
            Notice::Receipt { key, created } => {
                self.report(key, |queue, context| queue.receipt(context, key, *created));
            }
        }
    }

    /// Sends the next request that checks the queue whose own keys have this `watch`.
    pub(crate) fn check(&mut self, watch: &Key) -> CheckProgress {
        self.report(watch, |queue, context| queue.check(context)).unwrap_or(CheckProgress::NotDue)
    }

    /// The watch stream has ended, or is open again. Each watch will begin anew.
    pub(crate) fn interrupted(&mut self) {
        for queue in self.queues.values_mut() {
            queue.interrupted(&mut self.context);
        }
        self.changed.extend(self.queues.keys().cloned());
    }

    /// Takes a mod revision of the session key into account. The writers of own keys rewrite it, too.
    pub(crate) fn learn_session_key_revision(&mut self, revision: Revision) {
        self.context.session_key_revision = self.context.session_key_revision.max(revision);
    }

    /// Returns the newest mod revision of the session key that the engine knows.
    pub(crate) fn session_key_revision(&self) -> Revision {
        self.context.session_key_revision
    }

    /// Returns whether a place is known to have created this key. The engine checks such keys itself after a break.
    pub(crate) fn has_created(&self, key: &[u8]) -> bool {
        self.queues.get(prefix_of(key)).is_some_and(|queue| queue.has_created(key))
    }

    /// Returns whether a place holds in the queue in which `key` lies.
    pub(crate) fn holds_above(&self, key: &[u8]) -> bool {
        self.queues.get(prefix_of(key)).is_some_and(|queue| queue.holders > 0)
    }

    /// Returns whether a place holds or waits in the queue in which `key` lies.
    pub(crate) fn uses_above(&self, key: &[u8]) -> bool {
        self.queues.get(prefix_of(key)).is_some_and(Queue::is_in_use)
    }

    /// Returns how many requests can be sent at once.
    pub(crate) fn in_flight_permits(&self) -> usize {
        self.context.in_flight_permits
    }

    pub(crate) fn needs_tick(&self) -> bool {
        !self.awaiting_tick.is_empty() || !self.context.may_rewrite()
    }

    /// Returns what waits for a retry token. The owner [settles](Self::settle) when there is one.
    pub(crate) fn throttled(&self) -> Option<RetryKind> {
        self.context.throttled.first_refilled()
    }

    /// Watches the keys that are not young any more, hedges slow requests, counts the pause between rewrites of the
    /// session key, and forgets the queues without places.
    pub(crate) fn tick(&mut self) {
        self.context.ticks += 1;
        self.context.ticks_until_rewrite = self.context.ticks_until_rewrite.saturating_sub(1);
        for prefix in take(&mut self.awaiting_tick) {
            if self.queues[&prefix].is_idle() {
                self.queues.remove(&prefix);
            }
            self.report(&prefix, |queue, context| queue.tick(context));
        }
    }

    /// Draws all conclusions from what was reported, and returns what to do. Hedges and retries spend `retry_tokens`.
    pub(crate) fn settle(&mut self, retry_tokens: &mut RetryTokens) -> Vec<Output> {
        self.context.retry_tokens = *retry_tokens;
        for kind in [RetryKind::Retry, RetryKind::Hedge] {
            while self.context.retry_tokens.allows(kind)
                && let Some(prefix) = self.context.throttled.of(kind).pop_first()
            {
                self.settle_queue(prefix);
            }
        }
        // These come before the others, so that a busy queue does not keep all in-flight permits.
        while self.context.in_flight_permits > 0
            && let Some(prefix) = self.stalled.pop_front()
        {
            if let Some(queue) = self.queues.get_mut(&prefix) {
                queue.is_stalled = false;
            }
            self.settle_queue(prefix);
        }
        while let Some(prefix) = self.changed.pop() {
            self.settle_queue(prefix);
        }
        self.context.pause_after_rewrites();
        *retry_tokens = self.context.retry_tokens;
        take(&mut self.context.outputs)
    }

    /// The lease is lost, and every place with it. Returns the last things to do.
    pub(crate) fn end(&mut self) -> Vec<Output> {
        for queue in take(&mut self.queues).into_values() {
            queue.lease_lost(&mut self.context);
        }
        take(&mut self.context.outputs)
    }

    fn settle_queue(&mut self, prefix: Key) {
        let Some(queue) = self.queues.get_mut(&prefix) else { return };
        queue.settle(&mut self.context);
        if self.context.in_flight_permits == 0 && !queue.is_stalled {
            queue.is_stalled = true;
            self.stalled.push_back(prefix.clone());
        }
        if queue.needs_tick() {
            self.awaiting_tick.insert(prefix);
        }
    }

    /// Passes a report to the queue in which `key` lies.
    fn report<T>(&mut self, key: &[u8], report: impl FnOnce(&mut Queue, &mut Context) -> T) -> Option<T> {
        let queue = self.queues.get_mut(prefix_of(key))?;
        if self.changed.last() != Some(&queue.prefix) {
            self.changed.push(queue.prefix.clone());
        }
        Some(report(queue, &mut self.context))
    }
}

/// Returns the prefix of the queue in which `key` lies.
pub(crate) fn prefix_of(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]
}
