//! Who holds next, and what has to be watched or read to find that out.
//!
//! 1. Whoever is behind a place that waits has to wait, too, in every kind of lock. So only the first place of the
//!    session that waits needs lists and watches.
//! 2. That place holds when the line has all keys that it waits for, these leave room, and its own key surely exists.
//! 3. A watch for a waiter begins at the present revision, because etcd serves watches of the past only every 100 ms.
//!    If it begins after its key was last seen, a read closes the gap.
//! 4. One watch for each lane covers all keys of the session. A short hold needs none.

use std::collections::btree_map::Entry;
use std::mem::take;

use super::{Context, PendingRead, Place, Queue, Stage};
use crate::engine::line::{Among, Span, UNSEEN_REVISION};
use crate::engine::messages::{Listed, Op, Output, PlaceEvent, PlaceId, Selection};
use crate::engine::rule::{Lane, PerLane, Rule};
use crate::name::{Key, Revision};

/// What the line says about a place that waits.
pub(super) enum Outlook {
    Free,
    /// These keys are in its way, the newest first. Unless `is_enough`, it should know one more.
    Blocked {
        by: Vec<Listed>,
        is_enough: bool,
    },
    /// There may be keys that the line does not have.
    Unknown,
}

/// Whether a watch would tell of the deletion of a key, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cover {
    Whole,
    /// The watch began after the key was last seen.
    Late,
    NotYet,
}

impl Queue {
    /// Lets all hold who can, the oldest first. Then sees to it that the first one who cannot hears when it can.
    pub(super) fn serve_waiters(&mut self, context: &mut Context) {
        while let Some((created, id)) = self.first() {
            let outlook = self.outlook((created, id));
            let can_hold = matches!(outlook, Outlook::Free) && self.surely_exists(id);
            if !can_hold {
                return self.keep_waiting(context, (created, id), outlook);
            }
            self.grant(context, (created, id));
        }
        // Nobody waits any more: close the watches of other keys, and ask nobody for a receipt.
        self.waits.unnotified.clear();
        self.waits.inconclusive_lists = 0;
        self.watch_only(context, &[]);
        self.ask(context, None);
        // A holder needs a read only while no watch covers its key.
        if Lane::BOTH.iter().all(|lane| self.waits.unwatched[*lane].is_none()) {
            self.waits.failing_reads.forgive(context.last_id);
        }
    }

    fn grant(&mut self, context: &mut Context, (created, id): (Revision, PlaceId)) {
        let rule = self.places[&id].rule;
        self.advance(id, Stage::Holds);
        if rule.is_exclusive() {
            // A place that has entered right after it needs no list.
            self.line.extend(created);
            self.facts.is_familiar = rule.hands_over();
        }
        self.waits.inconclusive_lists = 0;
        self.waits.failing_reads.forgive(context.last_id);
        context.tell(id, PlaceEvent::Granted(self.facts.cause));
    }

    /// Reads or watches whatever the first place still has to know before it can hold.
    fn keep_waiting(&mut self, context: &mut Context, first @ (_, id): (Revision, PlaceId), outlook: Outlook) {
        let rule = self.places[&id].rule;
        let is_deleting = !self.exits.chunks.is_empty();
        match outlook {
            // There is room, but its own key may be gone. If a deletion is on its way, nothing is sent: that reply will
            // show that the lease lives.
            Outlook::Free if self.own_cover(id) == Cover::Whole && is_deleting => {}
            Outlook::Free => self.read(context, id, Op::ListOwn(rule.lane())),
            Outlook::Blocked { by, is_enough } => self.follow(context, first, &by, is_enough),
            Outlook::Unknown if self.next_part(context, first).is_some() => self.list(context, first),
            // One list serves all places that wait by now.
            Outlook::Unknown if self.waits.places.len() > 1 && !self.is_listed(first) && self.may_share_list() => {
                self.read(context, id, Op::List(Selection::EVERYONE));
            }
            Outlook::Unknown => self.list(context, first),
        }
        self.watch_lane(context, rule.lane(), None);
    }

