//! What can happen in a run, and what it does.

use super::etcd;
use super::stream::StreamState;
use super::world::{CLUSTER_ID, Packet, World};
use crate::engine::Engine;
use crate::engine::latency::Distance;
use crate::engine::messages::{CheckProgress, Failure, HandOff, Notice, Op, Reply, WaitMode};
use crate::engine::retry_tokens::RetryTokens;
use crate::name::{Revision, session_key};
use crate::testing::fake::model::Model;

#[derive(Clone, Copy, Debug)]
pub(in crate::engine) enum Event {
    // By the number of a task.
    Acquire(usize, WaitMode),
    Release(usize, HandOff),
    Hurry(usize),
    /// The same with a distant etcd.
    HurryFar(usize),
    KeepOrder(usize),
    /// A holder deletes its key with a transaction of its own, as in a transfer.
    Resign(usize),
    DeleteKey(usize),

    // By the number of a packet.
    /// etcd performs the request, or the reply arrives.
    Advance(usize),
    Fail(usize, Failure),
    /// Its sender gives it up, and etcd performs it later.
    Delay(usize),

    // By the number of a session.
    Tick(usize),
    /// Some of its requests reach etcd in one transaction, which may be refused.
    Share(usize, Option<Failure>),
    /// Other requests use up its budget.
    Spend(usize),
    /// Time fills it.
    Refill(usize),
    /// Its watch with this number begins at a member that lags by so many revisions, or tells something.
    Watch(usize, usize, Revision),
    /// The next message of its watch with this number is lost.
    Lose(usize, usize),
    /// It sends up to so many requests of a check.
    Check(usize, usize),
    Deny(usize),
    /// It closes the watches that nobody needs.
    Tidy(usize),
    Receipt(usize),
    Break(usize),
    /// Its stream has been broken for a while.
    Poll(usize),
    /// It takes the next step from a dead stream to a checked history.
    Mend(usize),
    /// It finds that its lease has ended, or gets a new one.
    Renew(usize),
    Deadline(usize),
    Revoke(usize),
    RewriteSessionKey(usize),
    DeleteSessionKey(usize),
    PutOdd(usize, u8),

    Straggle(usize),
    Expire(usize),
    Go(usize),
    DeleteOdd(usize),
    Fill,
    MakeSpace,
    /// Only reads notice it.
    Compact,
    Save,
    Restore,
    /// With `--bump-revision`.
    RestoreAhead,
    Wipe,
}

