//! Hedged requests and retries, which need tokens from the session's budget.
//!
//! 1. A request without a token stays due. It is sent when there is one, if it is still needed then.
//! 2. A deletion costs nothing, and waits for no request that is not on its way.
//! 3. While no in-flight permit is free, a call can be old although its request was only just sent. A hedge would cost
//!    a rewrite of the session key, which delays the other calls, so that these are hedged in turn. So if etcd is
//!    near, the hedge waits until the request itself is [late](crate::engine::latency), or is hurried with a free permit.
//! 4. A postponed hedge is also sent if its caller has given up. Otherwise a member that hangs would keep the permit.

use std::mem::take;
use std::sync::Arc;

use super::{Context, PendingRead, Queue, Sent};
use crate::engine::latency::Distance;
use crate::engine::messages::{Op, Output, PlaceId, Request, RequestId, TICKS_OF_SLOW_READ};
use crate::engine::retry_tokens::RetryKind;

/// A read without an answer is sent again after so many [ticks](crate::engine::messages::TICK_INTERVAL): after 0.3,
/// 0.6, 1.2 and 2.4 s.
const TICKS_UNTIL_HEDGE: [u32; 4] = [TICKS_OF_SLOW_READ, 12, 24, 48];

impl Queue {
    pub(in crate::engine) fn hurry(&mut self, context: &mut Context, id: PlaceId, distance: Distance) {
        let Some(place) = self.places.get(&id) else { return };
        let is_its_own = |request: &Request| match &request.op {
            Op::Leave { keys, .. } => keys.contains(&place.key),
            Op::List(_) | Op::ListPart(..) | Op::Probe(_) | Op::Check(_) | Op::ListOwn(_) => false,
            _ => request.place == id,
        };
        let own = self.requests.values().find(|sent| is_its_own(&sent.request));
        // A place without a request may wait for the deletion of another key of the session.
        let deletion = || self.requests.values().find(|sent| matches!(sent.request.op, Op::Leave { .. }));
        let Some(Sent { request, .. }) = own.or_else(deletion) else { return };
        if context.in_flight_permits > 0 || distance == Distance::Far {
            self.ask_for_hedge(context, request.id);
        } else {
            self.hedge_when_late(context, request.id);
        }
    }

    pub(super) fn hedge_postponed(&mut self, context: &mut Context) {
        for id in take(&mut self.postponed) {
            self.hedge_when_late(context, id);
        }
    }

    fn hedge_when_late(&mut self, context: &mut Context, id: RequestId) {
        let age = context.ticks - self.requests[&id].at_tick;
        if context.latency.is_late(age) {
            self.ask_for_hedge(context, id);
        } else {
            self.postponed.insert(id);
        }
    }

    fn ask_for_hedge(&mut self, context: &mut Context, id: RequestId) {
        self.postponed.remove(&id);
        if matches!(self.requests[&id].request.op, Op::Leave { .. }) {
            self.hedge(context, id);
        } else {
            self.overdue.insert(id);
        }
    }

    /// Returns whether the read for the waiters will need another hedge. Its time stands still while one waits for a
    /// retry token.
    pub(super) fn has_read_to_hedge(&self) -> bool {
        let has_hedges_left = |read: PendingRead| TICKS_UNTIL_HEDGE.iter().any(|ticks| read.ticks < *ticks);
        self.waits.read.is_some_and(|read| has_hedges_left(read) && !self.overdue.contains(&read.request))
    }

    /// Counts a tick. All waiters depend on their read, and the member that was asked may hang.
    pub(super) fn age_read(&mut self) {
        let Some(read) = &mut self.waits.read else { return };
        read.ticks += 1;
        if TICKS_UNTIL_HEDGE.contains(&read.ticks) {
            self.overdue.insert(read.request);
        }
    }

    pub(super) fn send_hedges(&mut self, context: &mut Context) {
        while let Some(&id) = self.overdue.first() {
            let has_token = self.try_acquire(context, RetryKind::Hedge);
            if !has_token {
                return;
            }
            self.overdue.remove(&id);
            self.hedge(context, id);
        }
    }

    fn hedge(&mut self, context: &mut Context, id: RequestId) {
        let Sent { request, attempts, .. } = self.requests.get_mut(&id).expect("the request is on its way");
        *attempts += 1;
        let mut hedge = Request::clone(request);
        hedge.is_hedge = true;
        hedge.session_key_revision = context.session_key_revision;
        self.may_come_late(&hedge);
        context.outputs.push(Output::Send(Arc::new(hedge)));
    }

    /// Acquires a token for the next request of a place if its last one has failed. Returns whether the request may be
    /// sent.
    pub(super) fn acquire_retry(&self, context: &mut Context, id: PlaceId) -> bool {
        self.places[&id].failures == 0 || self.try_acquire(context, RetryKind::Retry)
    }

    fn try_acquire(&self, context: &mut Context, kind: RetryKind) -> bool {
        let has_token = context.retry_tokens.try_acquire(kind);
        if !has_token {
            context.throttled.of(kind).insert(self.prefix.clone());
        }
        has_token
    }
}
