//! What comes next: at random while a schedule is being found, by the list when it is replayed.

use fastrand::Rng;

use super::etcd;
use super::event::{Event, GO};
use super::plan::Fault;
use super::stream::StreamState;
use super::world::World;
use crate::engine::Engine;
use crate::engine::messages::{Failure, HandOff, WaitMode};
use crate::engine::retry_tokens::RetryKind;

/// For so many steps things may go wrong.
const STORM_STEPS: usize = 250;

/// A run that takes longer goes round in circles.
const MAX_STEPS: usize = 20_000;

impl World {
    /// Runs to the end from a seed, and writes down what happens.
    pub(super) fn explore(&mut self, seed: u64, schedule: &mut Vec<Event>) {
        self.run(&mut Rng::with_seed(seed), STORM_STEPS, schedule);
    }

    /// Runs a list, without what cannot happen, and then calmly to the end.
    pub(in crate::engine) fn replay(&mut self, schedule: &[Event]) {
        for event in schedule {
            self.possible(&mut Vec::new(), &mut Rng::with_seed(0));
            self.apply(*event);
        }
        self.tell(|| "The rest is calm.".into());
        self.run(&mut Rng::with_seed(0), 0, &mut Vec::new());
    }

    /// Lets everything happen that needs neither a caller nor time. Returns how many replies that took.
    pub(in crate::engine) fn calm_down(&mut self) -> usize {
        let mut events = Vec::new();
        let mut advances = 0;
        for _ in 0..MAX_STEPS {
            self.pending(&mut events, &mut Rng::with_seed(0));
            let Some(event) = events.drain(..).find(|event| !matches!(event, Event::Tick(_))) else {
                return advances / 2;
            };
            advances += usize::from(matches!(event, Event::Advance(_)));
            self.apply(event);
        }
        panic!("no end in sight");
    }

    fn run(&mut self, rng: &mut Rng, storm: usize, schedule: &mut Vec<Event>) {
        // Each run has its own pace for each kind of event, so that any of them can be very late.
        let paces: [u8; 6] = std::array::from_fn(|_| [1, 4, 12, 12][rng.usize(..4)]);
        let pace = |event| match event {
            Event::Advance(_) => paces[0].max(4),
            Event::Watch(..) => paces[1],
            Event::Release(..) | Event::Go(_) => paces[2],
            Event::Acquire(..) | Event::Receipt(_) => paces[3].max(4),
            Event::Mend(_) | Event::Renew(_) => paces[4],
            Event::MakeSpace | Event::Share(..) => 12,
            _ => paces[5].min(3),
        };
        let mut events = Vec::new();
        for step in 0..MAX_STEPS {
            self.possible(&mut events, rng);
            if events.is_empty() {
                return self.check_end();
            }
            let event = (step < storm).then(|| self.fault(rng)).flatten().unwrap_or_else(|| {
                loop {
                    let event = events[rng.usize(..events.len())];
                    if rng.u8(..12) < pace(event) {
                        break event;
                    }
                }
            });
            schedule.push(event);
            self.apply(event);
            events.clear();
        }
        panic!("no end in sight");
    }

    /// Lists all that can happen without a fault.
    fn possible(&self, events: &mut Vec<Event>, rng: &mut Rng) {
        self.pending(events, rng);
        if events.is_empty() {
            let needs_check = |s: &usize| !self.sessions[*s].lost.is_empty() && !self.sessions[*s].is_checked;
            events.extend((0..self.sessions.len()).filter(needs_check).map(|s| Event::Check(s, usize::MAX)));
        }
        if events.is_empty() {
            self.check_quiet();
        }
        for t in 0..self.tasks.len() {
            if self.can_acquire(t) {
                let once = if rng.bool() { WaitMode::Try } else { WaitMode::TryAfterList };
                events.push(Event::Acquire(t, if rng.u8(..4) < self.plan.tries { once } else { WaitMode::Wait }));
            } else if self.place_of(t).is_some_and(|(.., place)| place.is_granted) {
                events.push(Event::Release(t, if rng.u8(..4) == 0 { HandOff::AfterDeletion } else { HandOff::AtOnce }));
            }
        }
        let is_active = |n: &usize| self.go[*n] > 0 || etcd::created(&self.etcd, GO[*n].0.as_bytes()).is_some();
        events.extend((0..self.go.len()).filter(is_active).map(Event::Go));
        events.extend(rng.choice(0..self.odd.len()).map(Event::DeleteOdd));
        events.extend((0..self.sessions.len()).filter(|s| self.sessions[*s].stream.lingers).map(Event::Tidy));
        let can_share = |s: &usize| self.unperformed(*s).nth(1).is_some();
        events.extend((0..self.sessions.len()).filter(can_share).map(|s| Event::Share(s, None)));
        // A receipt may never come.
        events.extend((0..self.sessions.len()).filter(|s| self.answered_question(*s).is_some()).map(Event::Receipt));
    }