impl World {
    /// Returns `None`, and does nothing, if the event cannot happen now.
    pub(in crate::engine) fn apply(&mut self, event: Event) -> Option<()> {
        self.tell(|| format!("{event:?}"));
        match event {
            Event::Acquire(t, mode) => self.can_acquire(t).then(|| self.acquire(t, mode))?,
            Event::Release(t, _)
            | Event::Hurry(t)
            | Event::HurryFar(t)
            | Event::KeepOrder(t)
            | Event::Resign(t)
            | Event::DeleteKey(t) => self.of_place(t, event)?,
            Event::Advance(p) | Event::Fail(p, _) | Event::Delay(p) => self.of_packet(p, event)?,
            Event::Tick(s) => self.report(s, Engine::tick),
            Event::Share(s, refusal) => self.share(s, refusal)?,
            Event::Spend(s) => self.sessions[s].retry_tokens = RetryTokens::default(),
            Event::Refill(s) => self.refill(s),
            Event::Watch(s, w, lag) => self.sessions[s].stream.can_advance(w).then(|| self.watch(s, w, lag))?,
            Event::Lose(s, w) => {
                let lost = self.sessions[s].stream.watches.get_mut(w)?.undelivered.pop_front()?;
                self.sessions[s].lost.push(lost);
                self.sessions[s].is_checked = false;
                self.ledger.tally.lost += 1;
            }
            Event::Check(s, requests) => self.check(s, requests),
            Event::Deny(s) => {
                self.sessions[s].stream.deny()?;
                self.ledger.denied.push(s);
                self.report(s, |_| ());
            }
            Event::Tidy(s) => self.sessions[s].stream.tidy(),
            Event::Receipt(s) => {
                let question = self.answered_question(s)?;
                let (key, created, _) = self.sessions[s].asked.remove(question);
                // A receipt from before a rewind also covers the older keys that have come back.
                let covered = self.ledger.revived.iter().filter(|(_, older)| *older < created);
                self.ledger.given.extend(covered.cloned());
                self.report(s, |engine| engine.hear(&Notice::Receipt { key, created }));
            }
            Event::Break(s) => self.sessions[s].stream.state = StreamState::Dead,
            Event::Poll(s) => {
                self.sessions[s].stream.poll()?;
                self.pass_notices(s);
            }
            Event::Mend(s) => self.mend(s),
            Event::Renew(s) if self.sessions[s].engine.is_none() => self.grant_lease(s),
            Event::Renew(s) => self.living_lease(s).is_none().then(|| self.lose_lease(s))?,
            Event::Deadline(s) => self.lose_lease(s),
            Event::Revoke(s) | Event::RewriteSessionKey(s) | Event::DeleteSessionKey(s) | Event::PutOdd(s, _) => {
                self.of_lease(s, event)?
            }
            Event::Straggle(n) => {
                let request = remove(&mut self.stragglers, n)?;
                self.write(|etcd| etcd::perform(etcd, &request));
            }
            Event::Expire(n) => {
                let lease = remove(&mut self.expiring, n)?;
                self.write(|etcd| etcd.end_lease(lease));
            }
            Event::Go(n) => self.go(n)?,
            Event::DeleteOdd(n) => {
                let key = remove(&mut self.odd, n)?;
                self.write(|etcd| etcd::delete(etcd, key.as_bytes()));
            }
            Event::Fill => self.is_full = true,
            Event::MakeSpace => self.is_full = false,
            Event::Compact => self.etcd.store.compacted = self.etcd.store.revision,
            Event::Save => self.snapshot = Some(self.etcd.clone()),
            Event::Restore => self.rewind(self.snapshot.clone()?),
            Event::RestoreAhead => {
                let mut etcd = self.snapshot.clone()?;
                etcd.store.revision = etcd.store.revision.max(self.etcd.store.revision) + 100;
                self.rewind(etcd);
            }
            Event::Wipe => self.rewind(Model::new()),
        }
        Some(())
    }

    pub(super) fn can_acquire(&self, t: usize) -> bool {
        let task = &self.tasks[t];
        task.place.is_none() && task.rounds > 0 && self.sessions[task.session].engine.is_some()
    }

    pub(super) fn answered_question(&self, s: usize) -> Option<usize> {
        self.sessions[s].asked.iter().position(|(_, created, seal)| self.receipts.contains(&(**seal, *created)))
    }

    pub(super) fn living_lease(&self, s: usize) -> Option<i64> {
        let session = &self.sessions[s];
        session.engine.as_ref().and(self.etcd.leases.get(session.lease)).map(|_| session.lease)
    }

    fn of_place(&mut self, t: usize, event: Event) -> Option<()> {
        let (s, id, place) = self.place_of(t)?;
        let key = place.key.clone();
        let created = place.created;
        let held = created.filter(|_| place.is_granted);
        match event {
            Event::Release(_, hand_off) => {
                let gives =
                    hand_off == HandOff::AtOnce && self.tasks[t].lock_request.rule.kind != crate::kind::Kind::Election;
                self.ledger.given.extend(created.filter(|_| gives).map(|created| (key.clone(), created)));
                self.ledger.released = Some((s, id));
                self.report(s, |engine| engine.release(id, &key, hand_off));
            }
            Event::KeepOrder(_) => self.report(s, |engine| engine.keep_order(id, &key)),
            Event::Hurry(_) => self.report(s, |engine| engine.hurry(id, &key, Distance::Near)),
            Event::HurryFar(_) => self.report(s, |engine| engine.hurry(id, &key, Distance::Far)),
            _ => {
                let created = etcd::created(&self.etcd, &key)?;
                self.ledger.taken.push((key.clone(), created));
                self.write(|etcd| etcd::delete(etcd, &key));
                if matches!(event, Event::Resign(_)) && held == Some(created) {
                    let at = self.etcd.store.revision;
                    self.hear(s, self.sessions[s].history, at);
                    self.report(s, |engine| engine.missing(&key, created, at));
                }
            }
        }
        Some(())
    }

