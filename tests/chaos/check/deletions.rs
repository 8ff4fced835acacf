//! When each key vanished, as the store has it.

use std::collections::HashMap;

use super::{Facts, Life};
use crate::history::{DIRECTOR, Nanos, What};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deletion {
    pub(super) revision: i64,
    pub(super) at: Nanos,
}

pub(super) struct Deletions<'a>(HashMap<&'a str, Vec<Deletion>>);

impl<'a> Deletions<'a> {
    pub(super) fn of(facts: &'a Facts) -> Self {
        let mut keys: HashMap<&str, Vec<Deletion>> = HashMap::new();
        for event in facts.events.iter().filter(|event| event.by == DIRECTOR) {
            if let What::Deleted { revision, key } = &event.what {
                keys.entry(key).or_default().push(Deletion { revision: *revision, at: event.at });
            }
        }
        Self(keys)
    }

    /// The one that ended a hold or a wait. Earlier and later ones are of other uses of the key.
    pub(super) fn of_life(&self, life: &Life) -> Option<Deletion> {
        let deletions = self.0.get(life.key.as_str()).into_iter().flatten().copied();
        deletions.filter(|deletion| deletion.revision > life.hold.token).min()
    }

    /// Whether the key was deleted together with its lease.
    pub(super) fn is_with_lease(&self, life: &Life, revision: i64) -> bool {
        let session_key = Facts::session_key_of(&life.key);
        let deletions = session_key.and_then(|session_key| self.0.get(session_key.as_str())).into_iter().flatten();
        deletions.into_iter().any(|deletion| deletion.revision == revision)
    }
}
