//! The keys of a queue that may exist, in the order of their creation.
//!
//! 1. A key that was deleted never counts again: a new key of the same name has a newer create revision.
//! 2. No key can be created in the past. So a list of all keys up to some revision stays complete, whatever is lost or
//!    delayed afterwards. Its keys can only vanish.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::iter::from_fn;
use std::mem::replace;

use super::messages::{Listed, RequestId};
use super::rule::{Lane, PerLane, Rule};
use crate::name::{Key, Revision};

/// When a key was last seen, if no reply has shown it since the watch stream was interrupted. It is older than every
/// revision.
pub(super) const UNSEEN_REVISION: Revision = 0;

#[derive(Default)]
pub(super) struct Line {
    /// The keys are kept in separate [rows](Row). So nobody has to walk past keys that it does not wait for.
    lanes: PerLane<Keys>,
    handed_over: Keys,
    index: HashMap<Key, Box<Known>>,
    /// For each lane, the create revisions of which the line has all keys.
    complete: PerLane<Span>,
    /// Deletions that the replies on their way may not know.
    deleted: HashMap<Key, Absence>,
    /// The same in their order, each with the last request that was sent before.
    deletions: VecDeque<(RequestId, Key, Revision)>,
}

/// Keys by their create revisions.
#[derive(Default)]
struct Keys {
    all: BTreeSet<(Revision, Key)>,
    /// Each new waiter asks for these, and must not walk the whole queue for that.
    leaseless: BTreeSet<(Revision, Key)>,
}

/// Which keys a walk through the line visits.
#[derive(Clone, Copy)]
pub(super) enum Among {
    All,
    /// Those that may have no lease.
    Leaseless,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Row {
    Lane(Lane),
    /// The session's own keys whose places have handed over. Only candidates wait for them.
    HandedOver,
}

#[derive(Clone)]
struct Known {
    listed: Listed,
    row: Row,
    seen: Revision,
}

/// At the revision `at`, no key of a name existed that was created up to `until`.
#[derive(Clone, Copy)]
pub(super) struct Absence {
    pub(super) until: Revision,
    pub(super) at: Revision,
}

/// After `since`, and up to `until`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Span {
    pub(super) since: Revision,
    pub(super) until: Revision,
}

impl Keys {
    fn insert(&mut self, Listed { created, key, lease, .. }: &Listed) {
        self.all.insert((*created, key.clone()));
        if *lease == 0 {
            self.leaseless.insert((*created, key.clone()));
        }
    }

    fn remove(&mut self, Listed { created, key, .. }: &Listed) {
        let entry = (*created, key.clone());
        self.all.remove(&entry);
        self.leaseless.remove(&entry);
    }
}

impl Line {
    /// Notes that a key existed at a revision. Fails if it is known to be gone, with a revision at which it was.
    pub(super) fn saw(&mut self, listed: Listed, at: Revision) -> Result<(), Revision> {
        let Listed { created, ref key, .. } = listed;
        if let Some(gone) = self.deleted.get(key).filter(|gone| created <= gone.until) {
            return Err(gone.at);
        }
        match self.index.get_mut(key) {
            Some(known) if known.listed.created != created => return Err(known.listed.created),
            Some(known) => {
                known.seen = known.seen.max(at);
                let before = replace(&mut known.listed, listed);
                // A list without values may have left the lease out.
                if before.lease != known.listed.lease {
                    let Known { listed, row, .. } = Known::clone(known);
                    self.row_mut(row).remove(&before);
                    self.row_mut(row).insert(&listed);
                }
            }
            None => {
                let row = Row::Lane(Lane::of(key));
                self.row_mut(row).insert(&listed);
                self.index.insert(key.clone(), Box::new(Known { listed, row, seen: at }));
            }
        }
        Ok(())
    }

    /// Keeps a deletion in mind for the replies to the requests up to `last_sent`.
    pub(super) fn remember(&mut self, key: &Key, gone: Absence, last_sent: RequestId) {
        if self.deleted.get(key).is_none_or(|known| known.until < gone.until) {
            self.deleted.insert(key.clone(), gone);
            self.deletions.push_back((last_sent, key.clone(), gone.until));
        }
    }

    /// Removes the key of this name if it was created up to `until`.
    pub(super) fn remove(&mut self, key: &Key, until: Revision) -> Option<Listed> {
        self.created(key).filter(|created| *created <= until)?;
        let known = self.index.remove(key)?;
        self.row_mut(known.row).remove(&known.listed);
        Some(known.listed)
    }

    /// Forgets the deletions that this request and all later ones know.
    pub(super) fn forget_deletions(&mut self, oldest: RequestId) {
        let known = self.deletions.partition_point(|(request, ..)| *request < oldest);
        for (_, key, until) in self.deletions.drain(..known) {
            if self.deleted.get(&key).is_some_and(|gone| gone.until == until) {
                self.deleted.remove(&key);
            }
        }
    }

    /// The holder of this key has handed over, or its waiter has given up.
    pub(super) fn hand_off(&mut self, key: &Key) {
        let known = self.index.get_mut(key).expect("the line has the key of every place that has entered");
        let listed = known.listed.clone();
        let before = replace(&mut known.row, Row::HandedOver);
        self.row_mut(before).remove(&listed);
        self.handed_over.insert(&listed);
    }

