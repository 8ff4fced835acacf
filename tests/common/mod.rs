//! Shared by the tests: an etcd, conditions to wait for, futures that are dropped half-way, and the check that nothing
//! is left after a test.
#![allow(dead_code, reason = "each file uses a part of it")]

pub(crate) mod backend;
pub(crate) mod command;
pub(crate) mod etcdctl;
pub(crate) mod grpc_proxy;
pub(crate) mod log;
pub(crate) mod member;
pub(crate) mod mesh;
pub(crate) mod proxy;
pub(crate) mod rewind;
pub(crate) mod secured;
pub(crate) mod tools;
mod tries;
pub(crate) mod web_proxy;
pub(crate) mod worker;

use std::fmt::Debug;
use std::future::ready;
use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::panic::resume_unwind;
use std::pin::{Pin, pin};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tenure::etcd_client::{Client, GetOptions, Permission, PermissionType};
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Guard, Session, SessionBuilder, Ticket};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tonic::Code;

use self::backend::Backend;
use self::proxy::Link;
#[allow(unused_imports, reason = "not every file tries")]
pub(crate) use self::tries::IfFree;

pub(crate) type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// More than any condition takes on a loaded machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// A TTL that no test outlives, where no lease is to be renewed or to expire meanwhile.
pub(crate) const LONG: Duration = Duration::from_secs(120);

/// Whether this run is to be short: then what is repeated or random gets a smaller number of tries.
/// `scripts/test --full` asks for a long one.
pub(crate) fn short() -> bool {
    std::env::var_os("TENURE_FULL").is_none()
}

/// Says that a test cannot run on this machine. `cargo test` would hide what `println!` says in a test that passes.
pub(crate) fn skip(reason: &str) {
    io::stderr().write_all(format!("\nskipped: {reason}\n").as_bytes()).expect("standard error is open");
}

/// Returns whether this is a run of `scripts/secured`, and then says why the test is skipped.
pub(crate) fn skips_secured(reason: &str) -> bool {
    if secured::is_on() {
        skip(reason);
    }
    secured::is_on()
}

/// Random numbers that are the same in each run, unless `TENURE_SEED` changes.
pub(crate) fn seeded() -> fastrand::Rng {
    let seed = std::env::var("TENURE_SEED").map_or(1, |seed| seed.parse().expect("TENURE_SEED is a number"));
    fastrand::Rng::with_seed(seed)
}

/// An etcd of one's own.
pub(crate) struct World {
    pub(crate) etcd: Backend,
    client: Client,
    /// How many tasks there were before the test.
    tasks: usize,
}

/// Runs `test` on an etcd of one member, and checks that nothing is left afterwards: no key, no lease, no watch and
/// no task. Without a call of [`on`], which would be compiled once more for each test.
pub(crate) async fn on_etcd(test: impl AsyncFnOnce(&World) -> TestResult) -> TestResult {
    let world = World::start().await?;
    within_limit(pin!(test(&world))).await?;
    world.check_that_nothing_is_left().await
}

/// The same on a real etcd, and then on one in memory: the two must agree. The latter has a runtime of its own with a
/// paused clock, so that waiting takes no time.
pub(crate) async fn on_both(test: impl AsyncFn(&World) -> TestResult + Sync) -> TestResult {
    on_etcd(&test).await?;
    println!("passed on etcd; now on FakeEtcd");
    on_fake(test)
}

/// The same only in memory, where the load of the machine cannot use up a time limit.
pub(crate) fn on_fake(test: impl AsyncFn(&World) -> TestResult + Sync) -> TestResult {
    on_paused_clock(&|etcd| {
        Box::pin(async {
            let world = World::new(tasks(), Backend::Fake(etcd)).await?;
            within_limit(pin!(test(&world))).await?;
            world.check_that_nothing_is_left().await
        })
    })
}

/// Fails a test that hangs. A thread keeps the time, because the clock of the test may be paused.
async fn within_limit(test: Pin<&mut dyn Future<Output = TestResult>>) -> TestResult {
    let limit = LIMIT * if short() { 4 } else { 15 };
    let (_running, ended) = mpsc::channel::<()>();
    let (expire, expired) = oneshot::channel();
    thread::spawn(move || expire.send(ended.recv_timeout(limit)));
    tokio::select! {
        biased;
        outcome = test => outcome,
        _ = expired => Err(format!("the test has not ended within {limit:?}").into()),
    }
}