    /// Adds up the weights of the keys before a place, the newest first.
    fn outlook(&self, first @ (created, id): (Revision, PlaceId)) -> Outlook {
        if !self.is_listed(first) {
            return self.outlook_by_part(first);
        }
        let rule = self.places[&id].rule;
        let since = self.line.complete_for(rule).since;
        let released = self.released_for(created, rule);
        let has_all = since <= released;
        let mut ahead = self.line.ahead(Among::All, rule, Span { since: since.max(released), until: created - 1 });
        let mut weight = 0;
        let mut by = Vec::new();
        while rule.has_room(weight) {
            let Some(next) = ahead.next() else { return if has_all { Outlook::Free } else { Outlook::Unknown } };
            weight += rule.weigh(next.stated);
            by.push(next.clone());
        }
        // One more than necessary: when that one goes, a list shows in time that the other is the last. A receipt
        // would prove the same.
        let wants_spare = rule.is_exclusive() && (by[0].seal.is_none() || !rule.hands_over());
        let spare = ahead.next().filter(|_| wants_spare);
        if let Some(spare) = spare {
            by.push(spare.clone());
        }
        Outlook::Blocked { by, is_enough: has_all || !wants_spare || spare.is_some() }
    }

    /// Returns the create revision up to which a receipt has taken all keys out of the way of a place. No receipt does
    /// that for a candidate.
    pub(super) fn released_for(&self, created: Revision, rule: Rule) -> Revision {
        let receipt_counts = rule.hands_over() && self.facts.released_until < created;
        if receipt_counts { self.facts.released_until } else { 0 }
    }

    /// Returns whether the key of a place has outlived the keys before it. Two things must be true:
    ///
    /// 1. The lease lives. If a deleted key may have been on the session's lease, the lease may have ended with it.
    ///    Then a reply of that revision or a later one must have shown a key of the session. A watch cannot prove this,
    ///    because watches have no order among each other.
    /// 2. A reply has shown the key after the others were gone, or a watch would have told of its deletion.
    ///
    /// For example, the place entered at revision 11, and was not seen since. Then the key before it is deleted at 20:
    ///
    /// | that key was | the watch of the own keys | `lease_doubted_at` | outcome |
    /// |---|---|---|---|
    /// | on another lease | began at 11 | 0 | The place holds without a request. |
    /// | on another lease | began at 15 | 0 | Its key may have been deleted at 13. A list of the own keys decides. |
    /// | on the session's lease | began at 11 | 20 | Both keys may have ended with the lease at 20. A later reply decides. |
    ///
    /// In each row, `others_gone_at` is 20 and `lease_alive_at` is 11.
    fn surely_exists(&self, id: PlaceId) -> bool {
        let Place { key, rule, .. } = &*self.places[&id];
        let facts = &self.facts;
        // Only a candidate waits until a key is deleted whose place has handed over.
        let handed_over_gone_at = if rule.hands_over() { 0 } else { facts.handed_over_gone_at };
        let lease_doubted_at = facts.lease_doubted_at.max(handed_over_gone_at);
        let others_gone_at = facts.others_gone_at.max(handed_over_gone_at);

        let lease_lives = facts.lease_alive_at >= lease_doubted_at;
        // A receipt has no revision, so only a list that was requested after it counts.
        let was_seen_since = self.line.seen(key) >= others_gone_at && facts.unlisted_receipt.is_none();
        lease_lives && (was_seen_since || self.own_cover(id) == Cover::Whole)
    }

