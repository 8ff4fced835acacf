//! What a session keeps for one name: its places, what it knows of the others, and its requests.
//!
//! 1. A place has one key for life. If it loses the key, it ends, and a caller who still waits takes a new place.
//! 2. A place only moves forwards through its [stages](Stage). So a hold never returns to waiting.
//! 3. A place has at most one request on its way, and the queue at most one read for all places.

mod enter;
mod learn;
mod leave;
mod wait;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use super::line::Line;
use super::messages::{Cause, EngineConfig, Failure, Op, Output, PlaceEvent, PlaceId, Reply, Request, RequestId};
use super::rule::{Lane, Rule};
use crate::error::Loss;
use crate::name::{Key, KeyNumbers, Name, Revision};

/// How often a try is repeated if the queue changes meanwhile.
const TRIES: u8 = 3;

/// What all queues of an engine share.
pub(super) struct Context {
    pub(super) config: Arc<EngineConfig>,
    /// The mod revision of the fence key.
    pub(super) fence: Revision,
    /// How many more requests may be sent.
    pub(super) turns: usize,
    pub(super) outputs: Vec<Output>,
    numbers: Arc<KeyNumbers>,
    last_id: u64,
}

pub(super) struct Queue {
    name: Arc<Name>,
    pub(super) prefix: Key,
    /// It is among those that wait for a turn.
    pub(super) is_stalled: bool,
    /// The prefix of the session's keys in each lane.
    own: [Key; 2],
    /// Boxed, because half of each node stays empty if the keys come in their order.
    places: BTreeMap<PlaceId, Box<Place>>,
    owners: HashMap<Key, PlaceId>,
    requests: BTreeMap<RequestId, Sent>,
    /// Places whose [`Step`] has to be sent.
    due: VecDeque<PlaceId>,
    line: Line,
    facts: Facts,
    waits: Waits,
    exits: Exits,
}

/// A request on its way.
struct Sent {
    request: Arc<Request>,
    /// How many replies may still come.
    copies: u32,
    has_turn: bool,
}

struct Place {
    key: Key,
    /// The number in its key.
    number: u64,
    value: Arc<[u8]>,
    rule: Rule,
    /// A revision that etcd had reached before the place was taken. Its key is newer.
    taken_at: Revision,
    stage: Stage,
    step: Step,
    /// For a try: how many more times it may enter under a condition.
    tries: Option<u8>,
    /// The request for its step is on its way.
    has_request: bool,
    failures: u32,
    /// It has asked which kind of lock came first.
    is_vetted: bool,
    /// Its key may exist.
    may_exist: bool,
    /// A request that creates its key may still be on its way.
    may_reappear: bool,
    /// Its key may be deleted by somebody else, or by a request that nobody waits for.
    may_vanish: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No reply to its request has shown its key yet.
    Enters,
    /// Its key has this create revision.
    Waits(Revision),
    Holds,
    /// Only its key is left to delete.
    Ended,
}

/// The next request that a place needs for itself alone: see [`Op`].
#[derive(Clone, Copy, Debug)]
enum Step {
    Enter,
    /// The keys up to this revision leave room for it.
    Try(Revision),
    Peek(usize),
    Fence,
    CheckKind,
}

/// What replies and events have proved, beside the line.
#[derive(Default)]
struct Facts {
    /// How many keys the queue had when it was last listed.
    length: usize,
    /// An exclusive place has held, and the queue was long whenever a place entered since. So it has kept its kind.
    is_familiar: bool,
    /// The keys that the line lacks are known to be gone at this revision.
    as_of: Revision,
    /// A key that may be on the session's lease was gone at this revision. The lease may have ended then.
    alarm: Revision,
    /// Like `as_of` and `alarm`, for keys that were handed over. They concern only candidates.
    given: Revision,
    /// The lease had a key at this revision.
    alive: Revision,
    /// By a receipt, all places up to this create revision have ended.
    released: Revision,
    /// A receipt has no revision that `as_of` could show. It stands here until a later request than this has listed.
    new_receipt: Option<RequestId>,
    /// What has last made room, for the metrics.
    cause: Option<Cause>,
}

