//! What the engine hears and says: plain data.

use std::sync::Arc;
use std::time::Duration;

use super::rule::{Lane, Rule, Stated};
use super::value::DirectSeal;
use crate::error::{Error, Loss};
use crate::name::{Key, Name, Revision};

/// An engine uses no id twice. It does use keys again.
pub(crate) type PlaceId = u64;
pub(crate) type RequestId = u64;

/// The interval in which the owner calls [`Engine::tick`](super::Engine::tick). The engine has no clock, and counts
/// ticks instead.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// A read is slow after so many ticks, and is due for its first hedge. If the session sends none, its ticks stop there.
pub(crate) const TICKS_OF_SLOW_READ: u32 = 6;

/// The limit of a list that has none.
pub(crate) const NO_LIST_LIMIT: usize = usize::MAX;

/// Returns whether a write of the session key at the revision `written` proves that etcd's history was rewound. The
/// session knew the revision `known` when it sent the request. Within one history, every write has a new revision. A
/// session key that gets its old revision again stops no late request.
pub(crate) fn rewrite_proves_rewind(known: Revision, written: Revision) -> bool {
    written <= known
}

/// What is fixed for the life of an engine.
#[derive(Debug)]
pub(crate) struct EngineConfig {
    pub(crate) lease: i64,
    /// Rewriting this key makes etcd reject every [`Op::Enter`] that is still on its way.
    pub(crate) session_key: String,
    pub(crate) session_key_value: Arc<str>,
    /// The session uses direct hand-over.
    pub(crate) is_direct: bool,
    pub(crate) limits: Limits,
}

/// The simulator makes them small, so that its short queues are like long ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// How many keys a request lists while it creates one. All other writes to etcd wait meanwhile.
    pub(crate) list: usize,
    /// A queue with more keys is long: its waiters list parts of it.
    pub(crate) long: usize,
    /// A session lists a long queue whole if it has so many waiters there, and one of so many keys is theirs. So no
    /// more sessions than that do it.
    pub(crate) many: usize,
    /// How many keys a request deletes or probes. etcd allows 128 operations.
    pub(crate) chunk: usize,
    /// How many requests are on their way, apart from deletions and checks. Each takes 16 kB, and more do not make etcd
    /// faster.
    pub(crate) in_flight_permits: usize,
    /// For how many ticks after a rewrite of the session key no other is sent. A key that a late request has created
    /// again can block its queue for so long, unless a reply shows it. That is usually less than 2 s, but a runtime
    /// that blocks delays the ticks.
    pub(crate) rewrite_pause: u32,
}

impl Limits {
    pub(crate) const USUAL: Self =
        Self { list: 48, long: 256, many: 16, chunk: 100, in_flight_permits: 64, rewrite_pause: 36 };
}

/// What a caller asks for.
#[derive(Clone, Debug)]
pub(crate) struct LockRequest {
    pub(crate) name: Arc<Name>,
    pub(crate) rule: Rule,
    pub(crate) mode: WaitMode,
    pub(crate) value: Arc<[u8]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitMode {
    Wait,
    Try,
    /// A try of a lock that is probably held. A list is cheaper for etcd than a transaction that fails.
    TryAfterList,
}

/// When the next place may hold after a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandOff {
    AtOnce,
    /// A late write of the holder can still succeed, until its key is deleted.
    AfterDeletion,
}

/// What a watch reports, or the owner of a key.
#[derive(Clone, Debug)]
pub(crate) enum Notice {
    /// The watch of this key or prefix reports all deletions after `from`. If it was open before, it may have reported
    /// some: `deleted` is the last.
    Covered { key: Key, from: Revision, deleted: Option<Revision> },
    /// Keys were written or deleted. All deletions of one revision come together. Newer keys of their names may exist.
    Changed { deleted: Vec<(Key, Revision)> },
    /// The watch has not started for a while. Only a read can tell what has happened.
    Unwatched { key: Key },
    /// etcd refuses the watch for good.
    Denied { key: Key, reason: Arc<str> },
    /// The holder of the key has proved its release. The key will be deleted later.
    Receipt { key: Key, created: Revision },
}

/// What a watcher has done with its turn to check a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckProgress {
    NotDue,
    /// It has sent one request, and has further ones.
    SentOneOfMore,
    SentLast,
}

/// What the owner of the engine has to do.
#[derive(Debug)]
pub(crate) enum Output {
    Send(Arc<Request>),
    /// Report the deletions of another session's key, from now on.
    Watch(Key),
    /// Report the deletions of all keys with this prefix: from now on, or after a revision.
    WatchOwn(Key, Option<Revision>),
    Unwatch(Key),
    /// Ask the owner of the key with this create revision for its receipt.
    Ask(Key, Revision, Arc<DirectSeal>),
    /// Nobody waits for that receipt any more.
    Unask(Key),
    Tell(PlaceId, PlaceEvent),
    /// For the log: a list of this queue has failed, so it asks for less for so many reads.
    AsksForLess(Arc<Name>, u32),
    /// A reply has shown that the lease is lost.
    EndLease(Loss),
}