    /// Notes that the line has all keys of a lane in a span. Forgets the older keys of others: nobody watches them, so
    /// they would pile up.
    pub(super) fn complete(&mut self, lane: Lane, span: Span, is_own: impl Fn(&Key) -> bool) {
        let known = &mut self.complete[lane];
        let until = if known.since <= span.until { known.until.max(span.until) } else { span.until };
        *known = Span { until, ..span };
        let older = self.row(Row::Lane(lane), Among::All, Span { since: 0, until: span.since });
        for key in older.map(|listed| listed.key.clone()).filter(|key| !is_own(key)).collect::<Vec<_>>() {
            self.remove(&key, span.since);
        }
    }

    /// Notes that the session's own key is the only one in this queue that a revision has created.
    pub(super) fn extend(&mut self, created: Revision) {
        for lane in Lane::BOTH {
            let span = &mut self.complete[lane];
            if span.until == created - 1 {
                span.until = created;
            }
        }
    }

    /// Keeps only the session's own keys, and marks them as unseen.
    pub(super) fn forget(&mut self, is_own: impl Fn(&Key) -> bool) {
        for row in [&mut self.lanes.plain, &mut self.lanes.readers, &mut self.handed_over] {
            row.all.retain(|(_, key)| is_own(key));
            row.leaseless.retain(|(_, key)| is_own(key));
        }
        self.index.retain(|key, _| is_own(key));
        for known in self.index.values_mut() {
            known.seen = UNSEEN_REVISION;
        }
        self.complete = PerLane::default();
        self.deleted = HashMap::new();
        self.deletions = VecDeque::new();
    }

    /// Returns where the line has all keys that a rule waits for.
    pub(super) fn complete_for(&self, rule: Rule) -> Span {
        let spans = rule.waits_for().iter().map(|lane| self.complete[*lane]);
        spans.reduce(|a, b| Span { since: a.since.max(b.since), until: a.until.min(b.until) }).unwrap_or_default()
    }

    /// Returns the keys of a span that a rule waits for, the newest first.
    pub(super) fn ahead(&self, among: Among, rule: Rule, span: Span) -> impl Iterator<Item = &Listed> {
        let newest_first = |row| self.row(row, among, span).rev().peekable();
        let mut rows = [
            Some(newest_first(Row::Lane(Lane::Plain))),
            rule.waits_for().contains(&Lane::Readers).then(|| newest_first(Row::Lane(Lane::Readers))),
            (!rule.hands_over()).then(|| newest_first(Row::HandedOver)),
        ];
        from_fn(move || {
            let heads = rows.iter_mut().flatten().filter_map(|row| Some((row.peek()?.created, row)));
            let (_, newest) = heads.max_by_key(|(created, _)| *created)?;
            newest.next()
        })
    }

    /// Returns the keys of a lane and a span that were not seen at the revision `at` or later.
    pub(super) fn unseen(&self, lane: Lane, span: Span, at: Revision) -> Vec<(Key, Revision)> {
        let unseen = self.row(Row::Lane(lane), Among::All, span).filter(|listed| self.seen(&listed.key) < at);
        unseen.map(|listed| (listed.key.clone(), listed.created)).collect()
    }

    pub(super) fn created(&self, key: &Key) -> Option<Revision> {
        self.index.get(key).map(|known| known.listed.created)
    }

    /// Returns the newest revision at which a key is known to have existed, or [`UNSEEN_REVISION`].
    pub(super) fn seen(&self, key: &Key) -> Revision {
        self.index.get(key).map_or(UNSEEN_REVISION, |known| known.seen)
    }

    pub(super) fn is_handed_over(&self, key: &Key) -> bool {
        self.index.get(key).is_some_and(|known| known.row == Row::HandedOver)
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    fn row(&self, row: Row, among: Among, Span { since, until }: Span) -> impl DoubleEndedIterator<Item = &Listed> {
        let after = |revision: Revision| (revision + 1, Key::default());
        let keys = match row {
            Row::Lane(lane) => &self.lanes[lane],
            Row::HandedOver => &self.handed_over,
        };
        let keys = match among {
            Among::All => &keys.all,
            Among::Leaseless => &keys.leaseless,
        };
        keys.range(after(since)..after(until.max(since))).map(|(_, key)| &self.index[key].listed)
    }

    fn row_mut(&mut self, row: Row) -> &mut Keys {
        match row {
            Row::Lane(lane) => &mut self.lanes[lane],
            Row::HandedOver => &mut self.handed_over,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const KEYS: [&str; 6] = ["q/a", "q/b", "q/c", "q/r-a", "q/r-b", "q/stray"];

    proptest! {
        #[test]
        fn the_leaseless_keys_are_those_that_a_whole_walk_finds(steps in vec((0..8, 0..KEYS.len(), 0..2_i64), ..40)) {
            let mut line = Line::default();
            for (step, index, lease) in steps {
                let key = Key::from(KEYS[index].as_bytes());
                let created = index as Revision + 1;
                match step {
                    0 => drop(line.remove(&key, created)),
                    1 if line.created(&key).is_some() => line.hand_off(&key),
                    2 => line.forget(|other| *other <= key),
                    _ => line.saw(Listed { key, created, lease, stated: None, seal: None }, created).unwrap(),
                }
                for rule in [Rule::MUTEX, Rule::READ, Rule::ELECTION] {
                    let walk = |among| line.ahead(among, rule, Span { since: 1, until: 6 });
                    let walked = walk(Among::All).filter(|listed| listed.lease == 0).map(|listed| &listed.key);
                    prop_assert!(walked.eq(walk(Among::Leaseless).map(|listed| &listed.key)));
                }
            }
        }
    }
}