/// Who waits, and what is watched and read for them.
#[derive(Default)]
struct Waits {
    /// By the create revisions of their keys. Across a rewind, two can have the same.
    places: BTreeSet<(Revision, PlaceId)>,
    /// Places that were not told yet that the lock is not free.
    untold: Vec<PlaceId>,
    /// The place whose predecessors are watched.
    followed: Option<PlaceId>,
    /// Who was last told of a key that may have no lease, and its create revision.
    stray: Option<(PlaceId, Revision)>,
    /// Each with the revision after which it reports all deletions, once it has begun.
    watches: BTreeMap<Key, Option<Revision>>,
    /// The key whose owner was asked for its receipt.
    asked: Option<(Key, Revision)>,
    /// The read on its way, and how many sweeps it has seen.
    read: Option<(RequestId, u32)>,
    /// Lists in a row that have left the question open.
    open_lists: u32,
    /// The places that have entered since the last sweep, and in the two intervals before.
    young: [Vec<PlaceId>; 3],
    /// For each lane: own keys that are not young may have been deleted unnoticed after this revision.
    unwatched: [Option<Revision>; 2],
}

/// The keys that have to be deleted.
#[derive(Default)]
struct Exits {
    plain: VecDeque<Key>,
    /// These need a new fence, too.
    fenced: VecDeque<Key>,
    /// Requests on their way that only delete. A sweep forgets them, so that those that hang keep nobody waiting.
    batches: Vec<RequestId>,
    /// The size of the last batch that etcd has refused.
    refused: Option<usize>,
}

