//! The columns of the table: one use of each public call.
//!
//! Each use is spawned, and its work borrows from its task. So this file compiles only if the calls allow that.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use tenure::etcd_client::Txn;
use tenure::{Error, FencingToken, Result};
use tokio_stream::{Stream, StreamExt as _};

use crate::common::today;
use crate::stage::{Caller, OUTPUT, VALUE};

/// What a call has returned. A guard in it still holds.
pub(crate) type Returned = Result<Box<dyn Debug + Send>>;

pub(crate) struct Call {
    /// As in `tests/interface/api.txt`.
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) start: fn(Arc<Caller>) -> BoxFuture<'static, Returned>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Runs work under a guard that the caller has and keeps.
    Guarded,
    /// Gets a hold, runs work once, and returns its output.
    With,
    /// Runs work for each slot. The work gets no `ending`.
    Every,
    Schedule,
    Leader,
    /// Like `Leader`, and returns the result of the work.
    TryLeader,
    Partitions,
    Waits,
    Stream,
}

impl Call {
    pub(crate) fn runs_work(&self) -> bool {
        !matches!(self.kind, Kind::Waits | Kind::Stream)
    }

    pub(crate) fn has_shutdown(&self) -> bool {
        self.has_ending() || self.kind == Kind::Every
    }

    pub(crate) fn has_ending(&self) -> bool {
        matches!(self.kind, Kind::Schedule | Kind::Leader | Kind::TryLeader | Kind::Partitions)
    }

    pub(crate) fn has_limit(&self) -> bool {
        self.name.ends_with("_for") && self.name.contains("::try_")
    }
}

macro_rules! calls {
    (|$caller:ident| $($kind:ident { $($name:literal => $call:expr,)* })*) => {
        &[$($(Call {
            name: $name,
            kind: Kind::$kind,
            start: |$caller| Box::pin(async move { Ok(Box::new($call?) as Box<dyn Debug + Send>) }),
        },)*)*]
    };
}

