//! How a place waits in a long queue without listing it.
//!
//! For a list in the order of creation, etcd reads every key of the range, whatever the limit. If every waiter listed
//! the whole queue, thousands of sessions would keep etcd too busy to renew their leases.
//!
//! 1. Any older keys that leave no room prove that a place has to wait. So the place lists a *part* of the queue: the
//!    keys whose names begin like its own. Leases are random, so two digits select about 1/128 of the keys, and one
//!    digit 1/8.
//! 2. When a part leaves room, the place lists the next larger one, and at last all keys. By then it is near the front,
//!    so the hand-offs pace these lists.
//! 3. A part only adds keys to the line. It completes nothing, so no place holds by a part.
//! 4. A *probe* reads single keys, where a short queue would be listed again. It removes only keys that it has asked
//!    for.
//! 5. If thousands of sessions ask at once, a queue is short when a place enters, and long when etcd serves its next
//!    read. So a place that [arrives](super::Facts::arriving) lists the queue as it was when it entered: etcd then
//!    reads only the older keys. For the same reason it probes, however short the queue seems.
//! 6. A session with [many](crate::engine::messages::Limits::many) of the waiters lists no parts. One list of all keys
//!    serves them all. With parts, each new first waiter would begin anew, and might give up before the last one.
//!    The exception is a queue that [asks for less](super::shared_list).

use super::shared_list::SharedList;
use super::wait::{Cover, Outlook};
use super::{Context, Part, Queue};
use crate::engine::line::{Absence, Among, Span};
use crate::engine::messages::{Cause, Listed, Listing, Op, PlaceId, Selection};
use crate::name::{Key, Revision};

/// A list returns so many times more keys than a short queue needs. Then it is not repeated if some waiters give up.
const RESERVE_OF_PART: usize = 4;
const RESERVE_OF_WHOLE: usize = 16;

impl Queue {
    pub(super) fn is_long(&self, context: &Context) -> bool {
        self.facts.length_is_doubted || self.facts.length > context.config.limits.long
    }

    fn has_many_waiters(&self, context: &Context) -> bool {
        let many = context.config.limits.many;
        let waiters = self.waits.places.len();
        waiters >= many && waiters * many >= self.facts.length
    }

    pub(super) fn may_share_list(&self) -> bool {
        match self.waits.shared_list {
            SharedList::Answered => true,
            failed @ SharedList::Failed { .. } => !failed.asks_for_less() && !self.facts.length_is_doubted,
        }
    }

    /// Returns whether a list of all keys has reached up to a place.
    pub(super) fn is_listed(&self, (created, id): (Revision, PlaceId)) -> bool {
        self.line.complete_for(self.places[&id].rule).until >= created - 1
    }

    /// Returns the digits of the last part that was listed for a place.
    pub(super) fn last_part(&self, id: PlaceId) -> Option<usize> {
        self.waits.part.filter(|part| part.place == id).map(|part| part.digits)
    }

    /// Returns the digits of the part that a place lists next, or `None` if it lists all keys.
    pub(super) fn next_part(&self, context: &Context, first @ (_, id): (Revision, PlaceId)) -> Option<usize> {
        let skips_parts = self.has_many_waiters(context) && !self.waits.shared_list.asks_for_less();
        if !self.is_long(context) || self.is_listed(first) || skips_parts {
            return None;
        }
        match self.last_part(id) {
            None => Some(2),
            Some(2) => Some(1),
            Some(_) => None,
        }
    }

    /// Returns the request that lists the next part, or all keys.
    pub(super) fn next_list(
        &self,
        context: &Context,
        first @ (until, id): (Revision, PlaceId),
        limit: usize,
        values: bool,
    ) -> Op {
        let rule = self.places[&id].rule;
        let lists_own_key = rule.waits_for().contains(&rule.lane());
        let as_of = (self.facts.arriving == Some(id) && lists_own_key).then_some(until);
        let select = |reserve| Selection { until, limit: limit.saturating_mul(reserve), values, as_of };
        match self.next_part(context, first) {
            Some(digits) => Op::ListPart(select(RESERVE_OF_PART), digits),
            None if self.is_long(context) => Op::List(select(RESERVE_OF_WHOLE)),
            None => Op::List(select(1)),
        }
    }

