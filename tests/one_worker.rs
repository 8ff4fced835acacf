//! With one CPU, tokio starts one worker. A task that blocks it costs no hold, since a spare thread serves the session.

#[path = "one_worker/batches.rs"]
mod batches;
mod common;
#[path = "one_worker/hang.rs"]
mod hang;

use std::future::pending;
use std::sync::{LazyLock, OnceLock, mpsc};
use std::time::Duration;

use common::log::Log;
use common::worker::OneWorker;
use common::{LONG, TestResult, equals, soon, until};
use tenure::etcd_client::{Client, PutOptions};
use tenure::testing::Etcd;
use tenure::{Health, Loss, Role, Session, SessionBuilder, connect_client, connect_options};
use tokio::sync::{RwLock, oneshot, watch};
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

const TTL: Duration = Duration::from_secs(3);

/// Whoever counts threads is alone.
static THREADS: RwLock<()> = RwLock::const_new(());

/// The subscriber calls `block_in_place` for the warnings that contain this.
static BLOCKING_WARNING: OnceLock<String> = OnceLock::new();

struct BlockingWriter;

impl std::io::Write for BlockingWriter {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        if BLOCKING_WARNING.get().is_some_and(|text| String::from_utf8_lossy(line).contains(text)) {
            let runtime = tokio::runtime::Handle::current();
            tokio::task::block_in_place(|| runtime.block_on(tokio::time::sleep(Duration::from_millis(1))));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Returns the warnings of all tests, from the first call on. The spare thread knows only the global subscriber.
fn global_log() -> &'static Log {
    static LOG: LazyLock<Log> = LazyLock::new(|| {
        let log = Log::default();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::WARN);
        subscriber.with_writer(log.clone().and(|| BlockingWriter)).finish().init();
        log
    });
    &LOG
}

async fn open(worker: &OneWorker, builder: SessionBuilder) -> TestResult<Session> {
    Ok(worker.run(builder.patience(LONG).open()).await?)
}

async fn connect(worker: &OneWorker, etcd: &Etcd, ttl: Duration) -> TestResult<Session> {
    open(worker, SessionBuilder::connect(etcd.endpoints()).ttl(ttl)).await
}

async fn leases(etcd: &Etcd) -> Vec<i64> {
    let found = etcd.client().await.unwrap().leases().await.unwrap();
    found.leases().iter().map(|lease| lease.id()).collect()
}

#[tokio::test]
async fn a_leader_that_blocks_the_only_worker_keeps_its_term() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, TTL).await?;
    let client = worker.run(connect_client(etcd.endpoints(), || Ok(connect_options()))).await?;
    let on_client = open(&worker, Session::builder(client).ttl(TTL)).await?;
    let guard = on_client.mutex("lock").lock().await?;
    let leader = worker.lead_and_block(&session, "e").await;
    let rival = etcd.session(LONG).await?.election("e").enqueue("rival").await?;

    for _ in 0..2 {
        let deadline = leader.term.deadline();
        until("the lease would have ended", async || deadline.has_passed()).await;
    }
    assert!(leader.term.is_valid() && guard.is_valid());
    assert_eq!(rival.position().await?, 1);
    Ok(())
}

#[tokio::test]
async fn a_blocked_leader_hears_of_jeopardy() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, TTL).await?;
    let leader = worker.lead_and_block(&session, "e").await;
    etcd.kill(0)?;
    soon("`ending` fires", leader.ending.cancelled()).await;
    equals("the health", Health::Lost(Loss::Expired), async || session.health().get()).await;
    Ok(())
}

/// The next lease needs the disk and a look-up of a name, on threads that may block.
#[cfg(unix)]
#[tokio::test]
async fn a_session_gets_a_new_lease_while_its_worker_is_blocked_for_less_than_a_ttl() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker, dir) = (Etcd::start().await?, OneWorker::start(), tempfile::tempdir()?);
    let endpoint = etcd.endpoints()[0].replace("127.0.0.1", "localhost");
    let session = open(&worker, SessionBuilder::connect(endpoint).ttl(LONG).lease_dir(dir.path())).await?;
    let leader = worker.lead_and_block(&session, "e").await;
    let lease = session.lease_id();
    let files = || Vec::from_iter(std::fs::read_dir(&dir).unwrap().map(|file| file.unwrap().path()));
    let earlier = files();

    etcd.kill(0)?;
    etcd.restart(0).await?;
    etcd.client().await?.lease_revoke(lease).await?;
    until("a new lease", async || session.lease_id() != lease).await;
    assert!(!leader.term.is_valid());
    assert!(files().iter().any(|file| !earlier.contains(file)), "the new lease has no file");
    Ok(())
}