    /// Watches the keys that are in the way of the first place, and reads what the watches cannot tell.
    fn follow(&mut self, context: &mut Context, first @ (_, id): (Revision, PlaceId), by: &[Listed], is_enough: bool) {
        let rule = self.places[&id].rule;
        self.check_kind(id, by);
        self.tell_behind(context, first);
        self.tell_stray(context, id, by);
        self.ask(context, by.first().filter(|newest| rule.hands_over() && newest.lease != context.config.lease));

        // Watch the predecessors. Those that are places of this queue need no watch here.
        self.watch_only(context, by);
        let is_new = self.waits.followed != Some(id);
        self.waits.followed = Some(id);
        let mut cover = Cover::Whole;
        let mut has_unwatched = false;
        for Listed { key, .. } in by.iter().filter(|listed| !self.owners.contains_key(&listed.key)) {
            if !self.waits.watches.contains_key(key) {
                if !is_new && self.is_probably_gone(key) {
                    has_unwatched = true;
                    continue;
                }
                self.waits.watches.insert(key.clone(), None);
                let output = if self.own.contains(key) {
                    Output::WatchOwn(key.clone(), None)
                } else {
                    Output::Watch(key.clone())
                };
                context.outputs.push(output);
            }
            cover = cover.max(self.cover(key, self.line.seen(key)));
        }

        // Read what the watches cannot tell.
        if !is_enough {
            return self.list(context, first);
        }
        if has_unwatched {
            return self.close_gaps(context, first);
        }
        self.waits.inconclusive_lists = 0;
        // One read for all watches, when the last of them has begun.
        match (cover, self.own_cover(id)) {
            (Cover::Late, Cover::Whole | Cover::Late) => self.close_gaps(context, first),
            (Cover::Whole, Cover::Late) => self.read(context, id, Op::ListOwn(rule.lane())),
            _ => {}
        }
    }

    /// If a newer key has gone since this one was seen, this one has probably gone before.
    pub(super) fn is_probably_gone(&self, key: &Key) -> bool {
        self.line.seen(key) < self.facts.others_gone_at
    }

    /// Tells the new waiters that the lock is not free, unless only keys that the session is deleting are in the way.
    fn tell_behind(&mut self, context: &mut Context, first: (Revision, PlaceId)) {
        if self.waits.unnotified.is_empty() || !self.waits_for_others(first) {
            return;
        }
        let meets_stray = self.older_keys_among(Among::Leaseless, first).next().is_some();
        for id in take(&mut self.waits.unnotified).into_iter().filter(|id| self.places.contains_key(id)) {
            if meets_stray {
                context.tell(id, PlaceEvent::MetStray);
            }
            context.tell(id, PlaceEvent::Behind);
        }
    }

    fn waits_for_others(&self, first @ (_, id): (Revision, PlaceId)) -> bool {
        let rule = self.places[&id].rule;
        let mut weight = 0;
        for listed in self.older_keys(first).filter(|listed| self.stage_of(&listed.key) != Some(Stage::Ended)) {
            weight += rule.weigh(listed.stated);
            if !rule.has_room(weight) {
                return true;
            }
        }
        false
    }

    /// Tells the first place once of a key that may have no lease.
    fn tell_stray(&mut self, context: &mut Context, first: PlaceId, by: &[Listed]) {
        if let Some(stray) = by.iter().find(|listed| listed.lease == 0)
            && self.waits.stray != Some((first, stray.created))
        {
            self.waits.stray = Some((first, stray.created));
            context.tell(first, PlaceEvent::Stray(stray.key.clone(), stray.created));
        }
    }

    pub(super) fn list(&mut self, context: &mut Context, first @ (_, id): (Revision, PlaceId)) {
        // Enough to fill the lock, the own key, a spare, one to be cut off, and the keys that were handed over. Keys of
        // other names may take their room, so the next list is longer if this one leaves the question open.
        let limit = self.places[&id].rule.holders_and(3 + self.places.len() - self.waits.places.len());
        let limit = limit.saturating_mul(4_usize.saturating_pow(self.waits.inconclusive_lists));
        // Values tell kinds, weights and seals. A place that has waited for keys of a part has checked their kind.
        let has_waited_by_part = self.last_part(id).is_some() && self.waits.followed == Some(id);
        let knows_kind = self.facts.is_familiar || has_waited_by_part;
        let values = !knows_kind || !self.places[&id].rule.is_exclusive() || context.config.is_direct;
        let op = self.next_list(context, first, limit, values);
        self.read(context, id, op);
    }