    fn of_packet(&mut self, p: usize, event: Event) -> Option<()> {
        let Packet { session: s, request, sent, reply } = remove(&mut self.packets, p)?;
        let puts = matches!(request.op, Op::Enter { .. } | Op::PutSessionKey | Op::Leave { voids: true, .. });
        let reply = match (event, reply) {
            (Event::Advance(_), None) if self.is_full && puts => Reply::Failed(Failure::Full),
            (Event::Advance(_), None) => {
                let reply = Some((self.write(|etcd| etcd::perform(etcd, &request)), self.etcd.store.revision));
                self.tell(|| format!("    etcd performs {} of {s}", request.id));
                self.packets.insert(p, Packet { session: s, request, sent, reply });
                return Some(());
            }
            (Event::Advance(_), Some((reply @ Reply::Failed(_), _))) => reply,
            (Event::Advance(_), Some((reply, revision))) => {
                self.hear(s, sent, revision);
                let is_current = self.sessions[s].watched_history == self.sessions[s].history.rewinds;
                if is_current { reply } else { Reply::Failed(Failure::Unknown) }
            }
            (Event::Fail(_, Failure::Full), _) if puts => Reply::Failed(Failure::Full),
            (Event::Fail(_, failure), None) => {
                if failure == Failure::Never && !matches!(request.op, Op::Check(_)) {
                    self.ledger.denied.push(s);
                }
                Reply::Failed(failure)
            }
            (_, reply) => {
                if reply.is_none() {
                    self.stragglers.push(request.clone());
                }
                Reply::Failed(Failure::Unknown)
            }
        };
        self.tell(|| format!("    {s}: reply to {}: {reply:?}", request.id));
        self.note_part(s, &request, &reply);
        if matches!(reply, Reply::Failed(_)) {
            self.sessions[s].is_checked = false;
            self.report(s, |engine| engine.return_permit(&request));
        }
        let report = if matches!(reply, Reply::Listed(_)) { Self::settle } else { Self::report };
        report(self, s, |engine: &mut Engine| engine.replied(&request, reply));
        Some(())
    }

    fn watch(&mut self, s: usize, w: usize, lag: Revision) {
        let session = &mut self.sessions[s];
        if let Some(at) = session.stream.advance(w, &self.etcd.store, lag) {
            session.history.reach(session.watched_history, CLUSTER_ID, at);
            session.idle_reads = 0;
            self.pass_notices(s);
        }
    }

    fn check(&mut self, s: usize, mut requests: usize) {
        // A queue sends nothing while its last check has no answer, and only the rest of one that it has begun.
        let is_whole = requests == usize::MAX && self.packets.is_empty();
        self.sessions[s].is_checked = is_whole && !self.sessions[s].has_begun_check;
        self.sessions[s].has_begun_check = !is_whole;
        for watch in self.sessions[s].stream.watches_of_own_keys() {
            let mut progress = CheckProgress::SentOneOfMore;
            while progress == CheckProgress::SentOneOfMore && requests > 0 {
                requests -= 1;
                progress = CheckProgress::NotDue;
                self.settle(s, |engine| progress = engine.check(&watch));
            }
        }
    }

    fn refill(&mut self, s: usize) {
        self.sessions[s].retry_tokens = RetryTokens::FULL;
        if self.sessions[s].engine.as_ref().and_then(Engine::throttled).is_some() {
            self.report(s, |_| ());
        }
    }

    fn mend(&mut self, s: usize) {
        let session = &mut self.sessions[s];
        match session.stream.state {
            StreamState::Open => return,
            StreamState::Reopened => return self.audit(s),
            StreamState::Broken => session.stream.reopen(),
            StreamState::Dead => {
                session.stream.broken();
                session.watched_history = session.history.rewinds;
            }
        }
        session.is_unaware = false;
        session.is_checked = false;
        session.part = None;
        self.report(s, Engine::interrupted);
    }