/// The test is boxed, so that the thread and the runtime are compiled once.
fn on_paused_clock<'a>(test: &(dyn Fn(FakeEtcd) -> LocalBoxFuture<'a, TestResult> + Sync)) -> TestResult {
    let on_fake = || {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().expect("a runtime");
        let etcd = FakeEtcd::new();
        // Without it, a task that locks and unlocks in a loop would stop the clock.
        etcd.latency(Duration::from_millis(1));
        runtime.block_on(test(etcd)).map_err(|error| error.to_string())
    };
    let passed = thread::scope(|scope| scope.spawn(on_fake).join());
    Ok(passed.unwrap_or_else(|panic| resume_unwind(panic))?)
}

/// The same on an etcd of one's own choice.
pub(crate) async fn on(
    etcd: impl Future<Output = tenure::testing::Result<Etcd>>,
    test: impl AsyncFnOnce(&World) -> TestResult,
) -> TestResult {
    let tasks = tasks();
    let world = World::new(tasks, Backend::Real(etcd.await?)).await?;
    within_limit(pin!(test(&world))).await?;
    world.check_that_nothing_is_left().await
}

/// A way to one member that can be disturbed.
pub(crate) struct Detour {
    pub(crate) link: Link,
    pub(crate) endpoint: String,
    connections: Arc<AtomicUsize>,
    serving: AbortHandle,
}

impl Detour {
    /// How many connections were made over it.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    pub(crate) async fn client(&self) -> Result<Client, etcd_client::Error> {
        Client::connect([&self.endpoint], Some(secured::options())).await
    }

    pub(crate) fn builder(&self) -> SessionBuilder {
        secured::builder(&self.endpoint)
    }

    /// A session that needs no renewal during the test.
    pub(crate) async fn session(&self) -> TestResult<Session> {
        Ok(opened(|| self.builder().ttl(LONG)).await?)
    }
}

impl Drop for Detour {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

fn tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

impl World {
    pub(crate) async fn start() -> TestResult<Self> {
        let tasks = tasks();
        Self::new(tasks, Backend::Real(Etcd::start().await?)).await
    }

    /// For a test that does not check what is left, because it ends members or starts tasks that serve.
    pub(crate) async fn on(etcd: Etcd) -> TestResult<Self> {
        Self::new(tasks(), Backend::Real(etcd)).await
    }

    async fn new(tasks: usize, etcd: Backend) -> TestResult<Self> {
        let client = match &etcd {
            Backend::Real(real) => {
                secured::prepare(real).await?;
                secured::admin(&etcd.endpoints()).await?
            }
            Backend::Fake(fake) => fake.client().await?,
        };
        Ok(Self { etcd, client, tasks })
    }

    pub(crate) fn is_fake(&self) -> bool {
        matches!(self.etcd, Backend::Fake(_))
    }

    /// The client of the test itself, apart from that of any session.
    pub(crate) fn client(&self) -> Client {
        self.client.clone()
    }

    /// A session that needs no renewal during the test, on a client of its own.
    pub(crate) async fn session(&self) -> tenure::Result<Session> {
        self.etcd.session(LONG).await
    }

    /// Options for a session that connects as the README does.
    pub(crate) fn builder(&self) -> SessionBuilder {
        match &self.etcd {
            Backend::Real(_) => secured::builder(self.etcd.endpoints()),
            Backend::Fake(etcd) => Session::builder(etcd.client().now_or_never().expect("it sends nothing").unwrap()),
        }
    }

    pub(crate) fn detour(&self) -> TestResult<Detour> {
        self.detour_to(0)
    }

    pub(crate) fn detour_to(&self, member: usize) -> TestResult<Detour> {
        let (link, (listener, address)) = (Link::new(), proxy::listen()?);
        let (member, over) = (self.etcd.endpoints()[member].parse()?, link.clone());
        let connections = Arc::new(AtomicUsize::new(0));
        let made = connections.clone();
        let find = move |_| {
            made.fetch_add(1, Ordering::SeqCst);
            ready(over.clone())
        };
        let serving = tokio::spawn(proxy::serve(listener, member, find)).abort_handle();
        Ok(Detour { link, endpoint: address.to_string(), connections, serving })
    }

