//! How a place gets its key.
//!
//! 1. One request creates the key and lists the older ones. If these leave room, the place holds at once.
//! 2. A try waits for nobody else. It creates its key only on the condition that nobody has come since it saw room. If
//!    others come every time, it enters like everybody else, and leaves if there is no room. The condition only saves a
//!    write. The try holds by its list, as in 1, because it may have seen the room in a history that was rewound since.
//! 3. The oldest key that states its kind decides which kinds may use the name. Younger ones prove nothing, because
//!    whoever is turned away has a key for a moment, too.
//! 4. A key that the session is deleting turns no try away. If only such keys are in its way, the try enters after
//!    them.

use std::sync::Arc;

use super::{Context, MAX_TRY_REPEATS, Place, Queue, Stage, Step};
use crate::engine::line::Span;
use crate::engine::messages::{
    End, EnterMode, Failure, Listed, Listing, LockRequest, NO_LIST_LIMIT, Op, Output, PlaceEvent, PlaceId, Reply,
    Request, WaitMode,
};
use crate::engine::rule::Lane;
use crate::error::Loss;
use crate::name::{Key, Revision};

impl Queue {
    pub(in crate::engine) fn acquire(
        &mut self,
        context: &mut Context,
        &LockRequest { rule, mode, .. }: &LockRequest,
        fill: impl FnOnce(&Key) -> (Arc<[u8]>, Revision),
    ) -> (PlaceId, Key) {
        let id = context.next_id();
        let number = context.numbers.take();
        let key = self.name.key(rule.lane().prefix(), context.config.lease, number);
        let (value, taken_at) = fill(&key);
        context.numbers.date(number, taken_at);
        let (step, tries) = match mode {
            WaitMode::Wait => (Step::Enter, None),
            WaitMode::Try => (Step::Try(0), Some(MAX_TRY_REPEATS)),
            WaitMode::TryAfterList => (Step::Peek(rule.holders_and(1)), Some(MAX_TRY_REPEATS)),
        };
        let place = Place {
            key: key.clone(),
            number,
            value,
            rule,
            taken_at,
            stage: Stage::Enters,
            step,
            tries,
            has_request: false,
            failures: 0,
            has_checked_kind: false,
            may_exist: false,
            may_reappear: false,
            may_vanish: false,
        };
        if self.places.is_empty() {
            self.facts.arriving = Some(id);
        }
        self.places.insert(id, Box::new(place));
        self.owners.insert(key.clone(), id);
        self.due.push_back(id);
        (id, key)
    }

    pub(super) fn send_steps(&mut self, context: &mut Context) {
        let youngest = self.admit_in_order(context);
        let mut held_back = Vec::new();
        while context.in_flight_permits > 0
            && let Some(id) = self.due.pop_front()
        {
            let Some(place) = self.places.get(&id).filter(|place| place.stage != Stage::Ended) else { continue };
            if id > youngest && self.is_entering_waiter(id) {
                self.order.parked.insert(id);
                continue;
            }
            let follows = self.exits.follows.get(&id);
            let has_to_follow = follows.into_iter().flatten().any(|leaving| self.awaits_deletion(*leaving));
            let may_go = !has_to_follow && self.acquire_retry(context, id);
            if !may_go {
                held_back.push(id);
                continue;
            }

            let enter = |mode| Op::Enter { key: place.key.clone(), value: place.value.clone(), mode };
            let limit = context.config.limits.list.max(place.rule.permits as usize);
            let is_alike = |(_, first)| place.rule.is_exclusive() && self.places[&first].rule == place.rule;
            let op = match place.step {
                Step::Enter if place.tries.is_some() => enter(EnterMode::Listing(NO_LIST_LIMIT)),
                // It has to wait for another place of the session in any case.
                Step::Enter if self.first().is_some_and(is_alike) => enter(EnterMode::WithoutList),
                // A list that would be cut off is not worth its cost.
                Step::Enter if self.facts.length > limit => enter(EnterMode::Listing(1)),
                Step::Enter => enter(EnterMode::Listing(limit)),
                Step::Try(known) => enter(EnterMode::IfNoneAfter(known)),
                Step::Peek(limit) => Op::Peek { limit },
                Step::PutSessionKey => Op::PutSessionKey,
                Step::CheckKind => Op::CheckKind,
            };
            self.place(id).has_request = true;
            self.send(context, id, op);
        }

        // The steps that could not go keep their turn.
        for id in held_back.into_iter().rev() {
            self.due.push_front(id);
        }
    }

