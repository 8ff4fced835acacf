//! What a session keeps for one name: its places, what it knows of the others, and its requests.
//!
//! 1. A place has one key for life. If it loses the key, it ends, and a caller who still waits takes a new place.
//! 2. A place only moves forwards through its [stages](Stage). So a hold never returns to waiting.
//! 3. A place has at most one request on its way, and the queue at most one read for all places. A
//!    [`check`] goes beside these.

mod check;
mod enter;
mod failing_reads;
mod learn;
mod leave;
mod long;
mod order;
mod poll;
mod retry;
mod shared_list;
mod wait;
mod young;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::mem::replace;
use std::sync::Arc;

use self::failing_reads::FailingReads;
use self::shared_list::SharedList;
use self::young::Young;
use super::latency::AnswerTime;
use super::line::Line;
use super::messages::{Cause, EngineConfig, Failure, Op, Output, PlaceEvent, PlaceId, Reply, Request, RequestId};
use super::retry_tokens::{RetryTokens, Throttled};
use super::rule::{Lane, PerLane, Rule};
use crate::error::Loss;
use crate::name::{Key, KeyNumbers, Name, Revision};

/// How often a try is repeated if the queue changes meanwhile.
const MAX_TRY_REPEATS: u8 = 3;

/// What all queues of an engine share.
pub(super) struct Context {
    pub(super) config: Arc<EngineConfig>,
    /// The mod revision of the session key.
    pub(super) session_key_revision: Revision,
    /// What is left of the pause after its last rewrite.
    pub(super) ticks_until_rewrite: u32,
    /// How many ticks have passed. They pause while nothing needs them.
    pub(super) ticks: u64,
    latency: AnswerTime,
    /// How many more requests may be sent.
    pub(super) in_flight_permits: usize,
    /// How many more of them may be hedges or retries.
    pub(super) retry_tokens: RetryTokens,
    pub(super) throttled: Throttled,
    pub(super) outputs: Vec<Output>,
    numbers: Arc<KeyNumbers>,
    last_id: u64,
}

pub(super) struct Queue {
    name: Arc<Name>,
    pub(super) prefix: Key,
    /// It is among those that wait for an in-flight permit.
    pub(super) is_stalled: bool,
    /// The prefix of the session's keys in each lane.
    own: PerLane<Key>,
    /// Boxed, because half of each node stays empty if the keys come in their order.
    places: BTreeMap<PlaceId, Box<Place>>,
    owners: HashMap<Key, PlaceId>,
    /// How many of the places hold.
    pub(super) holders: usize,
    requests: BTreeMap<RequestId, Sent>,
    /// Those of them that have to be copied.
    overdue: BTreeSet<RequestId>,
    /// Requests that a caller has hurried, and that are not late yet.
    postponed: BTreeSet<RequestId>,
    /// Places whose [`Step`] has to be sent.
    due: VecDeque<PlaceId>,
    order: EntryOrder,
    line: Line,
    facts: Facts,
    waits: Waits,
    exits: Exits,
}

/// Who has to enter before whom: see [`order`].
#[derive(Default)]
struct EntryOrder {
    /// Waiters that an outage has delayed, until they have entered or ended.
    delayed: BTreeSet<PlaceId>,
    /// Waiters whose step is due when those before them have entered.
    parked: BTreeSet<PlaceId>,
    /// The most that were delayed at once in this outage.
    most: usize,
}

/// A request on its way.
struct Sent {
    request: Arc<Request>,
    /// How many ticks had passed when it was sent.
    at_tick: u64,
    /// How many replies may still come.
    attempts: u32,
    has_permit: bool,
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
    has_checked_kind: bool,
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
    /// The keys up to this revision have left room for it.
    Try(Revision),
    Peek(usize),
    PutSessionKey,
    CheckKind,
}

/// What replies and events have proved, beside the line.
#[derive(Default)]
struct Facts {
    /// How many keys the queue had when it was last listed.
    length: usize,
    /// An answer that would have told the length was lost, perhaps because the queue is long. So it counts as long.
    length_is_doubted: bool,
    /// This place was the session's only one when it was taken, and no deletion or receipt has come since. So a list of
    /// the past brings back no key that is known to be gone.
    arriving: Option<PlaceId>,
    /// An exclusive place has held, and the queue was long whenever a place entered since. So it has kept its kind.
    is_familiar: bool,
    /// All keys that the line lacks were gone at this revision. So the room that the line shows existed by then.
    others_gone_at: Revision,
    /// A key that may be on the session's lease was gone at this revision. The lease may have ended then.
    lease_doubted_at: Revision,
    /// A key of the session whose place had handed over was gone at this revision. Only candidates wait for such keys.
    /// For them this counts like both of the revisions above.
    handed_over_gone_at: Revision,
    /// The session's lease had a key at this revision, so it had not ended.
    lease_alive_at: Revision,
    /// A receipt has proved that all places up to this create revision have ended.
    released_until: Revision,
    /// The last request that was sent before a receipt came. A receipt has no revision, so only the list of a later
    /// request is certainly newer. That list clears this.
    unlisted_receipt: Option<RequestId>,
    /// What has last made room, for the metrics.
    cause: Option<Cause>,
}

