//! What a cell of the table needs: an etcd, a caller, and work that does as it is told.

use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use tenure::etcd_client::{Client, GetOptions};
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{
    Election, FencingToken, Group, Mutex, NumberPool, Once, Partitions, ReentrantMutex, RwLock, Semaphore, Session,
    SessionBuilder, Viewer,
};
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::coop::{consume_budget, has_budget_remaining};
use tokio::time::{Instant, advance, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::calls::{CALLS, Call, Returned};
use crate::common::backend::Backend;
use crate::common::{LONG, soon};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Of the sessions in virtual time, and of those whose workers are blocked.
pub(crate) const TTL: Duration = Duration::from_secs(10);

/// How long a request and its answer take in virtual time.
pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(20);

/// What all work returns.
pub(crate) const OUTPUT: &str = "the output of the work";

/// What calls are given as a value or a reason.
pub(crate) const VALUE: &str = "the value of the call";

/// Returns why a promise does not apply to a call, if it does not.
pub(crate) type Exception = fn(&Call) -> Option<&'static str>;

/// Tests a row on the etcd in memory. Each cell has a runtime of its own, in virtual time.
pub(crate) fn in_memory(exception: Exception, cell: impl AsyncFn(&'static Call)) {
    let passes = |call| {
        // Busy work moves the clock at each poll, so timers have to be looked at often.
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).event_interval(8).build().unwrap();
        catch_unwind(AssertUnwindSafe(|| runtime.block_on(cell(call)))).is_ok()
    };
    judge("FakeEtcd", columns(exception).map(|call| (call, passes(call))).collect());
}

/// Tests a row in memory, and then on a real etcd. There several cells run at once, under names of their own.
pub(crate) fn everywhere(exception: Exception, options: Options, cell: impl AsyncFn(Stage)) {
    in_memory(exception, async |call| cell(Stage::new(call, options).await).await);
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let etcd = Arc::new(Backend::Real(Etcd::start().await.unwrap()));
        let passes = async |call| {
            let stage = Stage::on(etcd.clone(), call, options).await;
            (call, AssertUnwindSafe(cell(stage)).catch_unwind().await.is_ok())
        };
        let cells = stream::iter(CALLS.iter().filter(|call| exception(call).is_none()));
        judge("etcd", cells.map(passes).buffer_unordered(8).collect().await);
    });
}

/// Tests a row on a real etcd. Each replica has a runtime with its own workers, where nothing else happens. The cell
/// itself runs on another runtime, so it wakes none of them.
pub(crate) fn on_workers(exception: Exception, options: Options, cell: impl AsyncFn(Stage)) {
    // The cells of the small rows wait for renewals. Those of a large one would only take the processor from each
    // other.
    let cells = Vec::from_iter(columns(exception));
    let side_by_side = if cells.len() > 40 { 4 } else { cells.len() };
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let etcd = Etcd::start().await.unwrap();
        let endpoints = etcd.endpoints();
        let etcd = Arc::new(Backend::Real(etcd));
        let passes = async |call| {
            let workers = Builder::new_multi_thread().worker_threads(options.workers).enable_all().build().unwrap();
            // This client has one connection for good, so nothing gets round one that waits for the blocked worker.
            // A lone worker needs the built-in connection.
            let endpoints = endpoints.clone();
            let opening = async move {
                let builder = match options.workers {
                    1 => SessionBuilder::connect(endpoints),
                    _ => Session::builder(Client::connect(endpoints, None).await.unwrap()),
                };
                builder.ttl(TTL).patience(LONG).open().await.unwrap()
            };
            let session = workers.spawn(opening).await.unwrap();
            let mut stage = Stage::with(session, etcd.clone(), call, options).await;
            stage.runtime = workers.handle().clone();
            let caller = stage.caller.clone();
            let has_passed = AssertUnwindSafe(cell(stage)).catch_unwind().await.is_ok();
            caller.order.send_replace(Order::Wait);
            workers.shutdown_background();
            (call, has_passed)
        };
        judge("etcd", stream::iter(cells).map(passes).buffer_unordered(side_by_side).collect().await);
    });
}

fn columns(exception: Exception) -> impl Iterator<Item = &'static Call> {
    CALLS.iter().filter(move |call| match exception(call) {
        Some(why) => {
            println!("{}: does not apply, {why}", call.name);
            false
        }
        None => true,
    })
}

fn judge(etcd: &str, cells: Vec<(&Call, bool)>) {
    let mut broken = Vec::new();
    for (call, has_passed) in cells {
        if has_passed {
            println!("{}: kept on {etcd}", call.name);
        } else {
            broken.push(call.name);
        }
    }
    assert!(broken.is_empty(), "these calls break the promise on {etcd}: {broken:?}");
}

