//! The promises, checked against what stands in etcd. They use nothing of the engine's rules, so no bug there can hide.

use super::etcd;
use super::stream::StreamState;
use super::world::{Heard, Task, World};
use crate::engine::messages::{Cause, Deletion, End, LockRequest, PlaceEvent, PlaceId, WaitMode};
use crate::engine::value::Value;
use crate::kind::Kind;
use crate::name::{Key, Revision};
use crate::testing::fake::store::{Record, Records};

/// What the promises need to know of the past. Keys stand here with their create revisions.
#[derive(Default)]
pub(super) struct Ledger {
    /// An operator has deleted these, or has revoked their lease.
    pub(super) taken: Vec<(Key, Revision)>,
    /// The holders of these have handed over, their waiters have given up, or a receipt covers them.
    pub(super) given: Vec<(Key, Revision)>,
    /// A rewind has brought these back.
    pub(super) revived: Vec<(Key, Revision)>,
    /// Sessions to which etcd has refused something for good.
    pub(super) denied: Vec<usize>,
    /// The place that a caller has last released.
    pub(super) released: Option<(usize, PlaceId)>,
    last_token: Revision,
    pub(super) tally: Tally,
}

/// How often the interesting things happened: a run that never sees them proves nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    grants: u64,
    /// Grants whose key an operator had taken already.
    void: u64,
    by_receipt: u64,
    /// Grants to places that have found older keys in a part of the queue.
    after_part: u64,
    pub(super) batches: u64,
    not_free: u64,
    key_gone: u64,
    /// Messages that watches have lost.
    pub(super) lost: u64,
    pub(super) rewinds: u64,
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.grants += other.grants;
        self.void += other.void;
        self.by_receipt += other.by_receipt;
        self.after_part += other.after_part;
        self.batches += other.batches;
        self.not_free += other.not_free;
        self.key_gone += other.key_gone;
        self.lost += other.lost;
        self.rewinds += other.rewinds;
    }
}

impl Ledger {
    pub(super) fn rewound(&mut self) {
        self.last_token = 0;
        self.tally.rewinds += 1;
    }
}

impl World {
    pub(super) fn check_event(&mut self, s: usize, id: PlaceId, event: &PlaceEvent) {
        let place = &self.sessions[s].places[&id].clone();
        if self.sessions[s].is_unaware {
            // It was true in the history before.
            return;
        }
        match *event {
            PlaceEvent::Granted(cause) if !place.is_granted => self.check_grant(s, place, cause),
            PlaceEvent::Granted(_) => {
                let may_be_void = self.was_taken(place) || self.ledger.denied.contains(&s);
                assert!(self.stands(place) || may_be_void, "task {} holds on without a key", place.task);
            }
            PlaceEvent::FoundFree => self.check_found_free(place),
            PlaceEvent::HandedOver => assert!(place.is_granted, "task {} proves a release without a hold", place.task),
            PlaceEvent::Ended(end) => self.check_reason(s, id, place, end),
            PlaceEvent::Left(deletion) => {
                assert!(!self.stands(place), "the key of task {} is not deleted", place.task);
                let is_just = !place.is_granted || self.was_taken(place) || self.ledger.tally.rewinds > 0;
                assert!(
                    deletion == Deletion::Confirmed || is_just,
                    "the release of task {} is called a loss",
                    place.task
                );
            }
            PlaceEvent::Forgotten if self.is_audited(s) => {
                assert!(etcd::created(&self.etcd, &place.key).is_none(), "task {} leaves its key behind", place.task);
            }
            _ => {}
        }
    }

