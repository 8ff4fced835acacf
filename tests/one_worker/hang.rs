//! Only a hold keeps the lease of a runtime whose worker hangs.

use std::assert_matches;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tenure::etcd_client::GetOptions;
use tenure::testing::Etcd;
use tenure::{Error, Health, Loss, Session, SessionBuilder};
use tokio_util::sync::CancellationToken;

use crate::common::worker::OneWorker;
use crate::common::{LONG, TestResult, equals, soon, until};
use crate::{THREADS, TTL, connect, global_log, leases, open};

fn warnings(session: &Session) -> usize {
    let is_theirs = |line: &&str| line.contains("blocked the only worker") && line.contains(session.identity());
    global_log().written().lines().filter(is_theirs).count()
}

async fn connect_as(worker: &OneWorker, etcd: &Etcd, identity: &str) -> TestResult<Session> {
    global_log();
    open(worker, SessionBuilder::connect(etcd.endpoints()).ttl(TTL).identity(identity)).await
}

/// Returns when the lease has outlived so many of its deadlines.
async fn outlive(session: &Session, deadlines: usize) {
    for _ in 0..deadlines {
        let deadline = session.deadline();
        until("the lease would have ended", async || deadline.has_passed()).await;
    }
}

#[tokio::test]
async fn waiters_whose_worker_hangs_let_others_pass_and_come_back() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let (ours, theirs) = (connect_as(&worker, &etcd, "standby").await?, etcd.session(LONG).await?);
    let (term, guard) = (theirs.election("e").campaign("").await?, theirs.mutex("lock").lock().await?);
    let works = CancellationToken::new();
    let work = works.clone();
    worker.spawn(ours.election("e").run("", CancellationToken::new(), move |_| {
        work.cancel();
        pending()
    }));
    let mutex = ours.mutex("lock");
    let locking = worker.spawn(async move { mutex.try_lock_for(LONG).await });
    let _registration = ours.register("address", "here").await?;
    let client = etcd.client().await?;
    let keys = async |prefix| {
        let options = GetOptions::new().with_prefix();
        client.clone().get(prefix, Some(options)).await.unwrap().count()
    };
    equals("they wait", 4, async || keys("e/").await + keys("lock/").await).await;

    let blocked = worker.block().await;
    term.resign().await?;
    guard.unlock().await?;
    let term = soon("a healthy replica leads", theirs.election("e").campaign("")).await?;
    let guard = soon("a healthy replica holds", theirs.mutex("lock").lock()).await?;
    assert_eq!(leases(&etcd).await, [theirs.lease_id()]);
    assert_eq!((ours.health().get(), keys("address").await), (Health::Lost(Loss::Expired), 0));

    drop((blocked, term, guard));
    soon("it leads", works.cancelled()).await;
    assert!(soon("it holds", locking).await??.is_valid());
    equals("it is registered", 1, async || keys("address").await).await;
    assert_eq!(warnings(&ours), 1);
    Ok(())
}

/// Each of these has a key at the head of a queue, but nobody works under it.
#[tokio::test]
async fn the_guards_of_calls_that_still_wait_keep_no_lease() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let (ours, theirs) = (connect(&worker, &etcd, TTL).await?, etcd.session(LONG).await?);
    let _taken = (theirs.mutex("b").lock().await?, theirs.numbers("full", 1).take().await?);
    let _ticket = ours.mutex("ticket").enqueue().await?;
    let (session, full, cooling) = (ours.clone(), ours.numbers("full", 1), ours.numbers("free", 1).cooldown(LONG));
    worker.spawn(async move { tokio::join!(session.lock_all(["a", "b"]), full.take(), cooling.take()) });
    for (name, places) in [("b", 2), ("full", 1), ("free/0", 1)] {
        equals(name, places, async || theirs.mutex(name).queue().await.unwrap().len()).await;
    }

    let _blocked = worker.block().await;
    equals("leases", vec![theirs.lease_id()], async || leases(&etcd).await).await;
    soon("it is closed", ours.close()).await?;
    Ok(())
}

#[tokio::test]
async fn each_kind_of_hold_keeps_the_lease_until_it_has_ended() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let mut sessions = Vec::new();
    for identity in ["with a lock", "with several locks", "with a number"] {
        sessions.push(connect_as(&worker, &etcd, identity).await?);
    }
    let guard = sessions[0].mutex("lock").lock().await?;
    let guards = sessions[1].lock_all(["a", "b", "c"]).await?;
    let number = sessions[2].numbers("pool", 1).take().await?;

    let _blocked = worker.block().await;
    until("all have noticed", async || sessions.iter().all(|session| warnings(session) > 0)).await;
    let deadline = guard.deadline();
    until("a renewal", async || guard.deadline() != deadline).await;
    assert!(guard.is_valid() && guards.is_valid() && number.is_valid());

    drop((guards, number));
    // An operator ends the hold of a replica that hangs, and its guard stays.
    etcd.client().await?.delete(guard.key(), None).await?;
    for session in &sessions {
        equals("the health", Health::Lost(Loss::Expired), async || session.health().get()).await;
        assert_eq!(warnings(session), 1);
    }
    let tried = sessions[0].mutex("other").try_lock().await;
    assert_matches!(tried, Err(Error::Etcd { .. }));
    Ok(())
}

#[tokio::test]
async fn close_revokes_the_lease_that_a_hang_has_ended() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, TTL).await?;
    // It delays the revocation.
    let _registration = session.register("address", "here").await?;
    let mut client = etcd.client().await?;
    let _blocked = worker.block().await;
    equals("the health", Health::Lost(Loss::Expired), async || session.health().get()).await;
    let expiry = Instant::now() + TTL / 2;
    soon("it is closed", session.close()).await?;
    let is_late = Instant::now() > expiry;
    assert!(is_late || client.get("address", None).await?.count() == 0);
    Ok(())
}

/// A new task waits for more than a TTL. Fewer than 61 long tasks take that long, too.
#[tokio::test]
async fn a_worker_that_is_far_behind_keeps_its_place() -> TestResult {
    let _counted = THREADS.read().await;
    let etcd = Etcd::start().await?;
    let behind = async |identity, tasks, millis| {
        let worker = OneWorker::start();
        let session = connect_as(&worker, &etcd, identity).await?;
        let ticket = session.mutex(identity).enqueue().await?;
        let is_over = Arc::new(AtomicBool::new(false));
        for _ in 0..tasks {
            let is_over = is_over.clone();
            worker.spawn(async move {
                if !is_over.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(millis));
                }
            });
        }
        let last = worker.spawn(async {});
        outlive(&session, 3).await;
        assert!(!last.is_finished());
        is_over.store(true, Ordering::Relaxed);
        assert_eq!((ticket.position().await?, warnings(&session)), (0, 0));
        TestResult::Ok(())
    };
    tokio::try_join!(behind("short tasks", 20_000, 2), behind("long tasks", 400, 100))?;
    Ok(())
}
