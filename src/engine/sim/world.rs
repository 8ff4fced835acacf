//! Everything that a run consists of, and what the outputs of the engines do to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use super::etcd;
use super::plan::Plan;
use super::promises::Ledger;
use super::reads::SimPart;
use super::stream::{SimStream, StreamState};
use crate::client::history::History;
use crate::engine::Engine;
use crate::engine::messages::{
    End, EngineConfig, Limits, LockRequest, Op, Output, PlaceEvent, PlaceId, Reply, Request, WaitMode,
};
use crate::engine::retry_tokens::RetryTokens;
use crate::engine::value::{DirectSeal, Value};
use crate::error::Loss;
use crate::name::{Key, KeyNumbers, Name, Revision, session_key};
use crate::session::watch::Scope;
use crate::testing::fake::model::Model;

/// An operator who restores a snapshot does not always make another cluster: the harder case.
pub(super) const CLUSTER_ID: u64 = 1;

pub(in crate::engine) struct World {
    pub(super) plan: Plan,
    pub(in crate::engine) etcd: Model,
    pub(super) snapshot: Option<Model>,
    pub(super) is_full: bool,
    pub(super) sessions: Vec<SimSession>,
    pub(in crate::engine) tasks: Vec<Task>,
    /// How many rounds each Go client has left.
    pub(super) go: Vec<u8>,
    pub(in crate::engine) packets: Vec<Packet>,
    /// Requests that nobody waits for.
    pub(super) stragglers: Vec<Arc<Request>>,
    /// Leases that nobody renews.
    pub(super) expiring: Vec<i64>,
    /// Keys that somebody has put once, and deletes later.
    pub(super) odd: Vec<String>,
    /// The seals whose secrets were told, each for the key with this create revision.
    pub(super) receipts: Vec<(DirectSeal, Revision)>,
    pub(super) last_id: i64,
    pub(super) ledger: Ledger,
    /// What happened, if somebody wants to read it.
    pub(super) story: Option<String>,
}

#[derive(Default)]
pub(super) struct SimSession {
    pub(super) engine: Option<Engine>,
    pub(super) lease: i64,
    pub(super) numbers: Arc<KeyNumbers>,
    pub(super) history: History,
    pub(super) places: BTreeMap<PlaceId, Heard>,
    pub(super) asked: Vec<(Key, Revision, Arc<DirectSeal>)>,
    pub(super) stream: SimStream,
    /// How often it had found the history rewound when its last stream ended.
    pub(super) watched_history: u64,
    /// The history was rewound, and its stream has not been interrupted since.
    pub(super) is_unaware: bool,
    /// Reads since it heard anything else.
    pub(super) idle_reads: u32,
    /// The keys that it has ever asked for in a probe.
    pub(super) probed: BTreeSet<Key>,
    /// The last part that it has asked for. It is forgotten if a place enters or the stream breaks.
    pub(super) part: Option<SimPart>,
    pub(super) retry_tokens: RetryTokens,
    /// The messages that its watches have lost.
    pub(super) lost: Vec<(Revision, Vec<Key>)>,
    /// Nothing has happened since it sent a whole check.
    pub(super) is_checked: bool,
    /// Its last check may have left keys for the next one.
    pub(super) has_begun_check: bool,
}

pub(in crate::engine) struct Task {
    pub(super) session: usize,
    pub(super) lock_request: LockRequest,
    pub(super) rounds: u8,
    /// Until it ends.
    pub(in crate::engine) place: Option<PlaceId>,
}

/// What the caller of a place was told.
#[derive(Clone, Debug)]
pub(super) struct Heard {
    pub(super) task: usize,
    pub(super) key: Key,
    pub(super) seal: DirectSeal,
    pub(super) mode: WaitMode,
    /// The revision at which it was taken.
    pub(super) asked: Revision,
    pub(super) created: Option<Revision>,
    pub(super) is_behind: bool,
    /// A part of the queue has shown older keys.
    pub(super) has_part: bool,
    pub(super) is_granted: bool,
    pub(super) is_doubted: bool,
    pub(super) ended: Option<End>,
}

/// A request on its way, or its reply with its revision.
pub(in crate::engine) struct Packet {
    pub(super) session: usize,
    pub(in crate::engine) request: Arc<Request>,
    pub(super) sent: History,
    pub(super) reply: Option<(Reply, Revision)>,
}

