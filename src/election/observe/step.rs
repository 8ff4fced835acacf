//! What an observer makes of what it hears. No I/O.

use std::collections::BTreeMap;

use crate::election::leader::Leader;
use crate::name::Key;

/// What an observer sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// There is a new leader, or the leader has published a new value.
    Leader(Leader),
    /// Nobody leads.
    Vacant,
}

/// The candidates at one revision, and the last observation that was reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ObserverState {
    pub(super) revision: i64,
    pub(super) candidates: BTreeMap<Key, Leader>,
    pub(super) reported: Option<Observation>,
}

/// What happened to the candidates at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) revision: i64,
    pub(super) what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    /// All candidates, as a read returned them.
    Everyone(BTreeMap<Key, Leader>),
    /// The candidates that changed. `None` stands for a deleted one.
    Changed(Vec<(Key, Option<Leader>)>),
}

/// Returns the new state, and the observation to report, if there is a new one.
pub(super) fn step(mut state: ObserverState, event: Event) -> (Option<Observation>, ObserverState) {
    if event.revision <= state.revision && state.reported.is_some() {
        return (None, state);
    }
    state.revision = event.revision;
    match event.what {
        What::Everyone(candidates) => state.candidates = candidates,
        What::Changed(changes) => {
            for (key, change) in changes {
                match change {
                    Some(candidate) => state.candidates.insert(key, candidate),
                    None => state.candidates.remove(&key),
                };
            }
        }
    }
    let present = state.present();
    if state.reported.as_ref() == Some(&present) {
        return (None, state);
    }
    state.reported = Some(present.clone());
    (Some(present), state)
}

impl ObserverState {
    /// The revision from which a watch continues, if something of this history is known: the last one seen, which is
    /// ignored. If the next one was compacted, some versions of etcd do not report a deletion there, and no error
    /// either (etcd #18089).
    pub(super) fn resume(&self) -> Option<i64> {
        (self.reported.is_some() && self.revision != 0).then_some(self.revision)
    }

    pub(super) fn present(&self) -> Observation {
        let leader = self.candidates.values().min_by_key(|candidate| candidate.token);
        leader.cloned().map_or(Observation::Vacant, Observation::Leader)
    }
}