#[tokio::test]
async fn a_subscriber_may_call_block_in_place() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker, log) = (Etcd::start().await?, OneWorker::start(), global_log());
    let session = connect(&worker, &etcd, TTL).await?;
    let lease = session.lease_id();
    let warning = BLOCKING_WARNING.get_or_init(|| format!("asks for a new one lease={lease}"));
    etcd.client().await?.lease_revoke(lease).await?;
    until("the warning", async || log.written().contains(warning)).await;
    soon("it goes on", session.mutex("name").lock()).await?.unlock().await?;
    Ok(())
}

/// The connection of such a client stays on the worker.
#[tokio::test]
async fn a_blocked_leader_on_its_own_client_is_told_that_its_term_ends() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let client = worker.run(Client::connect(etcd.endpoints(), None)).await?;
    let session = open(&worker, Session::builder(client).ttl(TTL)).await?;
    let leader = worker.lead_and_block(&session, "e").await;
    soon("`ending` fires", leader.ending.cancelled()).await;
    let _next = soon("another one leads", etcd.session(LONG).await?.election("e").campaign("rival")).await?;
    assert!(!leader.term.is_valid());
    Ok(())
}

/// Work on other threads may go on. The tasks are dropped in any order, and own the last handles of their sessions.
#[tokio::test]
async fn the_end_of_the_runtime_stops_the_renewals_and_releases_nothing() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let mut holds = Vec::new();
    for n in 0..8 {
        // tokio drops older tasks first, and shards them by their ids.
        let (give, given) = oneshot::channel();
        worker.spawn(async move {
            let _owned = given.await;
            pending::<()>().await;
        });
        for _ in 0..n {
            worker.spawn(async {});
        }
        let guard = connect(&worker, &etcd, TTL).await?.mutex(format!("lock-{n}")).lock().await?;
        holds.push((guard.key().to_owned(), guard.deadline()));
        let slow = SlowDrop(guard.key().to_owned(), etcd.client().await?, tokio::runtime::Handle::current());
        assert!(give.send((guard, slow)).is_ok());
    }
    let outliving = connect(&worker, &etcd, TTL).await?;
    worker.shut_down().await;
    assert_eq!(outliving.health().get(), Health::Lost(Loss::Closed));

    let mut client = etcd.client().await?;
    for (key, deadline) in holds {
        let is_there = client.get(key, None).await?.count() == 1;
        assert!(is_there || deadline.has_passed(), "a lock was released");
    }
    equals("the leases expire", Vec::new(), async || leases(&etcd).await).await;
    Ok(())
}

/// A watchdog returns from `main`, or gives the runtime up. The worker cannot drop the session's tasks.
#[tokio::test]
async fn the_end_of_the_runtime_stops_the_renewals_although_its_worker_hangs() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, TTL).await?;
    let leader = worker.lead_and_block(&session, "e").await;
    let deadline = leader.term.deadline();
    drop(worker);
    let _next = soon("another one leads", etcd.session(LONG).await?.election("e").campaign("rival")).await?;
    assert!(deadline.has_passed() && !leader.term.is_valid());
    Ok(())
}

#[tokio::test]
async fn the_role_stays_up_to_date_while_the_only_worker_is_blocked() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, LONG).await?;
    let role = session.election("e").role();
    let _blocked = worker.block().await;
    let _term = etcd.session(LONG).await?.election("e").campaign("rival").await?;
    soon("it follows", role.wait_for(|role| matches!(role, Role::Following(Some(_))))).await?;
    Ok(())
}

/// Reads a key when it is dropped. That gives the spare thread time to act on what was dropped before.
struct SlowDrop(String, Client, tokio::runtime::Handle);

impl Drop for SlowDrop {
    fn drop(&mut self) {
        let (key, mut client) = (self.0.clone(), self.1.clone());
        let (read, has_read) = mpsc::channel();
        self.2.spawn(async move { read.send(client.get(key, None).await.is_ok()) });
        let _ = has_read.recv();
    }
}

/// The other branch takes some time, in which the spare thread ticks.
#[tokio::test]
async fn a_spawned_loop_that_calls_lock_anew_keeps_its_place() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let (ours, theirs) = (connect(&worker, &etcd, LONG).await?, etcd.session(LONG).await?.mutex("name"));
    let held = theirs.lock().await?;
    let (interrupt, mut interrupted) = watch::channel(());
    let (count, mut turns) = watch::channel(0);
    let waiting = worker.spawn(async move {
        let mutex = ours.mutex("name");
        loop {
            tokio::select! {
                biased;
                guard = mutex.lock() => return guard,
                _ = interrupted.changed() => std::thread::sleep(Duration::from_millis(20)),
            }
            count.send_modify(|turns| *turns += 1);
        }
    });
    equals("places", 2, async || theirs.queue().await.unwrap().len()).await;
    let place = theirs.queue().await?[1].token();
    for _ in 0..20 {
        interrupt.send(())?;
        turns.changed().await?;
    }
    held.unlock().await?;
    assert_eq!(soon("it holds", waiting).await??.token(), place);
    Ok(())
}