impl World {
    pub(in crate::engine) fn new(plan: Plan) -> Self {
        let names = ["q", "q/2", "r"].map(|name| Arc::new(Name::new("", name).expect("it is a name")));
        let tasks = plan.tasks.iter().enumerate().map(|(t, &rule)| {
            let name = match plan.tasks.len() - t {
                from_the_end if from_the_end > plan.elsewhere => names[0].clone(),
                ..=2 => names[1].clone(),
                _ => names[2].clone(),
            };
            let value = if rule.hands_over() { Value::new("", rule).to_bytes().into() } else { (*b"here").into() };
            let lock_request = LockRequest { name, rule, mode: WaitMode::Wait, value };
            Task { session: t % plan.sessions, lock_request, rounds: plan.rounds, place: None }
        });
        let mut world = Self {
            plan,
            etcd: Model::new(),
            snapshot: None,
            is_full: false,
            sessions: (0..plan.sessions).map(|_| SimSession::default()).collect(),
            tasks: tasks.collect(),
            go: vec![plan.rounds; plan.go_clients],
            packets: Vec::new(),
            stragglers: Vec::new(),
            expiring: Vec::new(),
            odd: Vec::new(),
            receipts: Vec::new(),
            last_id: 1 << 32,
            ledger: Ledger::default(),
            story: None,
        };
        world.etcd.store.hides_leases = plan.hides_leases;
        for s in 0..plan.sessions {
            world.grant_lease(s);
        }
        world
    }

    /// Changes etcd, and lets the watches know.
    pub(super) fn write<T>(&mut self, change: impl FnOnce(&mut Model) -> T) -> T {
        let before = self.etcd.store.log.len();
        let outcome = change(&mut self.etcd);
        for session in &mut self.sessions {
            session.stream.note(&self.etcd.store.log[before..]);
            session.is_checked &= self.etcd.store.log.len() == before;
        }
        self.check_writes(before);
        self.check_seals(before);
        outcome
    }

    pub(super) fn grant_lease(&mut self, s: usize) {
        self.last_id += 1;
        // In a long queue, leases begin with 10, 11 or 20. So some share a part, and some do not.
        let is_long = self.plan.limits.long < Limits::USUAL.long;
        let digits = if is_long { [0, 0x010, 0x004, 0x100][self.last_id as usize % 4] } else { 0 };
        let lease = self.last_id + (digits << 24);
        let session_key = session_key("", lease);
        etcd::grant(&mut self.etcd, lease);
        etcd::put(&mut self.etcd, std::slice::from_ref(&session_key), lease);
        let Plan { is_direct, limits, .. } = self.plan;
        let config = EngineConfig { lease, session_key, session_key_value: "".into(), is_direct, limits };
        let session = &mut self.sessions[s];
        session.lease = lease;
        session.part = None;
        session.retry_tokens = RetryTokens::FULL;
        let mut engine = Engine::new(config, session.numbers.clone());
        engine.learn_session_key_revision(self.etcd.store.revision);
        session.engine = Some(engine);
        self.hear(s, self.sessions[s].history, self.etcd.store.revision);
    }

    pub(super) fn lose_lease(&mut self, s: usize) {
        if let Some(mut engine) = self.sessions[s].engine.take() {
            self.expiring.push(self.sessions[s].lease);
            for output in engine.end() {
                self.obey(s, output);
            }
        }
    }

    /// A linearizable reply reaches a session.
    pub(super) fn hear(&mut self, s: usize, sent: History, revision: Revision) {
        if self.sessions[s].history.hear(&sent, CLUSTER_ID, revision) {
            self.leave_history(s);
        }
    }

    pub(super) fn leave_history(&mut self, s: usize) {
        assert!(self.ledger.tally.rewinds > 0, "session {s} finds a rewind that never was");
        self.lose_lease(s);
        self.sessions[s].stream.state = StreamState::Dead;
    }

    pub(super) fn acquire(&mut self, t: usize, mode: WaitMode) {
        self.last_id += 1;
        let mut seal = DirectSeal { address: ([127, 0, 0, 1], 1).into(), hash: [0; 32] };
        seal.hash[..8].copy_from_slice(&self.last_id.to_le_bytes());
        let task = &mut self.tasks[t];
        task.lock_request.mode = mode;
        task.rounds -= 1;
        let value = if self.plan.is_direct && task.lock_request.rule.gives_receipts() {
            Value::new("", task.lock_request.rule).with_seal(&seal).to_bytes().into()
        } else {
            task.lock_request.value.clone()
        };
        let s = task.session;
        let session = &mut self.sessions[task.session];
        let engine = session.engine.as_mut().expect("it has a lease");
        let (id, key) = engine.acquire(&task.lock_request, |_| (value, session.history.revision()));
        let heard = Heard {
            task: t,
            key,
            seal,
            mode,
            asked: self.etcd.store.revision,
            created: None,
            is_behind: false,
            has_part: false,
            is_granted: false,
            is_doubted: false,
            ended: None,
        };
        session.places.insert(id, heard);
        task.place = Some(id);
        self.report(s, |_| ());
    }

    /// Reports something else than the reply to a read.
    pub(in crate::engine) fn report(&mut self, s: usize, report: impl FnOnce(&mut Engine)) {
        self.sessions[s].idle_reads = 0;
        self.settle(s, report);
    }

