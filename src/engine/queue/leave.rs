//! The one way out of a queue: for a release, a caller who gives up, a try that fails and a place that is refused.
//!
//! 1. A place waits for the reply to its last request before it leaves. The reply tells whether there is a key.
//! 2. If a request that creates the key may still be on its way, the deletion also rewrites the session key. If etcd
//!    refuses that, the key is deleted at once, and again later with the rewrite.
//! 3. A rewrite voids the requests of all other places, too. These grow old, are hedged, and need rewrites in turn. So
//!    a pause follows each rewrite. Keys that leave meanwhile are deleted at once, and again together at its end.
//! 4. A key is used again only if no request for it can be on its way. A rewrite is not enough for that, because a
//!    rewind can bring the old one back.
//! 5. A place whose key may come back gives no receipt. That key would have the same seal, but stand behind the next
//!    holder. Whoever has seen the secret could repeat it, and let a waiter pass that holder.
//! 6. A request that creates a key is larger than one that only deletes it. So if that deletion is too large for an
//!    etcd with a lowered limit, no late request can create the key. Without this rule, the deletion would be refused
//!    for a TTL, and the session would give up all its locks.
//! 7. A waiter that gives up has never held, so no write of it can find its key. It hands over in memory, as a holder
//!    does. It gives no receipt, because that would cover the older keys, too.

use std::mem::take;

use super::{Context, Place, Queue, Stage};
use crate::engine::line::Absence;
use crate::engine::messages::{
    Cause, Deletion, End, Failure, HandOff, Op, Output, PlaceEvent, PlaceId, Reply, Request, rewrite_proves_rewind,
};
use crate::error::Loss;

/// How many requests delete keys at the same time. Keys that come meanwhile share the next request.
const CONCURRENT_DELETIONS: usize = 2;

impl Context {
    pub(in crate::engine) fn may_rewrite(&self) -> bool {
        self.ticks_until_rewrite == 0
    }

    /// Begins the pause if rewrites are about to be sent. All queues have had their turn by now.
    pub(in crate::engine) fn pause_after_rewrites(&mut self) {
        let is_rewrite = |output: &Output| match output {
            Output::Send(request) => matches!(request.op, Op::Leave { voids: true, .. }) && !request.is_hedge,
            _ => false,
        };
        if self.outputs.iter().any(is_rewrite) {
            self.ticks_until_rewrite = self.config.limits.rewrite_pause;
        }
    }
}

impl Queue {
    pub(in crate::engine) fn release(&mut self, context: &mut Context, id: PlaceId, hand_off: HandOff) {
        let Some(place) = self.places.get(&id).filter(|place| place.stage != Stage::Ended) else { return };
        if place.stage != Stage::Enters && hand_off == HandOff::AtOnce && place.rule.hands_over() {
            self.line.hand_off(&place.key);
            self.facts.cause = Some(Cause::Memory);
            if place.stage == Stage::Holds && place.rule.gives_receipts() && !place.may_reappear {
                context.tell(id, PlaceEvent::HandedOver);
            }
        }
        self.end(context, id, End::Released);
    }

    pub(super) fn end(&mut self, context: &mut Context, id: PlaceId, end: End) {
        self.advance(id, Stage::Ended);
        context.tell(id, PlaceEvent::Ended(end));
        if !self.places[&id].has_request {
            self.leave(context, id);
        }
    }

    pub(super) fn leave(&mut self, context: &mut Context, id: PlaceId) {
        self.place(id).failures = 0;
        match &*self.places[&id] {
            Place { may_reappear: true, key, .. } => self.exits.voiding.push_back(key.clone()),
            Place { may_exist: true, key, .. } => self.exits.plain.push_back(key.clone()),
            _ => self.forget(context, id),
        }
    }

    /// Returns whether the key of a place that has ended is still to be deleted, as far as is known.
    pub(super) fn awaits_deletion(&self, id: PlaceId) -> bool {
        self.places.contains_key(&id) && !self.exits.awaiting_rewrite.contains(&id)
    }

    /// A reply has shown the key of a place. If that key was deleted without a rewrite, a late request may have created
    /// it again. It is then deleted once more, so that nobody waits for the end of the pause.
    pub(super) fn ensure_deletion(&mut self, id: PlaceId) {
        let was_deleted = self.exits.awaiting_rewrite.remove(&id);
        if was_deleted {
            self.exits.voiding.push_back(self.places[&id].key.clone());
        }
    }

    /// Returns how many keys fit into a transaction. etcd may allow fewer operations than usual.
    pub(super) fn chunk_size(&self, context: &Context) -> usize {
        self.exits.refused.map_or(context.config.limits.chunk, |refused| (refused / 2).max(1))
    }