/// Who waits, and what is watched and read for them.
#[derive(Default)]
struct Waits {
    /// By the create revisions of their keys. Across a rewind, two can have the same.
    places: BTreeSet<(Revision, PlaceId)>,
    /// Places that were not told yet that the lock is not free.
    unnotified: Vec<PlaceId>,
    /// The place whose predecessors are watched.
    followed: Option<PlaceId>,
    /// Who was last told of a key that may have no lease, and its create revision.
    stray: Option<(PlaceId, Revision)>,
    /// Each with the revision after which it reports all deletions, once it has begun.
    watches: BTreeMap<Key, Option<Revision>>,
    /// The key whose owner was asked for its receipt.
    asked: Option<(Key, Revision)>,
    read: Option<PendingRead>,
    failing_reads: FailingReads,
    shared_list: SharedList,
    /// The keys that the present [`poll`] has not asked for yet.
    to_poll: Vec<Key>,
    /// The same for the present [`check`].
    to_check: Vec<Key>,
    /// Lists in a row that have left the question open.
    inconclusive_lists: u32,
    /// The last part of a long queue that was listed.
    part: Option<Part>,
    young: Young,
    /// For each lane: own keys that are not young may have been deleted unnoticed after this revision.
    unwatched: PerLane<Option<Revision>>,
}

/// The read that is on its way for all waiters.
#[derive(Clone, Copy)]
struct PendingRead {
    request: RequestId,
    /// How many ticks have passed since it was sent.
    ticks: u32,
}

/// The keys whose names begin with so many digits of the session's lease, as they were listed for a place.
#[derive(Clone, Copy)]
struct Part {
    place: PlaceId,
    digits: usize,
}

/// The keys that have to be deleted.
#[derive(Default)]
struct Exits {
    plain: VecDeque<Key>,
    /// These need a rewrite of the session key, too.
    voiding: VecDeque<Key>,
    /// Places whose keys were deleted without that rewrite. They wait until the next one may be sent.
    awaiting_rewrite: BTreeSet<PlaceId>,
    /// For each try that has met some: the places whose keys are in its way. Its step waits until these are deleted.
    follows: BTreeMap<PlaceId, Vec<PlaceId>>,
    /// Requests on their way that only delete. A tick forgets them, so that those that hang keep nobody waiting.
    chunks: Vec<RequestId>,
    /// The size of the last chunk that etcd has refused.
    refused: Option<usize>,
}