    pub(super) fn read(&mut self, context: &mut Context, id: PlaceId, op: Op) {
        if self.waits.read.is_some() || context.in_flight_permits == 0 {
            return;
        }
        let has_token = self.acquire_retry(context, id);
        if has_token {
            let request = self.send(context, id, op);
            self.waits.read = Some(PendingRead { request, ticks: 0 });
        }
    }

    /// Asks the owner of this key for its receipt, if it gives one, and nobody else.
    pub(super) fn ask(&mut self, context: &mut Context, newest: Option<&Listed>) {
        let wanted = newest.and_then(|newest| Some((&newest.key, newest.created, newest.seal.as_ref()?)));
        let asked = wanted.map(|(key, created, _)| (key.clone(), created));
        if asked == self.waits.asked {
            return;
        }
        if let Some((key, _)) = &self.waits.asked {
            context.outputs.push(Output::Unask(key.clone()));
        }
        if let Some((key, created, seal)) = wanted {
            context.outputs.push(Output::Ask(key.clone(), created, seal.clone()));
        }
        self.waits.asked = asked;
    }

    /// Closes the watches of all other keys. Those of the session's own stay open while it has places.
    pub(super) fn watch_only(&mut self, context: &mut Context, wanted: &[Listed]) {
        let mut wanted: Vec<&Key> = wanted.iter().map(|listed| &listed.key).collect();
        wanted.sort_unstable();
        self.waits.watches.retain(|key, _| {
            let is_needed = wanted.binary_search(&key).is_ok() || self.own.contains(key) && !self.places.is_empty();
            if !is_needed {
                context.outputs.push(Output::Unwatch(key.clone()));
            }
            is_needed
        });
    }

    // The session's own keys.

    pub(super) fn age_places(&mut self) {
        for id in self.waits.young.tick() {
            if let Some(Place { stage: Stage::Waits(_) | Stage::Holds, key, rule, .. }) =
                self.places.get(&id).map(Box::as_ref)
            {
                let since = self.waits.unwatched[rule.lane()].get_or_insert(Revision::MAX);
                *since = self.line.seen(key).min(*since);
            }
        }
    }

    /// Returns the place in whose name the queue reads.
    pub(super) fn reader(&self) -> Option<PlaceId> {
        self.first().map(|(_, id)| id).or(self.places.keys().next().copied())
    }

    /// Sees to it that every place that is not young hears if somebody deletes its key.
    pub(super) fn watch_own_keys(&mut self, context: &mut Context) {
        let Some(id) = self.reader() else {
            self.waits.unwatched = PerLane::default();
            return;
        };
        for lane in Lane::BOTH {
            let Some(since) = self.waits.unwatched[lane] else { continue };
            // Nobody waits for this watch, so it may begin in the past.
            self.watch_lane(context, lane, (since != UNSEEN_REVISION).then_some(since));
            match self.cover(&self.own[lane], since) {
                Cover::Whole => self.waits.unwatched[lane] = None,
                Cover::Late => self.read(context, id, Op::ListOwn(lane)),
                Cover::NotYet => {}
            }
        }
    }

    fn watch_lane(&mut self, context: &mut Context, lane: Lane, after: Option<Revision>) {
        if let Entry::Vacant(watch) = self.waits.watches.entry(self.own[lane].clone()) {
            context.outputs.push(Output::WatchOwn(watch.key().clone(), after));
            watch.insert(None);
        }
    }

    fn own_cover(&self, id: PlaceId) -> Cover {
        let Place { key, rule, .. } = &*self.places[&id];
        self.cover(&self.own[rule.lane()], self.line.seen(key))
    }

    pub(super) fn cover(&self, watch: &Key, seen: Revision) -> Cover {
        match self.waits.watches.get(watch) {
            Some(Some(from)) if *from <= seen => Cover::Whole,
            Some(Some(_)) => Cover::Late,
            _ => Cover::NotYet,
        }
    }
}