/// The arguments of the calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) limit: Duration,
    /// Of permits, numbers and partitions.
    pub(crate) count: u32,
    pub(crate) period: Duration,
    pub(crate) grace: Duration,
    /// How many permits a semaphore has beyond `count`.
    pub(crate) spare: u32,
    pub(crate) cooldown: Duration,
    pub(crate) priority: u32,
    /// Sets further options of a job.
    pub(crate) job: fn(Once) -> Once,
    pub(crate) namespace: &'static str,
    /// A shorter name is filled up to so many bytes.
    pub(crate) name_length: usize,
    /// Of each runtime in [`on_workers`].
    pub(crate) workers: usize,
}

/// No test sees the end of a slot with this period.
pub(crate) const USUAL: Options = Options {
    limit: Duration::from_secs(30),
    count: 1,
    period: Duration::from_hours(100 * 365 * 24),
    grace: Duration::ZERO,
    spare: 0,
    cooldown: Duration::ZERO,
    priority: 0,
    job: |job| job,
    namespace: "",
    name_length: 0,
    workers: 2,
};

/// One call, and the etcd that it talks to.
pub(crate) struct Stage {
    pub(crate) call: &'static Call,
    pub(crate) caller: Arc<Caller>,
    pub(crate) client: Client,
    etcd: Arc<Backend>,
    /// Where the call runs.
    pub(crate) runtime: Handle,
}

pub(crate) type Running = AbortOnDropHandle<Returned>;

impl Stage {
    pub(crate) async fn new(call: &'static Call, options: Options) -> Self {
        let etcd = FakeEtcd::new();
        etcd.latency(ROUND_TRIP / 2);
        Self::on(Arc::new(Backend::Fake(etcd)), call, options).await
    }

    async fn on(etcd: Arc<Backend>, call: &'static Call, options: Options) -> Self {
        let ttl = if matches!(*etcd, Backend::Fake(_)) { TTL } else { LONG };
        let session = match options.namespace {
            "" => etcd.session(ttl).await,
            namespace => Session::builder(etcd.client().await.unwrap()).ttl(ttl).namespace(namespace).open().await,
        };
        Self::with(session.unwrap(), etcd, call, options).await
    }

    pub(crate) async fn with(session: Session, etcd: Arc<Backend>, call: &'static Call, options: Options) -> Self {
        let is_virtual = matches!(*etcd, Backend::Fake(_));
        let name = format!("{:x<1$}", call.name, options.name_length);
        let caller = Caller {
            election: session.election(&name).grace(options.grace).min_term(SECOND).priority(options.priority),
            name,
            owner: Default::default(),
            victim: OnceLock::new(),
            session,
            options,
            is_virtual,
            shutdown: CancellationToken::new(),
            order: watch::Sender::new(Order::Wait),
            runs: watch::Sender::default(),
        };
        Self { call, caller: Arc::new(caller), client: etcd.client().await.unwrap(), etcd, runtime: Handle::current() }
    }

    /// Returns the same call in another replica.
    pub(crate) async fn rival(&self) -> Self {
        Self::on(self.etcd.clone(), self.call, self.caller.options).await
    }

    pub(crate) fn fake(&self) -> &FakeEtcd {
        let Backend::Fake(etcd) = &*self.etcd else { panic!("this needs the etcd in memory") };
        etcd
    }

    pub(crate) fn start(&self) -> Running {
        AbortOnDropHandle::new(self.runtime.spawn((self.call.start)(self.caller.clone())))
    }

    /// Starts the call, and returns when its work runs.
    pub(crate) async fn start_work(&self, order: Order) -> Running {
        let running = self.start();
        self.run(0).await;
        self.order(order);
        running
    }

    pub(crate) fn order(&self, order: Order) {
        self.caller.order.send_replace(order);
    }

    /// Waits until the work is called for the time with this index.
    pub(crate) async fn run(&self, index: usize) -> Run {
        let mut runs = self.caller.runs.subscribe();
        soon("the work begins", runs.wait_for(|runs| runs.len() > index)).await.unwrap()[index].clone()
    }

    pub(crate) fn runs(&self) -> usize {
        self.caller.runs.borrow().len()
    }

    /// Returns the keys of the call's holds.
    pub(crate) async fn keys(&self) -> Vec<Vec<u8>> {
        let prefix = format!("{}/", self.caller.name);
        let found = self.client.clone().get(prefix, Some(GetOptions::new().with_prefix())).await.unwrap();
        found.kvs().iter().map(|kv| kv.key().to_vec()).collect()
    }

    /// Waits for `future`. In virtual time it must not take longer than `limit`. A real machine may be slow.
    pub(crate) async fn within<F: Future>(&self, limit: Duration, what: &str, future: F) -> F::Output {
        let begun = Instant::now();
        let what = format!("{}: {what}", self.call.name);
        let output = soon(&what, future).await;
        assert!(!self.caller.is_virtual || begun.elapsed() <= limit, "{what} only after {:?}", begun.elapsed());
        output
    }
}

/// What the work does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Wait,
    /// It never waits for anything that is not ready.
    BeBusy,
    /// It blocks its thread until the next order.
    Block,
    /// The same, after a timer has woken it. Then its worker is the one that drove the timers.
    BlockLater,
    Return,
    ReturnAtEnding,
    /// It waits for its `ending` or the shutdown, notes that, and is then busy without moving the clock.
    NoteTheEnd,
    Panic,
}

