//! The keys of a queue that may exist, in the order of their creation.
//!
//! 1. A key that was deleted never counts again: a new key of the same name has a newer create revision.
//! 2. No key can be created in the past. So a list of all keys up to some revision stays complete, whatever is lost or
//!    delayed afterwards. Its keys can only vanish.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::iter::from_fn;

use super::messages::{Listed, RequestId};
use super::rule::{Lane, Rule};
use crate::name::{Key, Revision};

#[derive(Default)]
pub(super) struct Line {
    /// One row for each lane, and one for [`GIVEN`] keys. So nobody has to walk past keys that it does not wait for.
    rows: [BTreeSet<(Revision, Key)>; 3],
    index: HashMap<Key, Box<Known>>,
    /// For each lane, the create revisions of which the line has all keys.
    complete: [Span; 2],
    /// Deletions that the replies on their way may not know.
    deleted: HashMap<Key, Absence>,
    /// The same in their order, each with the last request that was sent before.
    deletions: VecDeque<(RequestId, Key, Revision)>,
}

/// The row of the session's own keys whose holders have handed over. Only candidates wait for them.
const GIVEN: usize = 2;

struct Known {
    listed: Listed,
    row: usize,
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

impl Line {
    /// Notes that a key existed at a revision. Fails if it is known to be gone, with a revision at which it was.
    pub(super) fn saw(&mut self, listed: Listed, at: Revision) -> Result<(), Revision> {
        let Listed { created, ref key, .. } = listed;
        if let Some(gone) = self.deleted.get(key).filter(|gone| created <= gone.until) {
            return Err(gone.at);
        }
        match self.index.get_mut(key) {
            Some(known) if known.listed.created != created => return Err(known.listed.created),
            Some(known) => (known.listed, known.seen) = (listed, known.seen.max(at)),
            None => {
                let row = Lane::of(key) as usize;
                self.rows[row].insert((created, key.clone()));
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
        let created = self.created(key).filter(|created| *created <= until)?;
        let known = self.index.remove(key)?;
        self.rows[known.row].remove(&(created, key.clone()));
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

    /// The holder of this key has handed over.
    pub(super) fn give(&mut self, key: &Key) {
        let known = self.index.get_mut(key).expect("the line has the key of every holder");
        let entry = self.rows[known.row].take(&(known.listed.created, key.clone()));
        self.rows[GIVEN].extend(entry);
        known.row = GIVEN;
    }

    /// Notes that the line has all keys of a lane in a span. Forgets the older keys of others: nobody watches them, so
    /// they would pile up.
    pub(super) fn complete(&mut self, lane: Lane, span: Span, is_own: impl Fn(&Key) -> bool) {
        let known = &mut self.complete[lane as usize];
        let until = if known.since <= span.until { known.until.max(span.until) } else { span.until };
        *known = Span { until, ..span };
        let older = self.row(lane as usize, Span { since: 0, until: span.since });
        for key in older.map(|listed| listed.key.clone()).filter(|key| !is_own(key)).collect::<Vec<_>>() {
            self.remove(&key, span.since);
        }
    }

    /// Notes that the session's own key is the only one that a revision has created.
    pub(super) fn extend(&mut self, created: Revision) {
        self.complete.iter_mut().filter(|span| span.until == created - 1).for_each(|span| span.until = created);
    }

    /// Keeps only the session's own keys, and marks them as unseen.
    pub(super) fn forget(&mut self, is_own: impl Fn(&Key) -> bool) {
        self.rows.iter_mut().for_each(|row| row.retain(|(_, key)| is_own(key)));
        self.index.retain(|key, _| is_own(key));
        self.index.values_mut().for_each(|known| known.seen = 0);
        (self.complete, self.deleted, self.deletions) = Default::default();
    }

    /// Returns where the line has all keys that a rule waits for.
    pub(super) fn complete_for(&self, rule: Rule) -> Span {
        let spans = rule.waits_for().iter().map(|lane| self.complete[*lane as usize]);
        spans.reduce(|a, b| Span { since: a.since.max(b.since), until: a.until.min(b.until) }).unwrap_or_default()
    }

    /// Returns the keys of a span that a rule waits for, the newest first.
    pub(super) fn ahead(&self, rule: Rule, span: Span) -> impl Iterator<Item = &Listed> {
        let counts = [true, rule.waits_for().contains(&Lane::Readers), !rule.hands_over()];
        let mut rows = [0, 1, GIVEN].map(|row| counts[row].then(|| self.row(row, span).rev().peekable()));
        from_fn(move || {
            let heads = rows.iter_mut().flatten().filter_map(|row| Some((row.peek()?.created, row)));
            heads.max_by_key(|(created, _)| *created)?.1.next()
        })
    }

    /// Returns the keys of a lane and a span that were not seen at the revision `at` or later.
    pub(super) fn unseen(&self, lane: Lane, span: Span, at: Revision) -> Vec<(Key, Revision)> {
        let unseen = self.row(lane as usize, span).filter(|listed| self.seen(&listed.key) < at);
        unseen.map(|listed| (listed.key.clone(), listed.created)).collect()
    }

    pub(super) fn created(&self, key: &Key) -> Option<Revision> {
        self.index.get(key).map(|known| known.listed.created)
    }

    /// Returns the newest revision at which a key is known to have existed, or 0.
    pub(super) fn seen(&self, key: &Key) -> Revision {
        self.index.get(key).map_or(0, |known| known.seen)
    }

    pub(super) fn is_given(&self, key: &Key) -> bool {
        self.index.get(key).is_some_and(|known| known.row == GIVEN)
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    fn row(&self, row: usize, Span { since, until }: Span) -> impl DoubleEndedIterator<Item = &Listed> {
        let after = |revision: Revision| (revision + 1, Key::default());
        self.rows[row].range(after(since)..after(until.max(since))).map(|(_, key)| &self.index[key].listed)
    }
}
