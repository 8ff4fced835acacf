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

use super::{Context, Place, Queue, Stage};
use crate::engine::line::Span;
use crate::engine::messages::{ALL, Listed, Op, Output, PlaceEvent, PlaceId};
use crate::engine::rule::{Lane, Rule};
use crate::name::{Key, Revision};

/// What the line says about a place that waits.
enum Outlook {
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
enum Cover {
    Whole,
    /// The watch began after the key was last seen.
    Late,
    NotYet,
}

impl Queue {
    /// Lets all hold who can, and sees to it that the next one hears when it can.
    pub(super) fn serve_waiters(&mut self, context: &mut Context) {
        while let Some((created, id)) = self.first() {
            let rule = self.places[&id].rule;
            match self.outlook(created, rule) {
                Outlook::Free if self.surely_exists(id) => {
                    self.advance(id, Stage::Holds);
                    if rule.is_exclusive() {
                        // A place that has entered right after it needs no list.
                        self.line.extend(created);
                        self.facts.is_familiar = rule.hands_over();
                    }
                    self.waits.open_lists = 0;
                    context.tell(id, PlaceEvent::Granted(self.facts.cause));
                    continue;
                }
                // The reply to a deletion will show that the lease lives, for less than a list of all own keys.
                Outlook::Free if self.own_cover(id) == Cover::Whole && !self.exits.batches.is_empty() => {}
                Outlook::Free => self.read(context, id, Op::Check(rule.lane())),
                Outlook::Blocked { by, is_enough } => self.follow(context, (created, id), &by, is_enough),
                // One list serves all places that wait by now.
                Outlook::Unknown if self.waits.places.len() > 1 && self.line.complete_for(rule).until < created - 1 => {
                    self.read(context, id, Op::List { until: Revision::MAX, limit: ALL, values: true });
                }
                Outlook::Unknown => self.list(context, (created, id)),
            }
            return self.watch_lane(context, rule.lane(), None);
        }
        self.waits.untold.clear();
        self.waits.open_lists = 0;
        self.watch_only(context, &[]);
        self.ask(context, None);
    }

    /// Adds up the weights of the keys before a place, the newest first.
    fn outlook(&self, created: Revision, rule: Rule) -> Outlook {
        let Span { since, until } = self.line.complete_for(rule);
        if until < created - 1 {
            return Outlook::Unknown;
        }
        let released =
            Some(self.facts.released).filter(|released| rule.hands_over() && *released < created).unwrap_or(0);
        let has_all = since <= released;
        let mut ahead = self.line.ahead(rule, Span { since: since.max(released), until: created - 1 });
        let (mut weight, mut by) = (0_u32, Vec::new());
        while rule.has_room(weight) {
            let Some(next) = ahead.next() else { return if has_all { Outlook::Free } else { Outlook::Unknown } };
            weight = weight.saturating_add(rule.weigh(next.stated));
            by.push(next.clone());
        }
        // One more than necessary: when that one goes, a list shows in time that the other is the last. A receipt
        // would prove the same.
        let wants_spare = rule.is_exclusive() && (by[0].seal.is_none() || !rule.hands_over());
        let spare = ahead.next().filter(|_| wants_spare);
        by.extend(spare.cloned());
        Outlook::Blocked { by, is_enough: has_all || !wants_spare || spare.is_some() }
    }

    /// Returns whether the key of a place has outlived those before it: a reply has shown that, or a watch would have
    /// told otherwise. Watches have no order among each other, so no watch proves that the lease has not just ended.
    fn surely_exists(&self, id: PlaceId) -> bool {
        let (Place { key, rule, .. }, facts) = (&*self.places[&id], &self.facts);
        let given = if rule.hands_over() { 0 } else { facts.given };
        let was_shown = self.line.seen(key) >= facts.as_of.max(given) && facts.new_receipt.is_none();
        facts.alive >= facts.alarm.max(given) && (was_shown || self.own_cover(id) == Cover::Whole)
    }

    /// Watches the keys that are in the way of the first place, and reads what the watches cannot tell.
    fn follow(&mut self, context: &mut Context, first: (Revision, PlaceId), by: &[Listed], mut is_enough: bool) {
        let (id, rule) = (first.1, self.places[&first.1].rule);
        self.vet(id, by);
        for id in take(&mut self.waits.untold).into_iter().filter(|id| self.places.contains_key(id)) {
            context.tell(id, PlaceEvent::Behind);
        }
        if let Some(stray) = by.iter().find(|listed| listed.lease == 0)
            && self.waits.stray.replace((id, stray.created)) != Some((id, stray.created))
        {
            context.tell(id, PlaceEvent::Stray(stray.key.clone(), stray.created));
        }
        self.ask(context, by.first().filter(|newest| rule.hands_over() && newest.lease != context.config.lease));
        self.watch_only(context, by);
        let is_new = self.waits.followed.replace(id) != Some(id);
        let mut cover = Cover::Whole;
        for Listed { key, .. } in by.iter().filter(|listed| !self.owners.contains_key(&listed.key)) {
            if let Entry::Vacant(watch) = self.waits.watches.entry(key.clone()) {
                // A newer key has gone, so this one has probably gone before.
                if !is_new && self.line.seen(key) < self.facts.as_of {
                    is_enough = false;
                    continue;
                }
                watch.insert(None);
                let is_own = self.own.contains(key);
                context.outputs.push(if is_own {
                    Output::WatchOwn(key.clone(), None)
                } else {
                    Output::Watch(key.clone())
                });
            }
            cover = cover.max(self.cover(key, self.line.seen(key)));
        }
        if !is_enough {
            return self.list(context, first);
        }
        self.waits.open_lists = 0;
        // One read for all watches, when the last of them has begun.
        match (cover, self.own_cover(id)) {
            (Cover::Late, Cover::Whole | Cover::Late) => self.list(context, first),
            (Cover::Whole, Cover::Late) => self.read(context, id, Op::Check(rule.lane())),
            _ => {}
        }
    }