/// One call of the work.
#[derive(Clone)]
pub(crate) struct Run {
    /// It never fires if the work gets none.
    pub(crate) ending: CancellationToken,
    /// The work has got its order.
    pub(crate) obeys: CancellationToken,
    /// See [`Order::NoteTheEnd`].
    pub(crate) has_noted: CancellationToken,
    /// The work has returned, or was dropped.
    pub(crate) over: CancellationToken,
}

/// A replica that makes a call.
pub(crate) struct Caller {
    pub(crate) name: String,
    pub(crate) session: Session,
    pub(crate) election: Election,
    pub(crate) shutdown: CancellationToken,
    /// The owner of the re-entrant mutex for the next call. Without it, each call is another owner.
    pub(crate) owner: std::sync::Mutex<Option<ReentrantMutex>>,
    /// The hold to end by force.
    pub(crate) victim: OnceLock<FencingToken>,
    options: Options,
    is_virtual: bool,
    order: watch::Sender<Order>,
    runs: watch::Sender<Vec<Run>>,
}

impl Caller {
    pub(crate) async fn work(&self) -> &'static str {
        self.serve(CancellationToken::new()).await;
        OUTPUT
    }

    pub(crate) async fn succeed(&self, ending: Option<CancellationToken>) -> Result<(), String> {
        self.serve(ending.unwrap_or_default()).await;
        Ok(())
    }

    pub(crate) async fn serve(&self, ending: CancellationToken) {
        let run = Run {
            ending,
            obeys: CancellationToken::new(),
            has_noted: CancellationToken::new(),
            over: CancellationToken::new(),
        };
        let _over = run.over.clone().drop_guard();
        self.runs.send_modify(|runs| runs.push(run.clone()));
        let order = *self.order.subscribe().wait_for(|order| *order != Order::Wait).await.unwrap();
        run.obeys.cancel();
        match order {
            Order::Wait => pending().await,
            Order::BeBusy => busy(|| take_time(self.is_virtual)).await,
            Order::Block => self.block(),
            Order::BlockLater => {
                sleep(SECOND / 2).await;
                self.block();
            }
            Order::Return => {}
            Order::ReturnAtEnding => run.ending.cancelled().await,
            Order::NoteTheEnd => {
                tokio::select! {
                    () = run.ending.cancelled() => {}
                    () = self.shutdown.cancelled() => {}
                }
                run.has_noted.cancel();
                busy(|| {}).await;
            }
            Order::Panic => {
                // The next run waits.
                self.order.send_replace(Order::Wait);
                // Without the hook, whose backtrace would stop the thread of all cells.
                resume_unwind(Box::new(OUTPUT.to_owned()));
            }
        }
    }

    pub(crate) fn block(&self) {
        while matches!(*self.order.borrow(), Order::Block | Order::BlockLater) {
            std::thread::sleep(ROUND_TRIP);
        }
    }

    pub(crate) fn limit(&self) -> Duration {
        self.options.limit
    }

    pub(crate) fn count(&self) -> u32 {
        self.options.count
    }

    pub(crate) fn period(&self) -> Duration {
        self.options.period
    }

    pub(crate) fn mutex(&self) -> Mutex {
        self.session.mutex(&self.name)
    }

    pub(crate) fn owner(&self) -> ReentrantMutex {
        self.owner.lock().unwrap().take().unwrap_or_else(|| self.mutex().reentrant())
    }

    pub(crate) fn rwlock(&self) -> RwLock {
        self.session.rwlock(&self.name)
    }

    pub(crate) fn semaphore(&self) -> Semaphore {
        self.session.semaphore(&self.name, self.count() + self.options.spare)
    }

    pub(crate) fn numbers(&self) -> NumberPool {
        self.session.numbers(&self.name, self.count()).cooldown(self.options.cooldown)
    }

    pub(crate) fn job(&self) -> Once {
        (self.options.job)(self.session.once(&self.name)).grace(self.options.grace)
    }

    pub(crate) fn group(&self) -> Group {
        self.session.group(&self.name)
    }

    pub(crate) fn partitions(&self) -> Partitions {
        self.session.partitions(&self.name, self.count()).grace(self.options.grace)
    }

    pub(crate) fn viewer(&self) -> Viewer {
        Viewer::new(self.session.client().clone()).namespace(self.options.namespace)
    }
}

/// Work with an endless backlog: each poll uses up tokio's budget, and asks for the next poll. It calls `step` in each
/// poll that has found some budget.
pub(crate) async fn busy(step: impl Fn()) {
    poll_fn(|context| {
        if has_budget_remaining() {
            step();
        }
        while has_budget_remaining() {
            let _ = pin!(consume_budget()).poll(context);
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

/// Virtual time passes by itself only while all tasks wait.
pub(crate) fn take_time(is_virtual: bool) {
    if is_virtual {
        advance(ROUND_TRIP).now_or_never();
    }
}