impl Context {
    pub(super) fn new(config: EngineConfig, numbers: Arc<KeyNumbers>) -> Self {
        Self {
            in_flight_permits: config.limits.in_flight_permits,
            config: Arc::new(config),
            session_key_revision: 0,
            ticks_until_rewrite: 0,
            ticks: 0,
            latency: AnswerTime::default(),
            retry_tokens: RetryTokens::default(),
            throttled: Throttled::default(),
            outputs: Vec::new(),
            numbers,
            last_id: 0,
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn tell(&mut self, place: PlaceId, event: PlaceEvent) {
        self.outputs.push(Output::Tell(place, event));
    }
}

impl Queue {
    pub(super) fn new(name: Arc<Name>, config: &EngineConfig) -> Self {
        let own = |lane: Lane| name.own(lane.prefix(), config.lease);
        Self {
            prefix: name.prefix().as_bytes().into(),
            own: PerLane { plain: own(Lane::Plain), readers: own(Lane::Readers) },
            name,
            is_stalled: false,
            places: BTreeMap::new(),
            owners: HashMap::new(),
            holders: 0,
            requests: BTreeMap::new(),
            overdue: BTreeSet::new(),
            postponed: BTreeSet::new(),
            due: VecDeque::new(),
            order: EntryOrder::default(),
            line: Line::default(),
            facts: Facts::default(),
            waits: Waits::default(),
            exits: Exits::default(),
        }
    }

    /// Draws the conclusions from all that is known.
    pub(super) fn settle(&mut self, context: &mut Context) {
        self.send_deletions(context);
        self.serve_waiters(context);
        self.watch_own_keys(context);
        self.send_poll(context);
        self.send_steps(context);
        self.send_hedges(context);
        self.line.forget_deletions(self.requests.keys().next().copied().unwrap_or(RequestId::MAX));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.places.is_empty() && self.requests.is_empty() && self.waits.watches.is_empty()
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.places.values().any(|place| place.stage != Stage::Ended)
    }

    pub(super) fn has_created(&self, key: &[u8]) -> bool {
        matches!(self.stage_of(key), Some(Stage::Waits(_) | Stage::Holds))
    }

    pub(super) fn replied(&mut self, context: &mut Context, request: &Request, reply: Reply) {
        let id = request.id;
        let Some(Sent { attempts, .. }) = self.requests.get_mut(&id) else {
            // The request has ended, but this late copy of it may have created its key again.
            if matches!(reply, Reply::Entered { .. }) {
                self.ensure_deletion(request.place);
            }
            return;
        };
        *attempts -= 1;
        if *attempts == 0 || !matches!(reply, Reply::Failed(Failure::Again | Failure::Unknown)) {
            self.conclude(context, id, reply);
        }
    }

    pub(super) fn return_permit(&mut self, context: &mut Context, id: RequestId) {
        if let Some(sent) = self.requests.get_mut(&id)
            && sent.has_permit
        {
            sent.has_permit = false;
            context.in_flight_permits += 1;
        }
    }

    pub(super) fn doubt(&mut self, id: RequestId) {
        if let Some(sent) = self.requests.get(&id) {
            self.may_come_late(&sent.request.clone());
        }
    }

    pub(super) fn needs_tick(&self) -> bool {
        let has_young = !self.waits.young.is_empty();
        let has_exits = !self.exits.chunks.is_empty() || !self.exits.awaiting_rewrite.is_empty();
        let has_hedges = self.has_read_to_hedge() || !self.postponed.is_empty();
        self.is_idle() || has_young || has_hedges || has_exits
    }

    pub(super) fn tick(&mut self, context: &mut Context) {
        self.age_places();
        self.due.shrink_to_fit();
        self.exits.chunks.clear();
        self.age_read();
        self.hedge_postponed(context);
    }

    /// Ends a request. Later replies to its hedges can only cause another deletion.
    fn conclude(&mut self, context: &mut Context, id: RequestId, reply: Reply) {
        let Sent { request, at_tick, has_permit, .. } = self.requests.remove(&id).expect("the request is on its way");
        self.overdue.remove(&id);
        self.postponed.remove(&id);
        if !matches!(reply, Reply::Failed(_)) {
            context.latency.note_answer(id, context.ticks - at_tick);
        }
        let is_deletion = matches!(request.op, Op::Leave { .. });
        if has_permit {
            context.in_flight_permits += 1;
        }
        match (&reply, self.places.get_mut(&request.place)) {
            // The next request of the place is no retry of a check.
            _ if matches!(request.op, Op::Check(_)) => {}
            (Reply::Failed(_), Some(place)) => place.failures += 1,
            // After a deletion, a place may still wait for space to rewrite the session key.
            (_, Some(place)) if !is_deletion => place.failures = 0,
            _ => {}
        }
        match reply {
            Reply::Failed(Failure::Unknown) => self.may_come_late(&request),
            Reply::Failed(Failure::NoLease) => context.outputs.push(Output::EndLease(Loss::Revoked)),
            _ => {}
        }
        match request.op {
            Op::Enter { .. } | Op::Peek { .. } | Op::PutSessionKey | Op::CheckKind => {
                self.step_answered(context, &request, reply)
            }
            Op::List(_) | Op::ListPart(..) | Op::Probe(_) | Op::ListOwn(_) => {
                self.read_answered(context, &request, reply)
            }
            Op::Check(ref asked) => self.check_answered(context, asked, reply),
            Op::Leave { .. } => self.deletion_answered(context, &request, reply),
        }
    }

    /// A request may take effect when nobody waits for it any more.
    fn may_come_late(&mut self, request: &Request) {
        match &request.op {
            Op::Enter { .. } => self.place(request.place).may_reappear = true,
            Op::Leave { keys, .. } => {
                for key in keys {
                    self.place(self.owners[key]).may_vanish = true;
                }
            }
            _ => {}
        }
    }

    fn send(&mut self, context: &mut Context, place: PlaceId, op: Op) -> RequestId {
        // A deletion needs no in-flight permit, because it lets others go on. A check must not keep them waiting.
        let has_permit = !matches!(op, Op::Leave { .. } | Op::Check(_));
        if has_permit {
            context.in_flight_permits -= 1;
        }
        let Place { rule, failures, .. } = *self.places[&place];
        let id = context.next_id();
        let request = Arc::new(Request {
            id,
            config: context.config.clone(),
            name: self.name.clone(),
            place,
            rule,
            failures,
            is_hedge: false,
            session_key_revision: context.session_key_revision,
            op,
        });
        self.requests.insert(id, Sent { request: request.clone(), at_tick: context.ticks, attempts: 1, has_permit });
        context.outputs.push(Output::Send(request));
        id
    }

    fn place(&mut self, id: PlaceId) -> &mut Place {
        self.places.get_mut(&id).expect("a place is kept until its key is deleted and its requests are answered")
    }

    /// Returns the stage of the place that has this key.
    fn stage_of(&self, key: &[u8]) -> Option<Stage> {
        self.owners.get(key).map(|id| self.places[id].stage)
    }

    /// Returns the oldest place that waits, with the create revision of its key.
    fn first(&self) -> Option<(Revision, PlaceId)> {
        self.waits.places.first().copied()
    }

    /// Moves a place to a later stage.
    fn advance(&mut self, id: PlaceId, stage: Stage) {
        let before = replace(&mut self.place(id).stage, stage);
        self.holders += usize::from(stage == Stage::Holds);
        self.holders -= usize::from(before == Stage::Holds);
        self.order.delayed.remove(&id);
        self.order.parked.remove(&id);
        if let Stage::Waits(created) = before {
            self.waits.places.remove(&(created, id));
        }
        if let Stage::Waits(created) = stage {
            self.waits.places.insert((created, id));
        }
    }
}