    /// Returns whether a list of the past has the key that the session created at that revision. If not, the list may
    /// be from a history that was rewound, and has grown beyond that revision again.
    pub(super) fn shows_own_key(&self, Listing { at, keys, .. }: &Listing) -> bool {
        keys.iter().any(|listed| listed.created == *at && self.owners.contains_key(&listed.key))
    }

    pub(super) fn part_listed(&mut self, context: &mut Context, part: Part, Listing { at, keys, .. }: Listing) {
        for listed in keys {
            self.saw(context, listed, at);
        }
        self.waits.part = Some(part);
    }

    /// Adds up the weights of the keys before a place that no list of all keys has reached.
    pub(super) fn outlook_by_part(&self, first @ (_, id): (Revision, PlaceId)) -> Outlook {
        if self.last_part(id).is_none() {
            return Outlook::Unknown;
        }
        let rule = self.places[&id].rule;
        let mut weight = 0;
        let mut by = Vec::new();
        for listed in self.older_keys(first) {
            weight += rule.weigh(listed.stated);
            by.push(listed.clone());
            if !rule.has_room(weight) {
                return Outlook::Blocked { by, is_enough: true };
            }
        }
        Outlook::Unknown
    }

    /// Returns the keys that a place waits for, the newest first. A part removes no key from the line. So until all
    /// keys are listed, a key counts only if it was seen after the place entered.
    pub(super) fn older_keys(&self, first: (Revision, PlaceId)) -> impl Iterator<Item = &Listed> {
        self.older_keys_among(Among::All, first)
    }

    pub(super) fn older_keys_among(
        &self,
        among: Among,
        first @ (created, id): (Revision, PlaceId),
    ) -> impl Iterator<Item = &Listed> {
        let rule = self.places[&id].rule;
        let is_listed = self.is_listed(first);
        let span = Span { since: self.released_for(created, rule), until: created - 1 };
        let older = self.line.ahead(among, rule, span);
        older.filter(move |listed| is_listed || self.line.seen(&listed.key) >= created)
    }

    /// Finds out which keys before a place were deleted while no watch covered them.
    pub(super) fn close_gaps(&mut self, context: &mut Context, first @ (_, id): (Revision, PlaceId)) {
        if !self.is_long(context) && self.facts.arriving != Some(id) {
            return self.list(context, first);
        }
        let has_gap = |key: &Key| {
            if self.waits.watches.contains_key(key) {
                self.cover(key, self.line.seen(key)) == Cover::Late
            } else {
                self.is_probably_gone(key)
            }
        };
        let others = self.older_keys(first).map(|listed| &listed.key).filter(|key| !self.owners.contains_key(*key));
        let most = self.room_beside_own_key(context);
        // The watched keys are among the nearest. Without this limit, each new first waiter could walk the whole queue.
        let nearest = others.take(self.waits.watches.len() + most);
        let mut keys: Vec<Key> = nearest.filter(|key| has_gap(key)).take(most).cloned().collect();
        keys.push(self.places[&id].key.clone());
        self.read(context, id, Op::Probe(keys));
    }

    /// Returns how many keys a probe can have beside that of its place.
    pub(super) fn room_beside_own_key(&self, context: &Context) -> usize {
        self.chunk_size(context).max(2) - 1
    }

    pub(super) fn probed(&mut self, context: &mut Context, asked: &[Key], Listing { at, keys, .. }: Listing) {
        for key in asked {
            match keys.iter().find(|listed| listed.key == *key) {
                Some(listed) => {
                    self.saw(context, listed.clone(), at);
                }
                None => self.gone(context, key, Absence { until: at, at }),
            }
        }
        self.facts.cause = Some(Cause::List);
    }

    pub(super) fn learn_length(&mut self, length: usize) {
        self.facts.length = length;
        self.facts.length_is_doubted = false;
    }
}