    /// Promises 1 and 2.
    fn check_grant(&mut self, s: usize, place: &Heard, cause: Option<Cause>) {
        let t = place.task;
        let created = place.created.expect("it was told its token");
        assert!(place.ended.is_none(), "task {t} holds after its end");
        self.ledger.tally.grants += 1;
        self.ledger.tally.by_receipt += u64::from(cause == Some(Cause::Receipt));
        self.ledger.tally.after_part += u64::from(place.has_part);
        let counts = |record: &Record| record.created < created && !self.is_given(place, record);
        assert!(self.has_room(place, &self.etcd.store.live, counts), "task {t} holds without room");
        if self.stands(place) {
            let LockRequest { rule, name, .. } = &self.tasks[t].lock_request;
            if !matches!(rule.kind, Kind::Read | Kind::Semaphore) && name.as_str() == "q" {
                assert!(created > self.ledger.last_token, "the token goes back to {created}");
                self.ledger.last_token = created;
            }
            return;
        }
        assert!(self.was_taken(place), "task {t} holds without a key");
        let deletion = self.etcd.store.since(created + 1).iter().find(|change| change.key == place.key);
        let died = deletion.expect("an operator took it").at;
        let session = &self.sessions[s];
        let before = self.etcd.store.past(died - 1);
        let mut undelivered = session.stream.watches.iter().flat_map(|watch| &watch.undelivered).chain(&session.lost);
        let will_hear = session.stream.state == StreamState::Dead
            || undelivered.any(|(at, keys)| *at == died && keys.contains(&place.key));
        let was_true = self.has_room(place, &before, counts) && cause != Some(Cause::Receipt);
        assert!(was_true || will_hear, "task {t} holds by a grant that was never true");
        // The end of its own lease lets nobody in. A reader's list does not show its own key, nor does a receipt.
        let went_with_it = |record: &Record| counts(record) && record.lease == session.lease;
        let is_revoked = self.etcd.store.since(died).iter().any(|change| change.at == died && change.key[0] == b'~');
        let can_know = is_revoked && !self.plan.is_direct && self.tasks[t].lock_request.rule.kind != Kind::Read;
        assert!(!can_know || self.has_room(place, &before, went_with_it), "task {t} holds by the end of its lease");
        self.ledger.tally.void += 1;
    }

    /// The command then takes the token for a revision at which the lock was held.
    fn check_found_free(&self, place: &Heard) {
        let created = place.created.expect("it was told its token");
        let was_free = self.has_room(place, &self.etcd.store.past(created), |record| record.created < created);
        assert!(was_free || self.ledger.tally.rewinds > 0, "task {} has not found the lock free", place.task);
    }

    /// Promise 5.
    fn check_reason(&mut self, s: usize, id: PlaceId, place: &Heard, end: End) {
        self.ledger.tally.not_free += u64::from(end == End::NotFree);
        self.ledger.tally.key_gone += u64::from(end == End::KeyGone);
        let was_rewound = self.ledger.tally.rewinds > 0;
        let was_full = |when| !self.has_room(place, &self.etcd.store.past(when), |record| record.key != place.key);
        let is_just = match end {
            End::Released => self.ledger.released == Some((s, id)),
            End::NotFree => {
                place.mode != WaitMode::Wait
                    && (was_rewound || (place.asked..=self.etcd.store.revision).rev().any(was_full))
            }
            End::Declined => place.mode != WaitMode::Wait,
            End::Refused => {
                let is_mixed = self.plan.tasks.iter().any(|rule| rule.permits != self.plan.tasks[0].permits);
                !place.is_granted && (is_mixed || self.ledger.denied.contains(&s))
            }
            End::KeyGone => was_rewound || self.was_taken(place),
            End::LeaseLost => self.sessions[s].engine.is_none(),
        };
        assert!(is_just && place.ended.is_none(), "task {} ends without a reason: {end:?}", place.task);
    }

    /// Promises 2 and 4, for the changes from this index of etcd's log on.
    pub(super) fn check_writes(&self, from: usize) {
        for change in self.etcd.store.log[from..].iter().filter(|change| change.key[0] != b'~') {
            let lease = change.after.as_ref().or(change.before.as_ref()).map(|record| record.lease);
            let Some(s) = self.sessions.iter().position(|session| Some(session.lease) == lease) else { continue };
            match self.sessions[s].places.values().find(|place| place.key == change.key) {
                _ if !self.is_audited(s) => {}
                None => assert!(change.after.is_none(), "a key of session {s} comes back"),
                Some(place) => {
                    let may_vanish = place.ended.is_some() || self.was_taken(place) || self.ledger.tally.rewinds > 0;
                    assert!(change.after.is_some() || may_vanish, "the key of task {} is deleted under it", place.task);
                }
            }
        }
    }

