//! Copies and repeats of requests, which the session pays from its budget.
//!
//! 1. A request that the credit does not cover stays due. It is sent when there is credit, if it is still needed then.
//! 2. A deletion costs nothing, and waits for no request that is not on its way.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Context, Queue, Sent};
use crate::engine::credit::Extra;
use crate::engine::messages::{Op, Output, PlaceId, Request, RequestId};
use crate::name::Key;

/// The queues that wait for credit, by their prefixes.
#[derive(Default)]
pub(in crate::engine) struct Unpaid {
    copies: BTreeSet<Key>,
    repeats: BTreeSet<Key>,
}

impl Unpaid {
    pub(in crate::engine) fn of(&mut self, extra: Extra) -> &mut BTreeSet<Key> {
        match extra {
            Extra::Copy => &mut self.copies,
            Extra::Repeat => &mut self.repeats,
        }
    }

    pub(in crate::engine) fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.repeats.is_empty()
    }
}

impl Queue {
    pub(in crate::engine) fn hurry(&mut self, context: &mut Context, id: PlaceId) {
        let Some(place) = self.places.get(&id) else { return };
        let is_its_own = |request: &Request| match &request.op {
            Op::Leave { keys, .. } => keys.contains(&place.key),
            Op::List { .. } | Op::ListPart { .. } | Op::Probe(_) | Op::ListOwn(_) => false,
            _ => request.place == id,
        };
        let Some(Sent { request, .. }) = self.requests.values().find(|sent| is_its_own(&sent.request)) else { return };
        if matches!(request.op, Op::Leave { .. }) {
            self.copy(context, request.id);
        } else {
            self.overdue.insert(request.id);
        }
    }

    pub(super) fn send_copies(&mut self, context: &mut Context) {
        while let Some(&id) = self.overdue.first() {
            let is_paid = self.pay(context, Extra::Copy);
            if !is_paid {
                return;
            }
            self.overdue.remove(&id);
            self.copy(context, id);
        }
    }

    fn copy(&mut self, context: &mut Context, id: RequestId) {
        let Sent { request, copies, .. } = self.requests.get_mut(&id).expect("the request is on its way");
        *copies += 1;
        let mut copy = Request::clone(request);
        copy.fence = context.fence;
        self.may_come_late(&copy);
        context.outputs.push(Output::Send(Arc::new(copy)));
    }

    /// Pays for the next request of a place if its last one has failed. Returns whether the request may be sent.
    pub(super) fn pay_repeat(&self, context: &mut Context, id: PlaceId) -> bool {
        self.places[&id].failures == 0 || self.pay(context, Extra::Repeat)
    }

    fn pay(&self, context: &mut Context, extra: Extra) -> bool {
        let is_paid = context.credit.pay(extra);
        if !is_paid {
            context.unpaid.of(extra).insert(self.prefix.clone());
        }
        is_paid
    }
}