/// The lease lives on, so these keys would block others for as long as the task blocks.
#[tokio::test]
async fn a_task_that_drops_its_guards_or_gives_up_and_then_blocks_leaves_no_key() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let (ours, theirs) = (connect(&worker, &etcd, LONG).await?, etcd.session(LONG).await?);
    let _held = theirs.mutex("taken").lock().await?;
    let (give_up, gives_up) = oneshot::channel();
    let (_unblock, unblocked) = mpsc::channel::<()>();
    // The second release is collected, since the first one is on its way.
    let guards = [ours.mutex("first").lock().await?, ours.mutex("second").lock().await?];
    let taken = ours.mutex("taken");
    let (release, releases) = mpsc::channel();
    worker.spawn(async move {
        tokio::select! {
            _ = taken.lock() => panic!("two hold"),
            _ = gives_up => {}
        }
        let _ = releases.recv();
        drop(guards);
        let _ = unblocked.recv();
    });
    let places = async |name| theirs.mutex(name).queue().await.unwrap().len();
    equals("it waits", 2, async || places("taken").await).await;
    give_up.send(()).expect("the task waits");
    equals("it has left", 1, async || places("taken").await).await;
    release.send(())?;
    equals("it has released", 0, async || places("first").await + places("second").await).await;
    assert!(ours.health().get().is_safe());
    Ok(())
}

/// As with several workers, it waits for work that cannot be dropped, but only until the deadline.
#[tokio::test]
async fn close_revokes_the_lease_while_the_only_worker_is_blocked() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let (idle, leading) = (connect(&worker, &etcd, LONG).await?, connect(&worker, &etcd, TTL).await?);
    let leader = worker.lead_and_block(&leading, "e").await;
    soon("it is closed", idle.close()).await?;
    assert_eq!(leases(&etcd).await, [leading.lease_id()]);

    let deadline = leading.deadline();
    soon("it is closed", leading.close()).await?;
    assert!(leader.ending.is_cancelled() && deadline.has_passed());
    equals("leases", Vec::new(), async || leases(&etcd).await).await;
    Ok(())
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn all_sessions_share_one_thread_that_ends_after_its_last_user() -> TestResult {
    let _alone = THREADS.write().await;
    let threads = async |count| equals("threads", count, async || common::threads_named("tenure-spare")).await;
    let etcd = Etcd::start().await?;
    let _on_current_thread = etcd.session(LONG).await?;
    threads(0).await;

    let (first, second) = (OneWorker::start(), OneWorker::start());
    let (closed, dropped) = (connect(&first, &etcd, LONG).await?, connect(&second, &etcd, LONG).await?);
    threads(1).await;
    closed.close().await?;
    // Its client still works.
    closed.client().get("key", None).await?;
    drop((closed, dropped));
    threads(0).await;
    assert_eq!(leases(&etcd).await.len(), 1);

    // The thread begins again, and serves a stream that has outlived its client.
    let mut client = first.run(connect_client(etcd.endpoints(), || Ok(connect_options()))).await?;
    let mut events = client.watch("key", None).await?;
    drop(client);
    let mut other = etcd.client().await?;
    let lease = other.lease_grant(2, None).await?.id();
    other.put("key", "", Some(PutOptions::new().with_lease(lease))).await?;
    let mut seen = 0;
    while seen < 2 {
        seen += soon("the put, and the expiry", events.message()).await?.ok_or("it has ended")?.events().len();
    }
    drop(events);
    threads(0).await;
    Ok(())
}

/// The test starts itself again, with a size of the stack for which the system refuses every thread of the crate.
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
#[tokio::test]
async fn a_session_warns_once_and_works_if_the_system_refuses_the_thread() -> TestResult {
    const ENDPOINT: &str = "TENURE_TEST_ENDPOINT";
    let Ok(endpoint) = std::env::var(ENDPOINT) else {
        let etcd = Etcd::start().await?;
        let mut again = tokio::process::Command::new(std::env::current_exe()?);
        again.args(["--test-threads=1", "if_the_system_refuses_the_thread"]).kill_on_drop(true);
        again.env(ENDPOINT, &etcd.endpoints()[0]).env("RUST_MIN_STACK", (1_u64 << 60).to_string());
        let output = soon("it ends", again.output()).await?;
        assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
        return Ok(());
    };
    let log = global_log();
    let worker = OneWorker::start();
    let session = open(&worker, SessionBuilder::connect(endpoint)).await?;
    session.mutex("name").lock().await?.unlock().await?;
    session.close().await?;
    let log = log.written();
    assert_eq!(log.matches("cannot start a thread").count(), 1, "{log}");
    Ok(())
}