    /// All keys that begin with `prefix`, in key order.
    pub(crate) async fn keys(&self, prefix: &str) -> Vec<String> {
        let options = GetOptions::new().with_keys_only();
        let options = if prefix.is_empty() { options.with_all_keys() } else { options.with_prefix() };
        let found = reply(async || self.client().get(prefix, Some(options.clone())).await).await;
        found.kvs().iter().map(|kv| kv.key_str().expect("tests use text").to_owned()).collect()
    }

    /// The revision of the store: every write raises it.
    pub(crate) async fn revision(&self) -> i64 {
        let found = self.client().get("no such key", None).await.expect("etcd answers");
        found.header().expect("replies have one").revision()
    }

    pub(crate) async fn leases(&self) -> Vec<i64> {
        let found = reply(async || self.client().leases().await).await;
        found.leases().iter().map(|lease| lease.id()).collect()
    }

    /// The sum of a metric over all members.
    pub(crate) async fn metric(&self, name: &str, label: &str) -> f64 {
        let mut sum = 0.0;
        for member in 0..self.etcd.endpoints().len() {
            sum += self.etcd.metric(member, name, label).await.expect("etcd shows each series from 0 on");
        }
        sum
    }

    /// How many watches there are.
    pub(crate) async fn watches(&self) -> f64 {
        if let Backend::Fake(etcd) = &self.etcd {
            return etcd.watches() as f64;
        }
        self.metric("etcd_debugging_mvcc_watcher_total", "").await
    }

    /// How many requests to the store were answered: reads and writes, not the streams of watches and renewals.
    pub(crate) async fn requests(&self) -> Requests {
        let mut requests = Requests::default();
        for member in 0..self.etcd.endpoints().len() {
            let metrics = self.etcd.metrics(member).await.expect("the member answers");
            for line in metrics.lines().filter(|line| line.starts_with("grpc_server_handled_total{")) {
                let handled =
                    || line.rsplit(' ').next().and_then(|count| count.parse::<f64>().ok()).expect("a count") as u64;
                match line.split("grpc_method=\"").nth(1).and_then(|rest| rest.split('"').next()) {
                    Some("Txn") => requests.txns += handled(),
                    Some("Range") => requests.reads += handled(),
                    Some("Put" | "DeleteRange") => requests.writes += handled(),
                    _ => {}
                }
            }
        }
        requests
    }

    /// The requests once all that was to be done is done: as many watches stand as there should be, and a while has
    /// passed without a request.
    pub(crate) async fn settled_requests(&self, watches: f64) -> Requests {
        equals("watches", watches, async || self.watches().await).await;
        self.quiet_requests().await
    }

    /// The requests once there was none for a while.
    pub(crate) async fn quiet_requests(&self) -> Requests {
        let (mut last, mut same) = (self.requests().await, 0);
        while same < 2 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let now = self.requests().await;
            same = if now == last { same + 1 } else { 0 };
            last = now;
        }
        last
    }

    async fn check_that_nothing_is_left(self) -> TestResult {
        equals("keys", Vec::<String>::new(), async || self.keys("").await).await;
        equals("leases", Vec::<i64>::new(), async || self.leases().await).await;
        equals("watches", 0.0, async || self.watches().await).await;
        let is_fake = self.is_fake();
        let Self { etcd, client, tasks: before } = self;
        drop(client);
        // The clock of one in memory is a task.
        let clock = usize::from(is_fake);
        equals("tasks", before + clock, async || tasks()).await;
        drop(etcd);
        Ok(())
    }
}

/// See [`World::requests`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Requests {
    pub(crate) txns: u64,
    pub(crate) reads: u64,
    /// Bare puts and deletes.
    pub(crate) writes: u64,
}

impl Requests {
    pub(crate) fn all(self) -> u64 {
        self.txns + self.reads + self.writes
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self { txns: self.txns - earlier.txns, reads: self.reads - earlier.reads, writes: self.writes - earlier.writes }
    }
}