    pub(super) fn step_answered(&mut self, context: &mut Context, request: &Request, reply: Reply) {
        let id = request.place;
        let place = self.place(id);
        place.has_request = false;
        place.may_exist |= matches!(reply, Reply::Entered { .. } | Reply::Failed(Failure::Full));
        if place.stage == Stage::Ended {
            return self.leave(context, id);
        }
        let is_try = place.tries.is_some();
        match (reply, &request.op) {
            // An earlier request has created the key, and the try needs all keys to decide.
            (Reply::Entered { listing: Some(Listing { cut: Some(_), .. }), .. }, _) if is_try => {
                self.take_step(id, Step::Enter);
            }
            (Reply::Entered { created, at, listing }, _) => self.entered(context, request, created, at, listing),
            (Reply::Listed(listing), Op::CheckKind) => self.kind_checked(context, id, &listing),
            (Reply::Listed(listing), _) => self.peeked(context, id, &listing),
            (Reply::Declined(met), _) => self.declined(context, id, &met),
            (Reply::Voided(None), _) => self.take_step(id, Step::PutSessionKey),
            (Reply::Voided(Some(found)), _) if found < request.session_key_revision => {
                context.outputs.push(Output::EndLease(Loss::Rewound));
            }
            (Reply::Voided(Some(revision)) | Reply::Written { at: revision, .. }, _) => {
                context.session_key_revision = context.session_key_revision.max(revision);
                self.resume(context, id);
            }
            (Reply::Failed(Failure::Never), _) if place.stage == Stage::Holds => {}
            (Reply::Failed(Failure::Never), _) => self.end(context, id, End::Refused),
            (Reply::Failed(_), _) => self.due.push_front(id),
        }
    }

    fn entered(
        &mut self,
        context: &mut Context,
        sent: &Request,
        created: Revision,
        at: Revision,
        listing: Option<Listing>,
    ) {
        let id = sent.place;
        let Place { ref key, rule, tries, .. } = *self.places[&id];
        let own =
            Listed { key: key.clone(), created, lease: context.config.lease, stated: Some(rule.stated()), seal: None };
        let has_asked_for_list = !matches!(sent.op, Op::Enter { mode: EnterMode::WithoutList, .. });
        let ahead = match &listing {
            Some(listing) => Some(listing.length),
            None if has_asked_for_list && self.facts.length == 0 => None,
            None => Some(self.line.len().max(self.facts.length)),
        };

        // The key may have been deleted before this reply came.
        let exists = self.saw(context, own, at);
        if !exists {
            return self.end(context, id, End::KeyGone);
        }
        context.tell(id, PlaceEvent::Entered { created, ahead: ahead.filter(|_| tries.is_none()) });
        self.waits.young.before_first_tick.push(id);

        // Only a complete list proves that the place holds.
        let shows_room = |listing: &Listing| listing.cut.is_none() && self.has_room(id, &listing.keys, created);
        if listing.as_ref().is_some_and(shows_room) {
            self.advance(id, Stage::Holds);
            if created == at {
                context.tell(id, PlaceEvent::FoundFree);
            }
            context.tell(id, PlaceEvent::Granted(None));
        } else if tries.is_some() {
            self.turn_away(context, id, listing.as_ref().map_or(&[], |listing| &listing.keys));
        } else {
            self.advance(id, Stage::Waits(created));
            let asks_for_kind = self.check_kind(id, listing.as_ref().map_or(&[], |listing| &listing.keys));
            if !asks_for_kind {
                self.resume(context, id);
            }
        }

        // The list also serves the other places of this queue.
        let Some(listing) = listing else {
            // An earlier request has created the key, and that answer is missing.
            self.facts.length_is_doubted |= has_asked_for_list;
            return;
        };
        self.learn_length(listing.length);
        self.facts.is_familiar &= listing.length > context.config.limits.list;
        // In key order, a list that was cut off does not say who is next.
        if listing.cut.is_none() {
            self.learn(context, sent, listing, Span { since: 0, until: at });
        }
    }

