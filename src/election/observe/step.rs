//! What an observer makes of what it hears. No I/O.

use std::collections::BTreeMap;

use crate::election::leader::Leader;
use crate::name::{Key, Name, Revision};
use etcd_client::GetResponse;

/// The longest gap over which a watch resumes. etcd reads all writes of all keys in it, and applies none meanwhile.
const MAX_REPLAYED_REVISIONS: Revision = 10_000;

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
    /// `None` while nothing of this history is known.
    revision: Option<Revision>,
    /// A later revision at which a read has shown the same candidates. It counts only after a break, because the watch
    /// may still report a leader that came and went before it.
    agreed: Option<Revision>,
    candidates: BTreeMap<Key, Leader>,
    pub(super) reported: Option<Observation>,
}

/// What a read of the election has shown.
#[derive(Clone, Debug)]
pub(super) struct ElectionRead {
    pub(super) revision: Revision,
    pub(super) candidates: BTreeMap<Key, Leader>,
    /// The mod revision of the leader's key.
    pub(super) proclaimed: Option<Revision>,
}

/// Where an observer goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Continuation {
    Present,
    /// At the last revision that it knows, whose events it ignores. If the next one was compacted, some versions of
    /// etcd do not report a deletion there, and no error either (etcd #18089).
    Resume(Revision),
}

/// What happened to the candidates at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) revision: Revision,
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
    if state.has_reached(event.revision) {
        return (None, state);
    }
    state.revision = Some(event.revision);
    state.agreed = None;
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
    let present = leader(&state.candidates).cloned().map_or(Observation::Vacant, Observation::Leader);
    if state.reported.as_ref() == Some(&present) {
        return (None, state);
    }
    state.reported = Some(present.clone());
    (Some(present), state)
}

impl ObserverState {
    /// Chooses between resuming and skipping, from a read of the present.
    pub(super) fn continuation(&self, present: &ElectionRead) -> Continuation {
        let Some(known) = self.revision else { return Continuation::Present };
        // Nobody else can have led while the leader's key stood unchanged.
        let has_same_leader = leader(&present.candidates) == leader(&self.candidates)
            && present.proclaimed.is_some_and(|proclaimed| proclaimed <= known);
        match present.revision - known {
            0 if self.agrees_with(present) => Continuation::Present,
            1.. if has_same_leader => Continuation::Present,
            ..=MAX_REPLAYED_REVISIONS => Continuation::Resume(known),
            _ => Continuation::Present,
        }
    }

    pub(super) fn revision(&self) -> Option<Revision> {
        self.revision
    }

    pub(super) fn has_reached(&self, revision: Revision) -> bool {
        self.revision >= Some(revision)
    }

    pub(super) fn agrees_with(&self, read: &ElectionRead) -> bool {
        self.candidates == read.candidates
    }

    pub(super) fn note_agreement(&mut self, revision: Revision) {
        self.agreed = Some(revision);
    }

    /// Moves on to the last read that agreed with the watch that has ended.
    pub(super) fn end_watch(&mut self) {
        let agreed = self.agreed.take();
        self.revision = self.revision.max(agreed);
    }

    /// Forgets all but the last observation, so that the next watch starts at the present.
    pub(super) fn start_afresh(&mut self) {
        *self = Self { reported: self.reported.clone(), ..Self::default() };
    }
}

impl ElectionRead {
    pub(super) fn of(name: &Name, reply: &GetResponse) -> Self {
        let direct = || reply.kvs().iter().filter(|kv| name.is_direct(kv.key()));
        Self {
            revision: reply.header().map_or(0, |header| header.revision()),
            candidates: direct().map(|kv| (Key::from(kv.key()), Leader::of(kv))).collect(),
            proclaimed: direct().min_by_key(|kv| kv.create_revision()).map(|kv| kv.mod_revision()),
        }
    }
}

impl From<ElectionRead> for Event {
    fn from(read: ElectionRead) -> Self {
        Self { revision: read.revision, what: What::Everyone(read.candidates) }
    }
}

fn leader(candidates: &BTreeMap<Key, Leader>) -> Option<&Leader> {
    candidates.values().min_by_key(|candidate| candidate.token)
}