pub(crate) const CALLS: &[Call] = calls! { |c|
    Guarded {
        "Guard::run" => c.mutex().lock().await?.run(c.work()).await,
        "MultiGuard::run" => c.session.lock_all(c.names()).await?.run(c.work()).await,
    }
    With {
        "Mutex::with" => c.mutex().with(async |_| c.work().await).await,
        "Mutex::try_with" => c.mutex().try_with(async |_| c.work().await).await,
        "Mutex::try_with_for" => c.mutex().try_with_for(c.limit(), async |_| c.work().await).await,
        "ReentrantMutex::with" => c.owner().with(async |_, _| c.work().await).await,
        "ReentrantMutex::try_with" => c.owner().try_with(async |_, _| c.work().await).await,
        "ReentrantMutex::try_with_for" => c.owner().try_with_for(c.limit(), async |_, _| c.work().await).await,
        "RwLock::with_read" => c.rwlock().with_read(async |_| c.work().await).await,
        "RwLock::try_with_read" => c.rwlock().try_with_read(async |_| c.work().await).await,
        "RwLock::try_with_read_for" => c.rwlock().try_with_read_for(c.limit(), async |_| c.work().await).await,
        "RwLock::with_write" => c.rwlock().with_write(async |_| c.work().await).await,
        "RwLock::try_with_write" => c.rwlock().try_with_write(async |_| c.work().await).await,
        "RwLock::try_with_write_for" => c.rwlock().try_with_write_for(c.limit(), async |_| c.work().await).await,
        "Semaphore::with" => c.semaphore().with(async |_| c.work().await).await,
        "Semaphore::try_with" => c.semaphore().try_with(async |_| c.work().await).await,
        "Semaphore::try_with_for" => c.semaphore().try_with_for(c.limit(), async |_| c.work().await).await,
        "Semaphore::with_many" => c.semaphore().with_many(c.count(), async |_| c.work().await).await,
        "Semaphore::try_with_many" => c.semaphore().try_with_many(c.count(), async |_| c.work().await).await,
        "Semaphore::try_with_many_for" =>
            c.semaphore().try_with_many_for(c.count(), c.limit(), async |_| c.work().await).await,
        "Session::with_all" => c.session.with_all(c.names(), async |_| c.work().await).await,
        "Session::try_with_all" => c.session.try_with_all(c.names(), async |_| c.work().await).await,
        "Session::try_with_all_for" => c.session.try_with_all_for(c.names(), c.limit(), async |_| c.work().await).await,
        "NumberPool::with" => c.numbers().with(async |_| c.work().await).await,
        "NumberPool::try_with" => c.numbers().try_with(async |_| c.work().await).await,
        "NumberPool::try_with_for" => c.numbers().try_with_for(c.limit(), async |_| c.work().await).await,
        "Once::run" => c.job().run(today(), || async { _ = c.work().await }).await?.map(|()| OUTPUT).ok_or(Error::Unknown),
        "Once::try_run" => c.job().try_run(today(), || async { Ok::<_, Error>(c.work().await) }).await,
    }
    // Their closures own what they use: a bound `AsyncFnMut` allows no borrow in a spawned task. `Schedule::run` does.
    Every {
        "Once::every" => c.job().every(c.period(), c.shutdown.clone(), async move |_| c.succeed(None).await).await,
        "Once::at" => c.job().at(c.times(), c.shutdown.clone(), async move |_| c.succeed(None).await).await,
    }
    Schedule {
        "Schedule::run" =>
            c.job().claim_every(c.period())?.run(c.shutdown.clone(), |slot| c.succeed(Some(slot.ending()))).await,
    }
    Leader {
        "Election::run" => c.election.clone().run(VALUE, c.shutdown.clone(), |term| c.serve(term.ending())).await,
    }
    TryLeader {
        "Election::try_run" =>
            c.election.clone().try_run(VALUE, c.shutdown.clone(), |term| c.succeed(Some(term.ending()))).await,
    }
    Partitions {
        "Partitions::run" =>
            c.partitions().run(VALUE, c.shutdown.clone(), |partition| c.serve(partition.ending())).await,
    }
    Stream {
        "Election::observe" => drain(c.election.observe().await?).await,
        "Election::role" => drain(c.election.role()).await,
        "Group::observe" => drain(c.group().observe().await?).await,
        "Session::health" => drain(c.session.health()).await,
        "Viewer::observe" => drain(c.viewer().observe(&c.name).await?).await,
    }
    Waits {
        "Election::campaign" => c.election.campaign(VALUE).await,
        "Election::candidates" => c.election.candidates().await,
        "Election::enqueue" => c.election.enqueue(VALUE).await?.granted().await,
        "Election::force_release" => c.election.force_release(victim(&c)).await,
        "Election::leader" => c.election.leader().await,
        "Election::request_revocation" => c.election.request_revocation(VALUE).await,
        "Election::step_down" => step_down(&c).await,
        "Election::try_campaign" => c.election.try_campaign(VALUE).await,
        "Election::try_campaign_for" => c.election.try_campaign_for(VALUE, c.limit()).await,
        "Group::join" => c.group().join(VALUE).await,
        "Group::members" => c.group().members().await,
        "Group::wait_for" => c.group().wait_for(2).await,
        "Guard::lost" => Ok::<_, Error>(c.mutex().lock().await?.lost().await),
        "Guard::txn" => c.mutex().lock().await?.txn(Txn::new()).await,
        "Guard::unlock" => c.mutex().lock().await?.unlock().await,
        "Guard::verify" => c.mutex().lock().await?.verify().await,
        "Leadership::proclaim" => c.election.campaign("").await?.proclaim(VALUE).await,
        "Leadership::resign" => c.election.campaign("").await?.resign().await,
        "Leadership::transfer_to" => transfer(&c).await,
        "Member::leave" => c.group().join("").await?.leave().await,
        "Member::update" => c.group().join("").await?.update(VALUE).await,
        "MultiGuard::lost" => Ok::<_, Error>(c.session.lock_all(c.names()).await?.lost().await),
        "MultiGuard::txn" => c.session.lock_all(c.names()).await?.txn(Txn::new()).await,
        "MultiGuard::unlock" => c.session.lock_all(c.names()).await?.unlock().await,
        "MultiGuard::verify" => c.session.lock_all(c.names()).await?.verify().await,
        "Mutex::enqueue" => c.mutex().enqueue().await,
        "Mutex::force_release" => c.mutex().force_release(victim(&c)).await,
        "Mutex::lock" => c.mutex().lock().await,
        "Mutex::queue" => c.mutex().queue().await,
        "Mutex::request_revocation" => c.mutex().request_revocation(VALUE).await,
        "Mutex::try_lock" => c.mutex().try_lock().await,
        "Mutex::try_lock_for" => c.mutex().try_lock_for(c.limit()).await,
        "Number::unlock" => c.numbers().take().await?.unlock().await,
        "NumberPool::take" => c.numbers().take().await,
        "NumberPool::try_take" => c.numbers().try_take().await,
        "NumberPool::try_take_for" => c.numbers().try_take_for(c.limit()).await,
        "Once::claim" => c.job().claim(today()).await,
        "Once::forget" => async { c.job().run(today(), || async {}).await?; c.job().forget(today()).await }.await,
        "Partitions::assignment" => c.partitions().assignment().await,
        "ReentrantMutex::lock" => c.owner().lock().await,
        "ReentrantMutex::queue" => c.owner().queue().await,
        "ReentrantMutex::try_lock" => c.owner().try_lock().await,
        "ReentrantMutex::try_lock_for" => c.owner().try_lock_for(c.limit()).await,
        "Registration::update" => c.session.register(&c.name, "").await?.update(VALUE).await,
        "Registration::withdraw" => c.session.register(&c.name, "").await?.withdraw().await,
        "RwLock::enqueue_read" => c.rwlock().enqueue_read().await,
        "RwLock::enqueue_write" => c.rwlock().enqueue_write().await,
        "RwLock::force_release" => c.rwlock().force_release(victim(&c)).await,
        "RwLock::queue" => c.rwlock().queue().await,
        "RwLock::read" => c.rwlock().read().await,
        "RwLock::request_revocation" => c.rwlock().request_revocation(VALUE).await,
        "RwLock::try_read" => c.rwlock().try_read().await,
        "RwLock::try_read_for" => c.rwlock().try_read_for(c.limit()).await,
        "RwLock::try_write" => c.rwlock().try_write().await,
        "RwLock::try_write_for" => c.rwlock().try_write_for(c.limit()).await,
        "RwLock::write" => c.rwlock().write().await,
        "Schedule::next" => c.job().claim_every(c.period())?.next().await,
        "Semaphore::acquire" => c.semaphore().acquire().await,
        "Semaphore::acquire_many" => c.semaphore().acquire_many(c.count()).await,
        "Semaphore::enqueue" => c.semaphore().enqueue().await,
        "Semaphore::enqueue_many" => c.semaphore().enqueue_many(c.count()).await,
        "Semaphore::force_release" => c.semaphore().force_release(victim(&c)).await,
        "Semaphore::queue" => c.semaphore().queue().await,
        "Semaphore::request_revocation" => c.semaphore().request_revocation(VALUE).await,
        "Semaphore::try_acquire" => c.semaphore().try_acquire().await,
        "Semaphore::try_acquire_for" => c.semaphore().try_acquire_for(c.limit()).await,
        "Semaphore::try_acquire_many" => c.semaphore().try_acquire_many(c.count()).await,
        "Semaphore::try_acquire_many_for" => c.semaphore().try_acquire_many_for(c.count(), c.limit()).await,
        "Session::close" => c.session.close().await,
        "Session::lock_all" => c.session.lock_all(c.names()).await,
        "Session::register" => c.session.register(&c.name, VALUE).await,
        "Session::try_lock_all" => c.session.try_lock_all(c.names()).await,
        "Session::try_lock_all_for" => c.session.try_lock_all_for(c.names(), c.limit()).await,
        "Slot::done" => c.job().claim(today()).await?.ok_or(Error::Unknown)?.done().await,
        "Slot::fail" => Ok::<_, Error>(c.job().claim(today()).await?.ok_or(Error::Unknown)?.fail(VALUE).await),
        "Ticket::granted" => c.mutex().enqueue().await?.granted().await,
        "Ticket::position" => c.mutex().enqueue().await?.position().await,
        "Viewer::candidates" => c.viewer().candidates(&c.name).await,
        "Viewer::holders" => c.viewer().holders(&c.name).await,
        "Viewer::job" => c.viewer().job(&c.name).await,
        "Viewer::leader" => c.viewer().leader(&c.name).await,
        "Viewer::members" => c.viewer().members(&c.name).await,
        "Viewer::queue" => c.viewer().queue(&c.name).await,
    }
};