/// Opens a session, also if a busy machine lets a try time out. `patience` would add a warning to the test's log.
pub(crate) async fn opened(builder: impl Fn() -> SessionBuilder) -> tenure::Result<Session> {
    let begun = Instant::now();
    loop {
        match builder().open().await {
            Err(error) if error.is_transient() && begun.elapsed() < LIMIT => println!("opening again: {error}"),
            outcome => return outcome,
        }
    }
}

/// A reply of an etcd that may just have been killed or resumed.
async fn reply<T>(call: impl AsyncFn() -> Result<T, etcd_client::Error>) -> T {
    let begun = Instant::now();
    loop {
        match tokio::time::timeout(Duration::from_secs(1), call()).await {
            Ok(Ok(reply)) => return reply,
            Ok(Err(error)) => assert!(begun.elapsed() < LIMIT, "{error}"),
            Err(_) => assert!(begun.elapsed() < LIMIT, "no answer"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Enables authentication: `root` and `user` have their names as passwords, and `user` may write below `ours/`.
pub(crate) async fn enable_auth(world: &World) -> TestResult {
    let mut client = world.client();
    if !secured::is_on() {
        client.user_add("root", "root", None).await?;
        client.role_add("root").await?;
        client.user_grant_role("root", "root").await?;
    }
    client.user_add("user", "user", None).await?;
    client.role_add("role").await?;
    for prefix in ["ours/", "~session/"] {
        let permission = Permission::new(PermissionType::Readwrite, prefix).with_prefix();
        client.role_grant_permission("role", permission).await?;
    }
    client.user_grant_role("user", "role").await?;
    client.auth_enable().await?;
    Ok(())
}

/// Disables authentication when all sessions have ended. Before 3.4.28 and 3.5.10, etcd refuses old tokens from then
/// on, and a session could not revoke its lease.
pub(crate) async fn disable_auth(world: &World) -> TestResult {
    let options = secured::options().with_user("root", "root");
    let mut root = Client::connect(world.etcd.endpoints(), Some(options)).await?;
    let leases = root.lease_client();
    equals("leases", 0, async || reply(async || leases.clone().leases().await).await.leases().len()).await;
    // A member that catches up after a fault does not know a new token yet.
    let is_unknown_token =
        |error: &_| matches!(error, etcd_client::Error::GRpcStatus(status) if status.code() == Code::Unauthenticated);
    let mut outcome = Ok(());
    until("the token is known", async || {
        outcome = root.auth_disable().await.map(drop);
        !outcome.as_ref().is_err_and(is_unknown_token)
    })
    .await;
    Ok(outcome?)
}

/// Counts the threads of this process that have this name.
#[cfg(target_os = "linux")]
pub(crate) fn threads_named(wanted: &str) -> usize {
    use std::fs;
    let tasks = fs::read_dir("/proc/self/task").expect("it is there");
    let names = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
    names.filter(|name| name.trim() == wanted).count()
}

/// What an HTTP server answers.
pub(crate) async fn get(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Returns a slot that needs no `keep`: the date on which the tests began.
pub(crate) fn today() -> &'static str {
    static NOW: OnceLock<String> = OnceLock::new();
    &NOW.get_or_init(|| humantime::format_rfc3339(SystemTime::now()).to_string())[.."YYYY-MM-DD".len()]
}

/// Waits for a condition.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    equals(what, true, async || holds().await).await;
}

/// Waits for a figure to become what it should be.
pub(crate) async fn equals<T: PartialEq + Debug>(what: &str, expected: T, mut ask: impl AsyncFnMut() -> T) {
    let begun = Instant::now();
    loop {
        let now = ask().await;
        if now == expected {
            return;
        }
        assert!(begun.elapsed() < LIMIT, "waited in vain, {what}: {now:?} instead of {expected:?}");
        // The longer it takes, the less often: to ask costs processor time, too.
        tokio::time::sleep((begun.elapsed() / 4).clamp(Duration::from_millis(5), Duration::from_millis(100))).await;
    }
}

/// What must happen, or the test fails rather than hangs.
pub(crate) async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    let done = tokio::time::timeout(LIMIT, future).await;
    done.unwrap_or_else(|_| panic!("waited in vain: {what}"))
}

/// A future that is polled by hand.
pub(crate) struct ByHand<F: Future> {
    future: Pin<Box<F>>,
    woken: Arc<Woken>,
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// When a future is dropped that was polled so often.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Drops {
    /// Right after the last poll: what it asked for is on its way.
    AtOnce,
    /// When it was woken once more: what it asked for is there, and it has not seen it.
    OnceWoken,
}

/// How far a future got.
#[derive(Debug)]
pub(crate) enum Progress<T> {
    Ready(T),
    /// It was polled as often as it was to be.
    Polled,
    /// It does not ask to be polled any more: it waits for somebody else.
    Quiet,
}

impl<F: Future> ByHand<F> {
    pub(crate) fn new(future: F) -> Self {
        Self { future: Box::pin(future), woken: Arc::new(Woken(Notify::new())) }
    }

    /// Polls so often, each time but the first when it was woken.
    pub(crate) async fn poll(&mut self, polls: usize, drops: Drops) -> Progress<F::Output> {
        let waker = Waker::from(self.woken.clone());
        for poll in 0..polls {
            if poll > 0 && !self.is_woken().await {
                return Progress::Quiet;
            }
            // Within a task of the runtime, but out of its sight: only the waker tells.
            if let Poll::Ready(output) = self.future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Progress::Ready(output);
            }
        }
        match drops {
            Drops::OnceWoken if polls > 0 && !self.is_woken().await => Progress::Quiet,
            _ => Progress::Polled,
        }
    }

    /// Polls until it waits for somebody else.
    pub(crate) async fn poll_until_quiet(&mut self) -> Progress<F::Output> {
        self.poll(usize::MAX, Drops::AtOnce).await
    }

    /// Polls until it waits in a queue, which then has so many keys. That it is quiet does not prove it: etcd may be
    /// slow.
    pub(crate) async fn poll_until_queued(&mut self, world: &World, prefix: &str, keys: usize) {
        let queued = async {
            loop {
                assert!(matches!(self.poll_until_quiet().await, Progress::Quiet), "it does not wait in {prefix}");
                if world.keys(prefix).await.len() == keys {
                    return;
                }
            }
        };
        soon("it queues", queued).await;
    }

    /// Polls it to its end, however long that takes.
    pub(crate) async fn end(self) -> F::Output {
        soon("it ends", self.future).await
    }

    async fn is_woken(&self) -> bool {
        // Longer than a reply takes. Should one take longer, the future is dropped earlier than it could be.
        tokio::time::timeout(Duration::from_millis(150), self.woken.0.notified()).await.is_ok()
    }
}

/// Whether the process with this id exists. One that has ended exists until its parent has waited for it.
pub(crate) fn exists(process: &str) -> bool {
    let id = process.parse().ok().and_then(rustix::process::Pid::from_raw).expect("it is the id of a process");
    rustix::process::test_kill_process(id).is_ok()
}

/// The exit code as shells have it: after signal N it is 128 + N.
pub(crate) fn exit_code(status: ExitStatus) -> Option<i32> {
    status.code().or_else(|| status.signal().map(|signal| 128 + signal))
}

/// Tells whether the work that owns it was dropped.
#[derive(Debug)]
pub(crate) struct DropFlag(Arc<AtomicBool>);

impl DropFlag {
    pub(crate) fn new() -> (Self, Arc<AtomicBool>) {
        let dropped = Arc::new(AtomicBool::new(false));
        (Self(dropped.clone()), dropped)
    }
}

impl Drop for DropFlag {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Work that never ends.
pub(crate) async fn endless(flag: DropFlag) {
    std::future::pending::<()>().await;
    drop(flag);
}

pub(crate) async fn sessions(world: &World) -> tenure::Result<[Session; 3]> {
    Ok([world.session().await?, world.session().await?, world.session().await?])
}

/// One for all, where holds are handed on in memory.
pub(crate) async fn shared(world: &World) -> tenure::Result<[Session; 3]> {
    let session = world.session().await?;
    Ok([session.clone(), session.clone(), session])
}

/// It is not granted, although everything that etcd has to say to it has been said.
pub(crate) async fn waits(ticket: &mut Ticket) {
    assert!(matches!(ByHand::new(ticket.granted()).poll_until_quiet().await, Progress::Quiet), "granted");
}

pub(crate) async fn holds(ticket: &mut Ticket) -> TestResult<Guard> {
    Ok(soon("it is its turn", ticket.granted()).await?)
}