/// What happens to a place, in the usual order.
#[derive(Debug)]
pub(crate) enum PlaceEvent {
    /// Its key exists. If it waits, so many keys are known to be before it.
    Entered {
        created: Revision,
        ahead: Option<usize>,
    },
    /// It waits. It can no longer be refused because another kind of lock uses the name, as far as its list has shown.
    Queued,
    /// Of the keys before it, one may have no lease. `Behind` follows, or the end of a try.
    MetStray,
    /// The lock is not free, also without the keys that the session is deleting.
    Behind,
    /// It waits for the key with this create revision, which may have no lease.
    Stray(Key, Revision),
    /// The lock was free at the very revision that has created its key. `Granted` follows.
    FoundFree,
    /// It holds. If it had to wait, this names what has ended the wait.
    Granted(Option<Cause>),
    /// Its key was not seen since the watch stream was interrupted. `Granted` or `Ended` follows.
    Doubted,
    /// Why it is about to be refused.
    Error(Error),
    /// Its holder has released it, and neither a write of that holder nor a request that creates its key is on its
    /// way. So the session may send a receipt to other sessions now, before etcd has deleted the key.
    HandedOver,
    Ended(End),
    /// etcd has answered the deletion of its key.
    Left(Deletion),
    /// Nothing more will happen.
    Forgotten,
}

/// What has ended a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A place of the same session has handed over.
    Memory,
    Receipt,
    Event,
    List,
}

/// Why a place neither waits nor holds any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Its caller has released it, or has given up.
    Released,
    /// A try has met somebody.
    NotFree,
    /// A try has shared a transaction that did nothing, and nobody is known to be in its own way.
    Declined,
    /// etcd refuses it, or another kind of lock uses the name.
    Refused,
    /// Somebody else has deleted its key.
    KeyGone,
    LeaseLost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deletion {
    Confirmed,
    /// Somebody else had deleted the key before.
    NoKey,
}

/// One call of etcd. Sending it twice does no harm.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    pub(crate) config: Arc<EngineConfig>,
    pub(crate) name: Arc<Name>,
    /// The first place that needs it, with its rule, and how many of its requests have failed in a row.
    pub(crate) place: PlaceId,
    pub(crate) rule: Rule,
    pub(crate) failures: u32,
    /// Another request with this id was sent before.
    pub(crate) is_hedge: bool,
    /// The revision of the session key, as the session knew it when it sent the request.
    pub(crate) session_key_revision: Revision,
    pub(crate) op: Op,
}

/// Lists have the keys that the rule of the request waits for.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    /// Creates the key if it does not exist and the session key is unchanged.
    Enter {
        key: Key,
        value: Arc<[u8]>,
        mode: EnterMode,
    },
    /// Lists before a try, in key order.
    Peek {
        limit: usize,
    },
    /// Writes the session key, which somebody has deleted.
    PutSessionKey,
    /// Lists the whole queue, to find out which kind of lock came first.
    CheckKind,
    List(Selection),
    /// The same for the keys whose names begin with so many digits of the session's lease.
    ListPart(Selection, usize),
    /// Reads these keys, all at one revision.
    Probe(Vec<Key>),
    /// A probe that nobody waits for. [`Failure::Never`] says that it has too many keys.
    Check(Vec<Key>),
    /// Lists the session's own keys in a lane.
    ListOwn(Lane),
    /// Deletes keys, and rewrites the session key if asked to.
    Leave {
        keys: Vec<Key>,
        voids: bool,
    },
}

/// The newest keys that were created up to `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) until: Revision,
    pub(crate) limit: usize,
    /// Without values, etcd 3.7 reads only its index.
    pub(crate) values: bool,
    /// Lists the queue as it was at this revision, and not as it is.
    pub(crate) as_of: Option<Revision>,
}

impl Selection {
    pub(crate) const EVERYONE: Self = Self { until: Revision::MAX, limit: NO_LIST_LIMIT, values: true, as_of: None };
}

/// How a place enters.
#[derive(Clone, Copy, Debug)]
pub(crate) enum EnterMode {
    /// It only creates its key, because it has to wait for another place of the session in any case.
    WithoutList,
    /// It also lists up to so many keys, in key order.
    Listing(usize),
    /// Only if no key that it would wait for is newer than this revision. It lists in either case.
    IfNoneAfter(Revision),
}

#[derive(Debug)]
pub(crate) enum Reply {
    /// The key exists at the revision `at`. This request has created it, or an earlier one.
    Entered {
        created: Revision,
        at: Revision,
        listing: Option<Listing>,
    },
    /// Nothing was written: the session key has this other revision, or is missing.
    Voided(Option<Revision>),
    /// The reply to a read, and to a try that has written nothing.
    Listed(Listing),
    /// The transaction that a try has shared with others wrote nothing. These are some of the keys in its queue.
    Declined(Vec<Listed>),
    /// The reply to `PutSessionKey` and `Leave`. It says of each key whether it existed.
    Written {
        at: Revision,
        existed: Vec<bool>,
    },
    Failed(Failure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The request had no effect, and may succeed later.
    Again,
    /// The request may take effect, at any time.
    Unknown,
    /// The database is full. etcd may refuse what it has just done (etcd #16659).
    Full,
    NoLease,
    Never,
}

/// Keys as they were at the revision `at`.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) at: Revision,
    /// Only direct children: the name `a/b` has a queue of its own.
    pub(crate) keys: Vec<Listed>,
    /// If the limit has cut the list off: the create revision of the last key that etcd sent.
    pub(crate) cut: Option<Revision>,
    /// How many keys the range has.
    pub(crate) length: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub(crate) key: Key,
    pub(crate) created: Revision,
    /// 0 if it has none, or if the list does not tell.
    pub(crate) lease: i64,
    pub(crate) stated: Option<Stated>,
    /// Only if both sessions use direct hand-over.
    pub(crate) seal: Option<Arc<DirectSeal>>,
}