/// The calls to which no row applies, by the start of their names.
const WITHOUT_COLUMN: [(&str, &str); 8] = [
    ("Latest::", "it reads the streams of `Election::role` and `Session::health`, which have columns"),
    ("Etcd::", "it starts and disturbs servers for tests"),
    ("FakeEtcd::", "it starts and disturbs servers for tests"),
    ("connect_client", "there is no session yet"),
    ("Session::connect", "there is no session yet"),
    ("Session::open", "there is no session yet"),
    ("SessionBuilder::open", "there is no session yet"),
    ("Guard::revocation_requested", "it never completes once the hold has ended: callers await `lost` beside it"),
];

/// Otherwise a new call could forget a promise.
#[test]
fn the_table_has_every_public_call_that_waits() {
    let mut public = BTreeSet::new();
    for line in include_str!("../interface/api.txt").lines() {
        let Some((before, signature)) = line.split_once(" fn tenure::") else { continue };
        let (path, _) = signature.trim_start_matches("testing::").split_once('(').unwrap();
        let (owner, rest) = path.split_once('<').unwrap_or((path, ""));
        let method = rest.split_once(">::").and_then(|(_, method)| method.split('<').next());
        let name = method.map_or(owner.to_owned(), |method| format!("{owner}::{method}"));
        let returned = signature.rsplit_once(") -> ").map_or("", |(_, returned)| returned);
        let awaited = ["Future", "Stream", "Latest<", "Lost", "RevocationRequested", "Observations", "Members"];
        if before.ends_with("async") || awaited.iter().any(|awaited| returned.contains(awaited)) {
            public.insert(name);
        }
    }
    public.retain(|name| !WITHOUT_COLUMN.iter().any(|(start, _)| name.starts_with(start)));
    let columns: BTreeSet<_> = CALLS.iter().map(|call| call.name.to_owned()).collect();
    let (missing, unknown): (Vec<_>, Vec<_>) =
        public.symmetric_difference(&columns).partition(|name| public.contains(*name));
    assert!(missing.is_empty(), "add these calls to `CALLS`: {missing:?}");
    assert!(unknown.is_empty(), "tests/interface/api.txt does not have these calls: {unknown:?}");
}