impl Context {
    pub(super) fn new(config: EngineConfig, numbers: Arc<KeyNumbers>) -> Self {
        Self {
            turns: config.limits.turns,
            config: Arc::new(config),
            fence: 0,
            outputs: Vec::new(),
            numbers,
            last_id: 0,
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn tell(&mut self, place: PlaceId, news: PlaceEvent) {
        self.outputs.push(Output::Tell(place, news));
    }
}

impl Queue {
    pub(super) fn new(name: Arc<Name>, config: &EngineConfig) -> Self {
        let (prefix, own) =
            (name.prefix().as_bytes().into(), Lane::BOTH.map(|lane| name.own(lane.prefix(), config.lease)));
        let (is_stalled, places, owners, requests, due, line, facts, waits, exits) = Default::default();
        Self { name, prefix, is_stalled, own, places, owners, requests, due, line, facts, waits, exits }
    }

    /// Draws the conclusions from all that is known.
    pub(super) fn settle(&mut self, context: &mut Context) {
        self.send_deletions(context);
        self.serve_waiters(context);
        self.watch_own_keys(context);
        self.send_steps(context);
        self.line.forget_deletions(self.requests.keys().next().copied().unwrap_or(RequestId::MAX));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.places.is_empty() && self.requests.is_empty() && self.waits.watches.is_empty()
    }

    pub(super) fn has_created(&self, key: &[u8]) -> bool {
        self.owners.get(key).is_some_and(|id| matches!(self.places[id].stage, Stage::Waits(_) | Stage::Holds))
    }

    pub(super) fn replied(&mut self, context: &mut Context, id: RequestId, reply: Reply) {
        let Some(Sent { copies, .. }) = self.requests.get_mut(&id) else { return };
        *copies -= 1;
        if *copies == 0 || !matches!(reply, Reply::Failed(Failure::Again | Failure::Unknown)) {
            self.conclude(context, id, reply);
        }
    }

    pub(super) fn hurry(&mut self, context: &mut Context, id: PlaceId) {
        let Some(place) = self.places.get(&id) else { return };
        let is_its_own = |request: &Request| match &request.op {
            Op::Leave { keys, .. } => keys.contains(&place.key),
            Op::List { .. } | Op::Check(_) => false,
            _ => request.place == id,
        };
        if let Some((&request, _)) = self.requests.iter().find(|(_, sent)| is_its_own(&sent.request)) {
            self.copy(context, request);
        }
    }

    pub(super) fn pass_turn(&mut self, context: &mut Context, id: RequestId) {
        context.turns += usize::from(self.requests.get_mut(&id).is_some_and(|sent| std::mem::take(&mut sent.has_turn)));
    }

    pub(super) fn needs_sweep(&self) -> bool {
        let has_young = self.waits.young.iter().any(|young| !young.is_empty());
        self.is_idle() || has_young || self.waits.read.is_some() || !self.exits.batches.is_empty()
    }

    pub(super) fn sweep(&mut self, context: &mut Context) {
        self.age_places();
        self.due.shrink_to_fit();
        self.exits.batches.clear();
        // All waiters depend on this read, and the member that was asked may hang.
        self.waits.read = self.waits.read.map(|(read, sweeps)| (read, sweeps + 1));
        if let Some((read, 6 | 12 | 24 | 48)) = self.waits.read {
            self.copy(context, read);
        }
    }

    fn copy(&mut self, context: &mut Context, id: RequestId) {
        let Sent { request, copies, .. } = self.requests.get_mut(&id).expect("it is on its way");
        *copies += 1;
        let mut copy = Request::clone(request);
        copy.fence = context.fence;
        self.may_come_late(&copy);
        context.outputs.push(Output::Send(Arc::new(copy)));
    }

    /// Ends a request. Later replies to its copies count for nothing.
    fn conclude(&mut self, context: &mut Context, id: RequestId, reply: Reply) {
        let Sent { request, has_turn, .. } = self.requests.remove(&id).expect("it is on its way");
        let is_deletion = matches!(request.op, Op::Leave { .. });
        context.turns += usize::from(has_turn);
        match (&reply, self.places.get_mut(&request.place)) {
            (Reply::Failed(_), Some(place)) => place.failures += 1,
            // After a deletion, a place may still wait for space for the fence.
            (_, Some(place)) if !is_deletion => place.failures = 0,
            _ => {}
        }
        match reply {
            Reply::Failed(Failure::Unknown) => self.may_come_late(&request),
            Reply::Failed(Failure::NoLease) => context.outputs.push(Output::EndLease(Loss::Revoked)),
            _ => {}
        }
        match request.op {
            Op::Enter { .. } | Op::Peek { .. } | Op::Fence | Op::CheckKind => {
                self.step_answered(context, &request, reply)
            }
            Op::List { .. } | Op::Check(_) => self.read_answered(context, &request, reply),
            Op::Leave { .. } => self.deletion_answered(context, &request, reply),
        }
    }

    /// A request may take effect when nobody waits for it any more.
    fn may_come_late(&mut self, request: &Request) {
        match &request.op {
            Op::Enter { .. } => self.place(request.place).may_reappear = true,
            Op::Leave { keys, .. } => keys.iter().for_each(|key| self.place(self.owners[key]).may_vanish = true),
            _ => {}
        }
    }

    fn send(&mut self, context: &mut Context, place: PlaceId, op: Op) -> RequestId {
        // A deletion needs no turn, because it lets others go on.
        let has_turn = !matches!(op, Op::Leave { .. });
        context.turns -= usize::from(has_turn);
        let Place { rule, failures, .. } = *self.places[&place];
        let (id, config, name) = (context.next_id(), context.config.clone(), self.name.clone());
        let request = Arc::new(Request { id, config, name, place, rule, failures, fence: context.fence, op });
        self.requests.insert(id, Sent { request: request.clone(), copies: 1, has_turn });
        context.outputs.push(Output::Send(request));
        id
    }

    fn place(&mut self, id: PlaceId) -> &mut Place {
        self.places.get_mut(&id).expect("a place is kept until its key is deleted and its requests are answered")
    }

    /// Returns the oldest place that waits, with the create revision of its key.
    fn first(&self) -> Option<(Revision, PlaceId)> {
        self.waits.places.first().copied()
    }

    /// Moves a place to a later stage.
    fn advance(&mut self, id: PlaceId, stage: Stage) {
        if let Stage::Waits(created) = std::mem::replace(&mut self.place(id).stage, stage) {
            self.waits.places.remove(&(created, id));
        }
        if let Stage::Waits(created) = stage {
            self.waits.places.insert((created, id));
        }
    }
}