    /// Checks the history by the revision, the session key and the keys of the lease.
    fn audit(&mut self, s: usize) {
        self.sessions[s].stream.state = StreamState::Open;
        self.sessions[s].idle_reads = 0;
        self.hear(s, self.sessions[s].history, self.etcd.store.revision);
        let session = &mut self.sessions[s];
        let Some(engine) = &mut session.engine else { return };
        let known = engine.session_key_revision();
        let mut own = self.etcd.store.live.values().filter(|record| record.lease == session.lease);
        if own.any(|record| match record.key[0] {
            b'~' => record.modified < known,
            _ if engine.has_created(&record.key) => false,
            _ => session.numbers.strange_until(&record.key, session.lease) >= Some(record.created),
        }) {
            session.history.rewind();
            self.leave_history(s);
        }
    }

    fn of_lease(&mut self, s: usize, event: Event) -> Option<()> {
        let lease = self.living_lease(s)?;
        let n = self.etcd.store.revision;
        match event {
            Event::Revoke(_) => {
                let own = self.etcd.store.live.values().filter(|record| record.lease == lease);
                self.ledger.taken.extend(own.map(|record| (record.key.clone(), record.created)));
                self.write(|etcd| etcd.end_lease(lease));
            }
            Event::RewriteSessionKey(_) => etcd::put(&mut self.etcd, &[session_key("", lease)], lease),
            Event::PutOdd(_, shape) => {
                let (keys, lease) = match shape {
                    0 => (vec![format!("q/{n:x}"), format!("q/{n:x}0")], 0),
                    1 => (vec![format!("q/zz{n}")], 0),
                    2 => (vec![format!("q/{lease:x}")], lease),
                    3 => (vec![format!("q/{lease:x}-")], lease),
                    4 => (vec![format!("q/by-hand-{n}")], lease),
                    5 => (vec![format!("q/{lease:x}-0/2b-4")], 0),
                    _ => ((0..3).map(|more| format!("q/0/{n}/{more}")).collect(), 0),
                };
                etcd::put(&mut self.etcd, &keys, lease);
                self.odd.extend(keys);
            }
            _ => etcd::delete(&mut self.etcd, session_key("", lease).as_bytes()),
        }
        Some(())
    }

    /// A client of Go's `concurrency` puts its one key, or deletes it.
    fn go(&mut self, n: usize) -> Option<()> {
        let (key, lease) = GO[n];
        if etcd::created(&self.etcd, key.as_bytes()).is_some() {
            self.write(|etcd| etcd::delete(etcd, key.as_bytes()));
        } else {
            self.go[n] = self.go[n].checked_sub(1)?;
            etcd::put(&mut self.etcd, &[key.into()], lease);
        }
        Some(())
    }

    /// Puts another history in place of this one. All connections end.
    fn rewind(&mut self, etcd: Model) {
        let keys = etcd.store.live.values().map(|record| (record.key.clone(), record.created));
        self.ledger.revived.extend(keys.filter(|(key, created)| etcd::created(&self.etcd, key) != Some(*created)));
        self.etcd = etcd;
        self.stragglers.clear();
        self.ledger.rewound();
        let is_renewed = |lease: &i64| self.sessions.iter().any(|one| one.engine.is_some() && one.lease == *lease);
        self.expiring = self.etcd.leases.ids().into_iter().filter(|lease| !is_renewed(lease)).collect();
        for session in &mut self.sessions {
            session.is_unaware = true;
            if session.stream.state != StreamState::Broken {
                session.stream.state = StreamState::Dead;
            }
        }
    }
}

/// The keys and the leases of the Go clients.
pub(super) const GO: [(&str, i64); 2] = [("q/a00000000", 0xa_0000_0000), ("q/b00000000", 0xb_0000_0000)];

fn remove<T>(list: &mut Vec<T>, index: usize) -> Option<T> {
    (index < list.len()).then(|| list.remove(index))
}