impl Caller {
    /// The first is locked alone, and the other two share a transaction.
    pub(crate) fn names(&self) -> [String; 3] {
        [self.name.clone(), format!("{}-second", self.name), format!("{}-third", self.name)]
    }

    /// One time that is due, and one that no test lives to see.
    fn times(&self) -> [SystemTime; 2] {
        let day = Duration::from_hours(24);
        [SystemTime::UNIX_EPOCH, SystemTime::now() + 365 * day]
    }
}

/// Unless a row has set a token, one that no holder has.
fn victim(caller: &Caller) -> FencingToken {
    *caller.victim.get_or_init(|| "1".parse().unwrap())
}

/// Reads a stream to its end and beyond, as a `select!` loop does.
async fn drain(mut stream: impl Stream + Unpin) -> Result<()> {
    while stream.next().await.is_some() {}
    assert!(stream.next().await.is_none() && stream.next().await.is_none());
    Ok(())
}

async fn step_down(caller: &Caller) -> Result<bool> {
    let leading = caller.election.clone().run(VALUE, caller.shutdown.clone(), |_| std::future::pending());
    let stepping_down = async {
        let _ = caller.election.role().wait_for(|role| matches!(role, tenure::Role::Leading(_))).await;
        let stepped_down = caller.election.step_down().await;
        caller.shutdown.cancel();
        stepped_down
    };
    tokio::join!(leading, stepping_down).1
}

async fn transfer(caller: &Caller) -> Result<()> {
    let term = caller.election.campaign("").await?;
    let _heir = caller.election.enqueue("").await?;
    term.transfer_to(caller.session.identity()).await
}
