//! Hedged requests and retries, which the session pays from its budget.
//!
//! 1. A request that the credit does not cover stays due. It is sent when there is credit, if it is still needed then.
//! 2. A deletion costs nothing, and waits for no request that is not on its way.

use std::sync::Arc;

use super::{Context, PendingRead, Queue, Sent};
use crate::engine::credit::RetryKind;
use crate::engine::messages::{Op, Output, PlaceId, Request, RequestId};

/// A read without an answer is sent again after so many [ticks](crate::engine::messages::TICK): after 0.3, 0.6, 1.2 and 2.4 s.
const TICKS_UNTIL_HEDGE: [u32; 4] = [6, 12, 24, 48];

impl Queue {
    pub(in crate::engine) fn hurry(&mut self, context: &mut Context, id: PlaceId) {
        let Some(place) = self.places.get(&id) else { return };
        let is_its_own = |request: &Request| match &request.op {
            Op::Leave { keys, .. } => keys.contains(&place.key),
            Op::List(_) | Op::ListPart(..) | Op::Probe(_) | Op::ListOwn(_) => false,
            _ => request.place == id,
        };
        let own = self.requests.values().find(|sent| is_its_own(&sent.request));
        // A place without a request may wait for the deletion of another key of the session.
        let deletion = || self.requests.values().find(|sent| matches!(sent.request.op, Op::Leave { .. }));
        let Some(Sent { request, .. }) = own.or_else(deletion) else { return };
        if matches!(request.op, Op::Leave { .. }) {
            self.hedge(context, request.id);
        } else {
            self.overdue.insert(request.id);
        }
    }

    /// Returns whether the read for the waiters will need another hedge. Its time stands still while one waits for credit.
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
            let is_paid = self.pay(context, RetryKind::Hedge);
            if !is_paid {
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
        hedge.fence = context.fence;
        self.may_come_late(&hedge);
        context.outputs.push(Output::Send(Arc::new(hedge)));
    }

    /// Pays for the next request of a place if its last one has failed. Returns whether the request may be sent.
    pub(super) fn pay_retry(&self, context: &mut Context, id: PlaceId) -> bool {
        self.places[&id].failures == 0 || self.pay(context, RetryKind::Retry)
    }

    fn pay(&self, context: &mut Context, kind: RetryKind) -> bool {
        let is_paid = context.credit.pay(kind);
        if !is_paid {
            context.unpaid.of(kind).insert(self.prefix.clone());
        }
        is_paid
    }
}