    pub(super) fn settle(&mut self, s: usize, report: impl FnOnce(&mut Engine)) {
        let SimSession { engine: Some(engine), retry_tokens, .. } = &mut self.sessions[s] else { return };
        report(engine);
        let outputs = engine.settle(retry_tokens);
        let loss =
            outputs.iter().find_map(|output| if let Output::EndLease(loss) = output { Some(*loss) } else { None });
        // No caller believes what it is told under a lease that has ended.
        let was_unaware = self.sessions[s].is_unaware;
        self.sessions[s].is_unaware |= loss == Some(Loss::Rewound);
        for output in outputs {
            self.obey(s, output);
        }
        self.sessions[s].is_unaware = was_unaware;
        if loss == Some(Loss::Rewound) {
            self.sessions[s].history.rewind();
            self.leave_history(s);
        } else if loss.is_some() {
            let is_gone = self.etcd.leases.get(self.sessions[s].lease).is_none();
            assert!(is_gone || self.ledger.tally.rewinds > 0, "session {s} gives up a lease that lives");
            self.lose_lease(s);
        }
        self.pass_notices(s);
    }

    /// Gives the engine what the registry of watches has told.
    pub(super) fn pass_notices(&mut self, s: usize) {
        let notices = self.sessions[s].stream.take_notices();
        if !notices.is_empty() {
            self.tell(|| format!("    {s}: {notices:?}"));
            self.settle(s, |engine| {
                for notice in &notices {
                    engine.hear(notice);
                }
            });
        }
    }

    fn obey(&mut self, s: usize, output: Output) {
        self.tell(|| match &output {
            Output::Send(request) => format!("    {s}: sends {} for {}: {:?}", request.id, request.place, request.op),
            output => format!("    {s}: {output:?}"),
        });
        let session = &mut self.sessions[s];
        session.is_checked &= matches!(&output, Output::Send(request) if matches!(request.op, Op::Check(_)));
        match output {
            Output::Send(request) => {
                let sent = session.history;
                self.count_read(s, &request);
                self.check_read(s, &request);
                self.packets.push(Packet { session: s, request, sent, reply: None });
            }
            Output::Watch(key) => session.stream.watch(&key, Scope::Key, None),
            Output::WatchOwn(key, after) => session.stream.watch(&key, Scope::Deletions, after),
            Output::Unwatch(key) => session.stream.unwatch(&key),
            Output::Ask(key, created, seal) => session.asked.push((key, created, seal)),
            Output::Unask(key) => session.asked.retain(|(asked, ..)| *asked != key),
            Output::Tell(id, event) => self.on_place_event(s, id, &event),
            Output::AsksForLess(..) | Output::EndLease(_) => {}
        }
    }

    fn on_place_event(&mut self, s: usize, id: PlaceId, event: &PlaceEvent) {
        self.check_event(s, id, event);
        if matches!(event, PlaceEvent::Entered { .. }) {
            self.sessions[s].part = None;
        }
        let place = self.sessions[s].places.get_mut(&id).expect("it is not forgotten");
        match *event {
            PlaceEvent::Entered { created, .. } => place.created = Some(created),
            PlaceEvent::Behind => place.is_behind = true,
            PlaceEvent::Granted(_) => {
                place.is_granted = true;
                place.is_doubted = false;
            }
            PlaceEvent::Doubted => place.is_doubted = true,
            PlaceEvent::HandedOver => self.receipts.extend(place.created.map(|created| (place.seal, created))),
            PlaceEvent::Ended(end) => {
                let task = &mut self.tasks[place.task];
                place.ended = Some(end);
                task.place = None;
                // A caller who waits takes another place.
                task.rounds += u8::from(!place.is_granted && matches!(end, End::KeyGone | End::LeaseLost));
            }
            PlaceEvent::Forgotten => {
                self.sessions[s].places.remove(&id);
            }
            PlaceEvent::Queued
            | PlaceEvent::MetStray
            | PlaceEvent::Stray(..)
            | PlaceEvent::FoundFree
            | PlaceEvent::Error(_)
            | PlaceEvent::Left(_) => {}
        }
    }

    pub(super) fn place_of(&self, t: usize) -> Option<(usize, PlaceId, &Heard)> {
        let Task { session, place, .. } = self.tasks[t];
        Some((session, place?, &self.sessions[session].places[&place?]))
    }

    pub(in crate::engine) fn holds(&self, t: usize) -> bool {
        self.place_of(t).is_some_and(|(.., place)| place.is_granted && !place.is_doubted)
    }

    pub(in crate::engine) fn is_behind(&self, t: usize) -> bool {
        self.place_of(t).is_some_and(|(.., place)| place.is_behind)
    }

    /// Adds a line to the story, with lists of bytes as text.
    pub(super) fn tell(&mut self, line: impl FnOnce() -> String) {
        let Some(story) = &mut self.story else { return };
        let spell = |part: &str| {
            let bytes: Option<Vec<u8>> = part.strip_suffix(']')?.split(", ").map(|byte| byte.parse().ok()).collect();
            Some(format!("{}]", String::from_utf8_lossy(&bytes?).replace(char::is_control, "")))
        };
        let line: String = line().split_inclusive(['[', ']']).map(|part| spell(part).unwrap_or(part.into())).collect();
        let _ = writeln!(story, "{:4} {line}", self.etcd.store.revision);
    }
}
