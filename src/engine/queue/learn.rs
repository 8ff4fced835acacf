//! What lists, events and receipts prove. They come in any order, so each fact has its revision.
//!
//! 1. A deletion counts only for a key that was created before it.
//! 2. A list proves a deletion only for keys that it would have shown, and that were not seen later.
//! 3. etcd can change its history only while the watch stream is interrupted. So nothing from before counts after it.

use super::{Context, Facts, Part, Place, Queue, Stage};
use crate::clock::Moment;
use crate::engine::line::{Absence, Span, UNSEEN_REVISION};
use crate::engine::messages::{
    Cause, End, Failure, Listed, Listing, Op, Output, PlaceEvent, Reply, Request, Selection,
};
use crate::engine::rule::PerLane;
use crate::error::{Error, Loss};
use crate::name::{Key, Revision};

impl Queue {
    pub(super) fn read_answered(&mut self, context: &mut Context, request: &Request, reply: Reply) {
        let read = self.waits.read.take().expect("the queue has one read at a time");
        let before = self.waits.shared_list;
        self.waits.shared_list = before.after(&request.op, &reply, read.ticks);
        if let (None, Some(reads)) = (before.pause(), self.waits.shared_list.pause()) {
            context.outputs.push(Output::AsksForLess(self.name.clone(), reads));
        }
        if matches!(reply, Reply::Listed(_)) {
            self.waits.failing_reads.forgive(context.last_id);
        }
        // etcd may have compacted the past. A proxy can say that in its own words.
        if matches!(reply, Reply::Failed(_)) && request.failures >= 2 {
            self.facts.arriving = None;
        }

        match (reply, &request.op) {
            (Reply::Listed(listing), Op::List(Selection { as_of: Some(_), .. })) if !self.shows_own_key(&listing) => {
                self.facts.arriving = None;
            }
            (Reply::Listed(listing), &Op::List(Selection { until, .. })) => {
                // Of the oldest revision in a list that was cut off, there may be more keys.
                let span = Span { since: listing.cut.unwrap_or(0), until: until.min(listing.at) };
                self.learn_length(listing.length);
                self.waits.inconclusive_lists += 1;
                self.learn(context, request, listing, span);
            }
            (Reply::Listed(listing), &Op::ListPart(_, digits)) => {
                self.part_listed(context, Part { place: request.place, digits }, listing);
            }
            (Reply::Listed(listing), Op::Probe(asked)) => self.probed(context, asked, listing),
            (Reply::Listed(Listing { at, keys, .. }), &Op::ListOwn(lane)) => {
                for listed in keys {
                    // This list has no values.
                    let Some(id) = self.owners.get(&listed.key) else { continue };
                    let stated = Some(self.places[id].rule.stated());
                    self.saw(context, Listed { lease: context.config.lease, stated, ..listed }, at);
                }
                for (key, created) in self.line.unseen(lane, Span { since: 0, until: at }, at) {
                    if self.owners.contains_key(&key) {
                        self.gone(context, &key, Absence { until: created, at });
                    }
                }
                if let Some(since) = &mut self.waits.unwatched[lane] {
                    *since = at;
                }
                self.listed_at(request, at);
            }
            (Reply::Failed(Failure::Unknown), Op::List(_)) => self.facts.length_is_doubted = true,
            // The next probe is shorter.
            (Reply::Failed(Failure::Never), Op::Probe(keys)) if keys.len() > 2 => self.exits.refused = Some(keys.len()),
            (Reply::Failed(Failure::Never), _) => match self.first() {
                Some((_, first)) if first == request.place => self.end(context, first, End::Refused),
                Some(_) => {}
                None => self.trust_lease(context),
            },
            // It is sent again if it is still needed.
            _ => {}
        }
    }

    pub(in crate::engine) fn failed(&mut self, request: &Request, at: Moment) -> Option<Moment> {
        self.waits.failing_reads.note(request, at)
    }

    /// Takes over a list that has all keys of a span that the rule of its request waits for.
    pub(super) fn learn(&mut self, context: &mut Context, request: &Request, listing: Listing, span: Span) {
        let Listing { at, keys, .. } = listing;
        for listed in keys {
            self.saw(context, listed, at);
        }
        for &lane in request.rule.waits_for() {
            for (key, created) in self.line.unseen(lane, span, at) {
                self.gone(context, &key, Absence { until: created, at });
            }
            self.line.complete(lane, span, |key| self.owners.contains_key(key));
        }
        self.listed_at(request, at);
    }

    fn listed_at(&mut self, request: &Request, at: Revision) {
        if self.facts.unlisted_receipt.is_some_and(|last_sent| last_sent < request.id) {
            self.facts.unlisted_receipt = None;
        }
        self.facts.others_gone_at = self.facts.others_gone_at.max(at);
        self.facts.cause = Some(Cause::List);
    }