    /// Lists what has to happen sooner or later, whatever callers do.
    fn pending(&self, events: &mut Vec<Event>, rng: &mut Rng) {
        events.extend((0..self.packets.len()).map(Event::Advance));
        events.extend((0..self.stragglers.len()).map(Event::Straggle));
        events.extend((0..self.expiring.len()).map(Event::Expire));
        if self.is_full {
            events.push(Event::MakeSpace);
        }
        let lag = if self.plan.lags { rng.i64(-5..8).max(0) } else { 0 };
        for (s, session) in self.sessions.iter().enumerate() {
            let ready = (0..session.stream.watches.len()).filter(|w| session.stream.can_advance(*w));
            events.extend(ready.map(|w| Event::Watch(s, w, lag)));
            if session.stream.state != StreamState::Open {
                events.push(Event::Mend(s));
            }
            if session.stream.state == StreamState::Broken {
                events.push(Event::Poll(s));
            }
            if self.living_lease(s).is_none() {
                events.push(Event::Renew(s));
            }
            if !session.retry_tokens.allows(RetryKind::Hedge) || !session.retry_tokens.allows(RetryKind::Retry) {
                events.push(Event::Refill(s));
            }
            if session.engine.as_ref().is_some_and(Engine::needs_tick) {
                events.push(Event::Tick(s));
            }
        }
    }

    fn fault(&self, rng: &mut Rng) -> Option<Event> {
        use Event::*;
        if self.plan.loses_messages && rng.u8(..8) == 0 {
            return self.loss_or_check(rng);
        }
        let (fault, _) = self.plan.faults.iter().find(|(_, rate)| rng.u32(..1000) < *rate)?;
        let [t, s, p] = [self.tasks.len(), self.sessions.len(), self.packets.len().max(1)].map(|all| rng.usize(..all));
        let events: &[Event] = match fault {
            Fault::Wire if rng.u8(..4) == 0 => &[Spend(s), KeepOrder(t)],
            Fault::Wire => &[Fail(p, Failure::Again), Fail(p, Failure::Unknown), Delay(p), Delay(p), Hurry(t)],
            Fault::Break => &[Break(s)],
            Fault::Cancel => &[Release(t, HandOff::AtOnce)],
            Fault::Deadline => &[Deadline(s)],
            Fault::Refusal if rng.u8(..8) == 0 => &[Deny(s), Fail(p, Failure::Never)],
            Fault::Refusal => &[RewriteSessionKey(s), Fill, Fail(p, Failure::Full), Share(s, Some(Failure::Never))],
            Fault::Oddity => &[PutOdd(s, rng.u8(..9)), PutOdd(s, rng.u8(..9)), PutOdd(s, rng.u8(..9)), Compact],
            Fault::Operator => &[DeleteKey(t), DeleteKey(t), Resign(t), DeleteSessionKey(s), Revoke(s)],
            Fault::Rewind => &[Save, Save, Save, Restore, Restore, RestoreAhead, Wipe],
        };
        rng.choice(events).copied()
    }

    fn loss_or_check(&self, rng: &mut Rng) -> Option<Event> {
        let s = rng.usize(..self.sessions.len());
        let session = &self.sessions[s];
        if !session.lost.is_empty() && rng.u8(..3) == 0 {
            return Some(Event::Check(s, rng.usize(1..4)));
        }
        rng.choice(0..session.stream.watches.len()).map(|w| Event::Lose(s, w))
    }
}