    pub(super) fn send_deletions(&mut self, context: &mut Context) {
        if context.may_rewrite() {
            for id in take(&mut self.exits.awaiting_rewrite) {
                self.exits.voiding.push_back(self.places[&id].key.clone());
            }
        }
        let size = self.chunk_size(context);
        loop {
            let (keys, voids) = if !self.exits.voiding.is_empty() {
                (&mut self.exits.voiding, context.may_rewrite())
            } else if !self.exits.plain.is_empty() && self.exits.chunks.len() < CONCURRENT_DELETIONS {
                (&mut self.exits.plain, false)
            } else {
                return;
            };
            let keys: Vec<_> = keys.drain(..size.min(keys.len())).collect();
            let request = self.send(context, self.owners[&keys[0]], Op::Leave { keys, voids });
            if !voids {
                self.exits.chunks.push(request);
            }
        }
    }

    pub(super) fn deletion_answered(&mut self, context: &mut Context, request: &Request, reply: Reply) {
        let Op::Leave { ref keys, voids } = request.op else { unreachable!("{request:?} deletes nothing") };
        self.exits.chunks.retain(|chunk| *chunk != request.id);
        let Reply::Written { at, existed } = reply else { return self.delete_again(context, request, &reply) };
        if voids && rewrite_proves_rewind(request.session_key_revision, at) {
            return context.outputs.push(Output::EndLease(Loss::Rewound));
        }
        if voids {
            context.session_key_revision = context.session_key_revision.max(at);
        }
        for (key, existed) in keys.iter().zip(existed) {
            let id = self.owners[key];
            let Place { may_reappear, may_vanish, .. } = *self.places[&id];
            if existed {
                self.facts.lease_alive_at = self.facts.lease_alive_at.max(at);
            }
            self.gone(context, key, Absence { until: at, at });
            let deletion = if existed || may_vanish { Deletion::Confirmed } else { Deletion::NoKey };
            context.tell(id, PlaceEvent::Left(deletion));
            if may_reappear && !voids {
                // The next deletion is expected to find no key.
                self.place(id).may_vanish = true;
                self.exits.awaiting_rewrite.insert(id);
            } else {
                self.forget(context, id);
            }
        }
    }

    pub(in crate::engine) fn too_large(&mut self, request: &Request) {
        let is_plain_deletion = matches!(&request.op, Op::Leave { keys, voids: false } if keys.len() == 1);
        if is_plain_deletion && self.requests.contains_key(&request.id) {
            self.place(request.place).may_reappear = false;
        }
    }

    /// Puts the keys of a deletion that has failed back, in front of the others, unless they cannot exist.
    fn delete_again(&mut self, context: &mut Context, request: &Request, reply: &Reply) {
        let Op::Leave { ref keys, voids } = request.op else { unreachable!("{request:?} deletes nothing") };
        let is_refused = matches!(reply, Reply::Failed(Failure::Full | Failure::Never));
        // Without space, the rewrite is refused anyway. Before 3.5.7, etcd then refuses every transaction, and deletes
        // single keys.
        let lacks_space_for_rewrite = voids && matches!(reply, Reply::Failed(Failure::Full));
        if is_refused && !lacks_space_for_rewrite && keys.len() > 1 {
            self.exits.refused = Some(keys.len());
        }
        if voids && is_refused {
            // More than one request will delete these keys.
            self.may_come_late(request);
        }
        for key in keys.iter().rev() {
            let id = self.owners[key];
            match *self.places[&id] {
                Place { may_exist: false, may_reappear: false, .. } => self.forget(context, id),
                _ if voids && !is_refused => self.exits.voiding.push_front(key.clone()),
                _ => self.exits.plain.push_front(key.clone()),
            }
        }
    }

    /// The key of the place does not exist, and no request can create it in this history.
    fn forget(&mut self, context: &mut Context, id: PlaceId) {
        let Place { key, number, may_vanish, may_reappear, .. } =
            *self.places.remove(&id).expect("a place is forgotten once");
        self.owners.remove(&key);
        self.exits.follows.remove(&id);
        if may_vanish || may_reappear {
            context.numbers.retire(number);
        } else {
            context.numbers.give_back(number);
        }
        context.tell(id, PlaceEvent::Forgotten);
    }

    /// etcd deletes the keys with the lease. The next keys have another lease in their names, so no late request can
    /// reach them.
    pub(in crate::engine) fn lease_lost(mut self, context: &mut Context) {
        for (id, place) in take(&mut self.places) {
            if place.stage != Stage::Ended {
                context.tell(id, PlaceEvent::Ended(End::LeaseLost));
            }
            context.numbers.give_back(place.number);
            context.tell(id, PlaceEvent::Forgotten);
        }
        self.watch_only(context, &[]);
        self.ask(context, None);
    }
}
