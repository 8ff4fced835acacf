//! The keys in directories that are no queue: the data of other programs.
//!
//! Such a key blocks a lock as soon as somebody asks for the name of its directory, so the model has to know it. It
//! keeps no value, and never walks through these keys.

use std::collections::BTreeMap;

use crate::cluster::queues::Place;

/// By the name of the directory, and the key.
#[derive(Debug, Default)]
pub(super) struct Others(BTreeMap<(Box<str>, Box<[u8]>), Place>);

impl Others {
    pub(super) fn put(&mut self, name: &str, place: Place) {
        self.0.insert((name.into(), place.key.clone()), place.unread());
    }

    pub(super) fn remove(&mut self, name: &str, key: &[u8]) -> Option<Place> {
        self.0.remove(&(name.into(), key.into()))
    }

    /// Returns the keys directly below `name`.
    pub(super) fn keys(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let from = self.0.range((name.into(), Box::default())..);
        from.map_while(move |((directory, key), _)| (**directory == *name).then_some(&**key))
    }

    /// Removes the keys directly below `name`.
    pub(super) fn take(&mut self, name: &str) -> Vec<Place> {
        let keys: Vec<_> = self.keys(name).map(<[u8]>::to_vec).collect();
        keys.iter().filter_map(|key| self.remove(name, key)).collect()
    }
}