    /// Promise 7, for the same changes.
    pub(super) fn check_seals(&self, from: usize) {
        let written = self.etcd.store.log[from..].iter().filter_map(|change| change.after.as_ref());
        for seal in written.filter_map(|record| Value::parse(&record.value)?.into_seal()) {
            let was_sent = self.receipts.iter().any(|(sent, _)| *sent == *seal);
            assert!(!was_sent, "a key is created with a seal whose secret was sent");
        }
    }

    /// Promise 3.
    pub(super) fn check_quiet(&self) {
        // A session that may not watch its keys cannot know.
        for (_, session) in self.sessions.iter().enumerate().filter(|(s, _)| !self.ledger.denied.contains(s)) {
            for place in session.places.values() {
                let t = place.task;
                assert!(place.ended.is_none(), "a place of task {t} never leaves");
                assert!(self.stands(place), "task {t} stays without a key");
                assert!(!place.is_doubted, "task {t} stays in doubt");
                let has_room =
                    || self.has_room(place, &self.etcd.store.live, |record| Some(record.created) < place.created);
                // Other kinds may list without weights. Then each key fills a semaphore of the same session and name.
                let is_neighbour =
                    |other: &Task| other.session == self.tasks[t].session && other.lock_request.rule.permits == 1;
                let lacks_weights = self.tasks[t].lock_request.rule.permits > 1 && self.tasks.iter().any(is_neighbour);
                let may_wait = || place.mode == WaitMode::Wait && place.is_behind && (lacks_weights || !has_room());
                assert!(place.is_granted || may_wait(), "task {t} waits for nothing, or does not know that it waits");
            }
        }
    }

    /// Promise 4.
    pub(super) fn check_end(&self) {
        assert!(self.etcd.store.live.keys().all(|key| key[0] == b'~'), "a key is left");
        for (s, session) in self.sessions.iter().enumerate() {
            let engine = session.engine.as_ref().expect("it has a lease");
            let is_idle =
                engine.queues.is_empty() && engine.context.in_flight_permits == self.plan.limits.in_flight_permits;
            let is_empty = session.places.is_empty() && session.stream.watches.is_empty() && session.asked.is_empty();
            assert!(is_idle && is_empty, "something is left in session {s}");
        }
    }

    /// Returns whether a session has a lease, and would have found keys that a rewind brought back.
    fn is_audited(&self, s: usize) -> bool {
        self.sessions[s].engine.is_some()
            && (self.ledger.tally.rewinds == 0 || self.sessions[s].stream.state == StreamState::Open)
    }

    fn stands(&self, place: &Heard) -> bool {
        place.created.is_some() && etcd::created(&self.etcd, &place.key) == place.created
    }

    fn was_taken(&self, place: &Heard) -> bool {
        self.ledger
            .taken
            .iter()
            .any(|(key, created)| *key == place.key && place.created.is_none_or(|own| own == *created))
    }

    pub(super) fn is_given(&self, place: &Heard, record: &Record) -> bool {
        let is_lock = self.tasks[place.task].lock_request.rule.kind != Kind::Election;
        is_lock && self.ledger.given.contains(&(record.key.clone(), record.created))
    }

    pub(super) fn has_room(&self, place: &Heard, records: &Records, counts: impl Fn(&Record) -> bool) -> bool {
        let LockRequest { name, rule, .. } = &self.tasks[place.task].lock_request;
        let weight = |record: &Record| match record.key.strip_prefix(name.prefix().as_bytes()) {
            None => 0,
            Some(tail) if tail.contains(&b'/') || rule.kind == Kind::Read && tail >= b"r-".as_slice() => 0,
            Some(_) if rule.permits == 1 => 1,
            Some(_) => {
                let value = Value::parse(&record.value).filter(|value| value.capacity == Some(rule.permits));
                value.and_then(|value| value.weight).unwrap_or(rule.permits)
            }
        };
        let ahead = records.values().filter(|record| counts(record)).map(|record| u64::from(weight(record)));
        ahead.sum::<u64>() + u64::from(rule.weight) <= u64::from(rule.permits)
    }
}