    fn list(&mut self, context: &mut Context, (until, id): (Revision, PlaceId)) {
        // Enough to fill the lock, the own key, a spare, one to be cut off, and the keys that were handed over. Keys of
        // other names may take their room, so the next list is longer if this one leaves the question open.
        let limit = self.places[&id].rule.permits as usize + 3 + self.places.len() - self.waits.places.len();
        let limit = limit.saturating_mul(4_usize.saturating_pow(self.waits.open_lists));
        // Values tell kinds, weights and seals.
        let values = !self.facts.is_familiar || !self.places[&id].rule.is_exclusive() || context.config.is_direct;
        self.read(context, id, Op::List { until, limit, values });
    }

    fn read(&mut self, context: &mut Context, id: PlaceId, op: Op) {
        if self.waits.read.is_none() && context.turns > 0 {
            self.waits.read = Some((self.send(context, id, op), 0));
        }
    }

    /// Asks the owner of this key for its receipt, if it gives one, and nobody else.
    pub(super) fn ask(&mut self, context: &mut Context, newest: Option<&Listed>) {
        let wanted = newest.and_then(|newest| Some((&newest.key, newest.created, newest.seal.as_ref()?)));
        let asked = wanted.map(|(key, created, _)| (key.clone(), created));
        if asked != self.waits.asked {
            context.outputs.extend(std::mem::replace(&mut self.waits.asked, asked).map(|(key, _)| Output::Unask(key)));
            context.outputs.extend(wanted.map(|(key, created, seal)| Output::Ask(key.clone(), created, seal.clone())));
        }
    }

    /// Closes the watches of all other keys. Those of the session's own stay open while it has places.
    pub(super) fn watch_only(&mut self, context: &mut Context, wanted: &[Listed]) {
        let mut wanted: Vec<&Key> = wanted.iter().map(|listed| &listed.key).collect();
        wanted.sort_unstable();
        self.waits.watches.retain(|key, _| {
            let is_needed = wanted.binary_search(&key).is_ok() || self.own.contains(key) && !self.places.is_empty();
            context.outputs.extend((!is_needed).then(|| Output::Unwatch(key.clone())));
            is_needed
        });
    }

    // The session's own keys.

    pub(super) fn age_places(&mut self) {
        self.waits.young.rotate_right(1);
        for id in take(&mut self.waits.young[0]) {
            if let Some(Place { stage: Stage::Waits(_) | Stage::Holds, key, rule, .. }) =
                self.places.get(&id).map(Box::as_ref)
            {
                let since = self.waits.unwatched[rule.lane() as usize].get_or_insert(Revision::MAX);
                *since = self.line.seen(key).min(*since);
            }
        }
    }

    /// Sees to it that every place that is not young hears if somebody deletes its key.
    pub(super) fn watch_own_keys(&mut self, context: &mut Context) {
        let Some(id) = self.first().map(|(_, id)| id).or(self.places.keys().next().copied()) else {
            return self.waits.unwatched = [None; 2];
        };
        for lane in Lane::BOTH {
            let Some(since) = self.waits.unwatched[lane as usize] else { continue };
            // Nobody waits for this watch, so it may begin in the past.
            self.watch_lane(context, lane, (since > 0).then_some(since));
            match self.cover(&self.own[lane as usize], since) {
                Cover::Whole => self.waits.unwatched[lane as usize] = None,
                Cover::Late => self.read(context, id, Op::Check(lane)),
                Cover::NotYet => {}
            }
        }
    }

    fn watch_lane(&mut self, context: &mut Context, lane: Lane, after: Option<Revision>) {
        if let Entry::Vacant(watch) = self.waits.watches.entry(self.own[lane as usize].clone()) {
            context.outputs.push(Output::WatchOwn(watch.key().clone(), after));
            watch.insert(None);
        }
    }

    fn own_cover(&self, id: PlaceId) -> Cover {
        let Place { key, rule, .. } = &*self.places[&id];
        self.cover(&self.own[rule.lane() as usize], self.line.seen(key))
    }

    fn cover(&self, watch: &Key, seen: Revision) -> Cover {
        match self.waits.watches.get(watch) {
            Some(Some(from)) if *from <= seen => Cover::Whole,
            Some(Some(_)) => Cover::Late,
            _ => Cover::NotYet,
        }
    }
}