    /// Notes that a key existed at a revision. Returns `false` if it is known to be gone.
    pub(super) fn saw(&mut self, context: &mut Context, listed: Listed, at: Revision) -> bool {
        let key = &listed.key;
        if self.line.created(key).is_some_and(|known| known < listed.created) {
            self.gone(context, key, Absence { until: listed.created - 1, at: listed.created });
        }
        let owner = self.owners.get(key).copied();
        if let Some(id) = owner {
            let Place { taken_at, stage, .. } = *self.places[&id];
            let doubted = self.line.created(key).filter(|_| self.line.seen(key) == UNSEEN_REVISION);
            // An earlier key of this name has outlived its deletion. In an older reply, it is a key like any other.
            if (listed.created..=at).contains(&taken_at) || Some(listed.created) < doubted {
                context.outputs.push(Output::EndLease(Loss::Rewound));
                return false;
            }
            self.facts.lease_alive_at = self.facts.lease_alive_at.max(at);
            if stage == Stage::Holds && doubted.is_some() {
                context.tell(id, PlaceEvent::Granted(None));
            }
        }
        let lease = listed.lease;
        match self.line.saw(listed, at) {
            Ok(()) => {
                if let Some(id) = owner {
                    self.ensure_deletion(id);
                }
                true
            }
            Err(gone_at) => {
                self.made_room(context, lease, gone_at);
                false
            }
        }
    }

    /// A key with this lease was gone at this revision.
    fn made_room(&mut self, context: &Context, lease: i64, at: Revision) {
        self.facts.others_gone_at = self.facts.others_gone_at.max(at);
        self.facts.cause = Some(Cause::Event);
        if [0, context.config.lease].contains(&lease) {
            self.facts.lease_doubted_at = self.facts.lease_doubted_at.max(at);
        }
    }

    pub(in crate::engine) fn gone(&mut self, context: &mut Context, key: &Key, absence: Absence) {
        self.facts.arriving = None;
        if let Some(&last_sent) = self.requests.keys().next_back() {
            self.line.remember(key, absence, last_sent);
        }
        let was_handed_over = self.line.is_handed_over(key);
        let Some(listed) = self.line.remove(key, absence.until) else { return };
        if was_handed_over {
            self.facts.handed_over_gone_at = self.facts.handed_over_gone_at.max(absence.at);
            return;
        }
        self.made_room(context, listed.lease, absence.at);
        if let Some(&id) = self.owners.get(key)
            && let place = self.place(id)
            && matches!(place.stage, Stage::Waits(_) | Stage::Holds)
        {
            // It leaves like any other place: a rewind may have brought back an earlier key of its name.
            place.may_vanish = true;
            self.end(context, id, End::KeyGone);
        }
    }

    pub(in crate::engine) fn receipt(&mut self, context: &Context, key: &Key, created: Revision) {
        if self.line.created(key) == Some(created) {
            self.facts.released_until = self.facts.released_until.max(created);
            self.facts.unlisted_receipt = Some(context.last_id);
            self.facts.arriving = None;
            self.facts.cause = Some(Cause::Receipt);
        }
    }

    pub(in crate::engine) fn watching(&mut self, key: &Key, from: Revision) {
        if let Some(watch) = self.waits.watches.get_mut(key) {
            *watch = Some(from);
        }
    }

    /// Nobody can wait without a watch.
    pub(in crate::engine) fn denied(&mut self, context: &mut Context, key: &Key, reason: &str) {
        let Some(_watch) = self.waits.watches.remove(key) else { return };
        while let Some((_, id)) = self.first() {
            context.tell(id, PlaceEvent::Error(Error::denied_watch(reason, key)));
            self.end(context, id, End::Refused);
        }
        self.trust_lease(context);
    }

    /// The session may not read its keys. Holds go on, and learn of their end only from the lease.
    fn trust_lease(&mut self, context: &mut Context) {
        self.waits.unwatched = PerLane::default();
        for (id, _) in self.places.iter().filter(|(_, place)| place.stage == Stage::Holds) {
            context.tell(*id, PlaceEvent::Granted(None));
        }
    }

    pub(in crate::engine) fn interrupted(&mut self, context: &mut Context) {
        // The length proves nothing. It keeps the waiters of a long queue from listing all keys at the same moment. A
        // list that is given up here casts no doubt on it.
        let Facts { length, length_is_doubted, .. } = self.facts;
        while let Some(&id) = self.requests.keys().next_back() {
            self.conclude(context, id, Reply::Failed(Failure::Unknown));
        }
        self.line.forget(|key| self.owners.contains_key(key));
        self.facts = Facts { length, length_is_doubted, ..Facts::default() };
        self.waits.part = None;
        for from in self.waits.watches.values_mut() {
            *from = None;
        }
        self.ask(context, None);
        for (id, place) in &mut self.places {
            if matches!(place.stage, Stage::Waits(_) | Stage::Holds) {
                self.waits.unwatched[place.rule.lane()] = Some(UNSEEN_REVISION);
            }
            if place.stage == Stage::Holds {
                context.tell(*id, PlaceEvent::Doubted);
            }
        }
    }
}