    /// Decides on a try, from the keys that it would have to wait for.
    fn peeked(&mut self, context: &mut Context, id: PlaceId, listing: &Listing) {
        let asks_for_kind = self.check_kind(id, &listing.keys);
        if asks_for_kind {
            return;
        }
        if self.is_taken(id, &listing.keys) {
            return self.turn_away(context, id, &listing.keys);
        }
        if !self.has_room(id, &listing.keys, Revision::MAX) {
            let leaving = listing.keys.iter().filter(|listed| self.stage_of(&listed.key) == Some(Stage::Ended));
            let follows: Vec<_> = leaving.map(|listed| self.owners[&listed.key]).collect();
            for leaving in &follows {
                self.ensure_deletion(*leaving);
            }
            self.exits.follows.insert(id, follows);
        }
        let step = match &mut self.place(id).tries {
            _ if listing.cut.is_some() => Step::Peek(NO_LIST_LIMIT),
            Some(left @ 1..) => {
                *left -= 1;
                Step::Try(listing.at)
            }
            _ => Step::Enter,
        };
        self.take_step(id, step);
    }

    /// Ends a try that was to hold together with others. Only a try of its own finds out which kind of lock came first.
    fn declined(&mut self, context: &mut Context, id: PlaceId, met: &[Listed]) {
        let is_alike = met.iter().all(|listed| self.places[&id].rule.mismatch(listed.stated).is_none());
        if is_alike && self.is_taken(id, met) {
            return self.turn_away(context, id, met);
        }
        self.end(context, id, End::Declined);
    }

    /// Ends a try because of these keys.
    fn turn_away(&mut self, context: &mut Context, id: PlaceId, met: &[Listed]) {
        if met.iter().any(|listed| listed.lease == 0) {
            context.tell(id, PlaceEvent::MetStray);
        }
        self.end(context, id, End::NotFree);
    }

    /// Returns whether somebody else is in the way of a try. A key of the session without a place was deleted after the
    /// list.
    fn is_taken(&self, id: PlaceId, keys: &[Listed]) -> bool {
        let is_leaving = |key: &Key| {
            key.starts_with(&self.own[Lane::of(key)]) && matches!(self.stage_of(key), Some(Stage::Ended) | None)
        };
        !self.has_room(id, keys.iter().filter(|listed| !is_leaving(&listed.key)), Revision::MAX)
    }

    /// Returns whether those of `keys` that are older than `created` leave room for a place.
    fn has_room<'a>(&self, id: PlaceId, keys: impl IntoIterator<Item = &'a Listed>, created: Revision) -> bool {
        let Place { key, rule, .. } = &*self.places[&id];
        let older = keys.into_iter().filter(|listed| listed.created < created && listed.key != *key);
        rule.has_room(older.map(|listed| rule.weigh(listed.stated)).sum())
    }

    /// Asks once which kind of lock came first, if a place meets another kind. Returns whether it asks.
    pub(super) fn check_kind(&mut self, id: PlaceId, met: &[Listed]) -> bool {
        let place = self.place(id);
        let asks = !place.has_checked_kind && met.iter().any(|listed| place.rule.mismatch(listed.stated).is_some());
        if asks {
            place.has_checked_kind = true;
            self.waits.unnotified.retain(|other| *other != id);
            self.take_step(id, Step::CheckKind);
        }
        asks
    }

    fn kind_checked(&mut self, context: &mut Context, id: PlaceId, listing: &Listing) {
        self.waits.failing_reads.forgive(context.last_id);
        let Place { rule, stage, .. } = *self.places[&id];
        let oldest = listing.keys.iter().filter(|listed| listed.stated.is_some()).min_by_key(|listed| listed.created);
        match oldest.and_then(|oldest| rule.mismatch(oldest.stated)) {
            Some(mismatch) if stage != Stage::Holds => {
                context.tell(id, PlaceEvent::Error(mismatch.of(self.name.as_str())));
                self.end(context, id, End::Refused);
            }
            _ => self.resume(context, id),
        }
    }

    /// Lets a place go on when neither the session key nor another kind of lock is in its way.
    fn resume(&mut self, context: &mut Context, id: PlaceId) {
        match *self.places[&id] {
            Place { stage: Stage::Enters, tries: Some(1..), .. } => self.take_step(id, Step::Try(0)),
            Place { stage: Stage::Enters, .. } => self.take_step(id, Step::Enter),
            Place { stage: Stage::Waits(_), .. } => {
                self.waits.unnotified.push(id);
                context.tell(id, PlaceEvent::Queued);
            }
            Place { stage: Stage::Holds | Stage::Ended, .. } => {}
        }
    }

    fn take_step(&mut self, id: PlaceId, step: Step) {
        self.place(id).step = step;
        self.due.push_front(id);
    }
}
