//! Keys, their versions, and the history of their changes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::name::{Key, Revision};

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) key: Key,
    pub(crate) value: Arc<[u8]>,
    pub(crate) created: Revision,
    pub(crate) modified: Revision,
    pub(crate) version: i64,
    /// 0 for none.
    pub(crate) lease: i64,
}

/// A put, or a deletion where nothing comes after.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) at: Revision,
    pub(crate) key: Key,
    pub(crate) before: Option<Arc<Record>>,
    pub(crate) after: Option<Arc<Record>>,
}

/// A key or a range of keys, by etcd's rule: an empty end means the key alone, an end of one zero byte means all keys
/// from there on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRange<'a> {
    key: &'a [u8],
    end: &'a [u8],
}

/// The records at one revision, by key.
pub(crate) type Records = BTreeMap<Key, Arc<Record>>;

/// The keys of one cluster.
///
/// The whole history is kept. Compaction only moves the revision below which etcd refuses to read, so that the history
/// can be rewound to any revision.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) live: Records,
    pub(crate) log: Vec<Change>,
    /// Reads of keys alone leave their leases out, as etcd 3.7.0 to 3.7.5 do (etcd #22209).
    pub(crate) hides_leases: bool,
}

/// The changes of one transaction, which share one revision.
pub(crate) struct Write<'a> {
    pub(crate) store: &'a mut Store,
    begun: usize,
}

impl<'a> KeyRange<'a> {
    pub(crate) fn new(key: &'a [u8], end: &'a [u8]) -> Self {
        Self { key, end }
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        match self.end {
            [] => key == self.key,
            [0] => key >= self.key,
            end => key >= self.key && key < end,
        }
    }

    pub(crate) fn of(self, records: &Records) -> impl Iterator<Item = &Arc<Record>> {
        let end = match self.end {
            [] => Bound::Included(self.key),
            [0] => Bound::Unbounded,
            // A range that ends before it begins is empty.
            end => Bound::Excluded(end.max(self.key)),
        };
        let begin = if self.end == self.key { Bound::Excluded(self.key) } else { Bound::Included(self.key) };
        let is_empty = !self.end.is_empty() && self.end != [0] && self.end <= self.key;
        let found = (!is_empty).then(|| records.range::<[u8], _>((begin, end)).map(|(_, record)| record));
        found.into_iter().flatten()
    }
}

impl Store {
    /// As an etcd that has just been started for the first time.
    pub(crate) fn new() -> Self {
        Self { revision: 1, compacted: -1, live: Records::new(), log: Vec::new(), hides_leases: false }
    }

    pub(crate) fn write(&mut self) -> Write<'_> {
        Write { begun: self.log.len(), store: self }
    }

    /// The changes from `revision` on.
    pub(crate) fn since(&self, revision: Revision) -> &[Change] {
        &self.log[self.log.partition_point(|change| change.at < revision)..]
    }

    /// The records as they were at `revision`.
    pub(crate) fn past(&self, revision: Revision) -> Records {
        let mut records = self.live.clone();
        for change in self.since(revision + 1).iter().rev() {
            match &change.before {
                Some(before) => records.insert(change.key.clone(), before.clone()),
                None => records.remove(&change.key),
            };
        }
        records
    }

    /// Forgets what came after `revision`.
    pub(crate) fn rewind(&mut self, revision: Revision) {
        self.live = self.past(revision);
        self.log.truncate(self.log.partition_point(|change| change.at <= revision));
        self.revision = revision;
        self.compacted = self.compacted.min(revision);
    }
}

impl Write<'_> {
    /// The revision that a reader inside the transaction sees: the next one, as soon as anything has changed.
    pub(crate) fn revision(&self) -> Revision {
        self.store.revision + Revision::from(self.store.log.len() > self.begun)
    }

    /// Returns what stood there before.
    pub(crate) fn put(&mut self, key: &[u8], value: Arc<[u8]>, lease: i64) -> Option<Arc<Record>> {
        let at = self.store.revision + 1;
        let before = self.store.live.get(key).cloned();
        let (key, created, version) = match &before {
            Some(before) => (before.key.clone(), before.created, before.version + 1),
            None => (Key::from(key), at, 1),
        };
        let after = Arc::new(Record { key: key.clone(), value, created, modified: at, version, lease });
        self.store.live.insert(key.clone(), after.clone());
        self.store.log.push(Change { at, key, before: before.clone(), after: Some(after) });
        before
    }

    /// Returns what was deleted.
    pub(crate) fn delete(&mut self, span: KeyRange<'_>) -> Vec<Arc<Record>> {
        let deleted: Vec<_> = span.of(&self.store.live).cloned().collect();
        let at = self.store.revision + 1;
        for record in &deleted {
            self.store.live.remove(&record.key);
            self.store.log.push(Change { at, key: record.key.clone(), before: Some(record.clone()), after: None });
        }
        deleted
    }
}

/// The transaction is over: whoever comes next sees its revision.
impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.store.revision = self.revision();
    }
}
