//! The rows for a task that blocks one of the runtime's workers. It harms only itself.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::mpsc;

use futures_util::future::{select, try_join_all};
use futures_util::{FutureExt as _, TryFutureExt as _};
use tenure::etcd_client::{Client, Txn};
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Health, Session};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::calls::{Call, Kind};
use crate::common::{IfFree as _, LONG, TestResult, soon, until};
use crate::stage::{Exception, Options, Order, Run, Running, SECOND, Stage, USUAL, on_workers};
use crate::working::{without_ending, without_moves, without_work};

/// Tests a row with two workers, and with the one that tokio starts on one CPU.
fn on_two_workers_and_one(exception: Exception, options: Options, cell: impl AsyncFn(Stage)) {
    for workers in [2, 1] {
        println!("workers: {workers}");
        on_workers(exception, Options { workers, ..options }, &cell);
    }
}

/// The work gets its order first, so that it blocks in the poll in which it begins.
async fn start_blocking(stage: &Stage, order: Order) -> (Running, Run) {
    stage.order(order);
    (stage.start(), stage.run(0).await)
}

async fn is_renewed(stage: Stage, order: Order) {
    let _running = start_blocking(&stage, order).await;
    let session = &stage.caller.session;
    // The first may come before the work blocks.
    for _ in 0..2 {
        let deadline = session.deadline();
        until("the lease is renewed", async || session.deadline() != deadline).await;
        assert!(session.deadline() > deadline, "{}: the lease is lost", stage.call.name);
    }
}

#[test]
fn the_lease_is_renewed_while_work_blocks_from_its_start() {
    on_two_workers_and_one(without_work, USUAL, async |stage| is_renewed(stage, Order::Block).await);
}

#[test]
fn the_lease_is_renewed_while_work_blocks_the_worker_that_drove_the_timers() {
    on_workers(without_work, USUAL, async |stage| is_renewed(stage, Order::BlockLater).await);
}

/// tokio runs the task that was woken last on the same thread. That must be none of the session's.
#[test]
fn other_names_are_served_while_a_task_blocks_after_its_call() {
    let exception = |call: &Call| match call.name {
        _ if !matches!(call.kind, Kind::Waits | Kind::With) => Some("it does not return by itself"),
        "Guard::lost" | "MultiGuard::lost" => Some("it does not return by itself"),
        "Session::close" => Some("the session has ended"),
        _ => None,
    };
    on_workers(exception, USUAL, async |stage| {
        let (returned, has_returned) = oneshot::channel();
        let (call, caller) = (stage.call, stage.caller.clone());
        let (_blocked, unblocked) = mpsc::channel::<()>();
        let rival = stage.rival().await.caller;
        let members = if call.name == "Group::wait_for" { 2 } else { 0 };
        let _members = try_join_all((0..members).map(async |_| rival.group().join("").await)).await.unwrap();
        stage.order(Order::Return);
        stage.runtime.spawn(async move {
            let _kept = (call.start)(caller).await;
            let _ = returned.send(());
            let _ = unblocked.recv();
        });
        soon("it returns", has_returned).await.unwrap();

        let name = format!("{}-other", call.name);
        let held = rival.session.mutex(&name).lock().await.unwrap();
        let session = &stage.caller.session;
        let lease = session.lease_id();
        let mut ticket = stage.within(SECOND, "another name is queued", session.mutex(&name).enqueue()).await.unwrap();
        held.unlock().await.unwrap();
        let guard = stage.within(SECOND, "another name is granted", ticket.granted()).await.unwrap();
        // Only a tick opens the watch of a key that has not waited.
        let free = session.mutex(format!("{name}-free")).lock().await.unwrap();
        stage.client.clone().delete(free.key(), None).await.unwrap();
        stage.within(SECOND, "a loss is noticed", free.lost()).await;
        assert_eq!(guard.lease(), lease);
    });
}

/// tokio may wake a task of the session on a worker, and then poll the work there first. Here, each poll begins so.
#[test]
fn a_task_that_was_woken_just_before_the_work_blocks_still_runs() {
    on_workers(without_work, USUAL, async |stage| {
        let mut calling = (stage.call.start)(stage.caller.clone());
        let woken = TaskTracker::new();
        let waking = woken.clone();
        let _running = Running::new(stage.runtime.spawn(poll_fn(move |context| {
            waking.spawn(async {});
            calling.as_mut().poll(context)
        })));
        let run = stage.run(0).await;
        stage.order(Order::Block);
        soon("it blocks", run.obeys.cancelled()).await;
        until("the task has run", async || woken.is_empty()).await;
    });
}

#[test]
fn work_that_blocks_hears_of_the_shutdown() {
    on_workers(without_ending, USUAL, async |stage| {
        let (_running, run) = start_blocking(&stage, Order::Block).await;
        stage.caller.shutdown.cancel();
        assert!(run.ending.is_cancelled());
    });
}

#[test]
fn work_that_blocks_hears_of_a_loss() {
    on_two_workers_and_one(without_ending, USUAL, async |stage| {
        let (_running, run) = start_blocking(&stage, Order::Block).await;
        for key in stage.keys().await {
            stage.client.clone().delete(key, None).await.unwrap();
        }
        stage.within(SECOND, "`ending` fires", run.ending.cancelled()).await;
        assert!(stage.caller.session.health().get().is_safe());
    });
}

#[test]
fn work_that_blocks_hears_that_its_hold_has_to_move() {
    on_two_workers_and_one(without_moves, Options { count: 2, ..USUAL }, async |stage| {
        // One of two partitions moves to another replica, and a leadership to a better one.
        let is_divided = stage.call.kind == Kind::Partitions;
        let _running = stage.start();
        let (first, last) = (stage.run(0).await, stage.run(is_divided.into()).await);
        stage.order(Order::Block);
        let rival = stage.rival().await;
        let _waiting = if is_divided {
            rival.start()
        } else {
            let better = rival.caller.election.clone().priority(1).run("", CancellationToken::new(), |_| pending());
            Running::new(tokio::spawn(better.map_ok(|()| Box::new(()) as _)))
        };
        let fired = select(Box::pin(first.ending.cancelled()), Box::pin(last.ending.cancelled()));
        stage.within(SECOND, "`ending` fires", fired).await;
        assert!(stage.caller.session.health().get().is_safe());
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn work_that_blocks_hears_of_jeopardy() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(6 * SECOND).await?;
    let (began, mut endings) = tokio::sync::mpsc::unbounded_channel();
    let (_blocked, unblocked) = mpsc::channel::<()>();
    let running = session.partitions("p", 1).run("", CancellationToken::new(), move |partition| {
        let _ = began.send(partition.ending());
        let _ = unblocked.recv();
        async {}
    });
    let _running = tokio::spawn(running);
    let ending = soon("the work begins", endings.recv()).await.ok_or("it has returned")?;
    etcd.freeze();
    let health = session.health();
    let lost = pin!(health.wait_for(|health| matches!(health, Health::Lost(_))));
    soon("something ends", select(pin!(ending.cancelled()), lost)).await;
    assert!(ending.is_cancelled() && !session.deadline().has_passed());
    Ok(())
}

/// While a call is on its way, requests are collected. The task that sends them must not wait for the first one's
/// thread.
#[test]
fn a_guard_is_released_and_other_names_are_locked_while_its_owner_blocks() -> TestResult {
    let workers = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    workers.block_on(async {
        let etcd = Etcd::start().await?;
        let (ours, theirs) = (etcd.session(LONG).await?, etcd.session(LONG).await?);
        let guard = ours.mutex("report").lock().await?;
        let (first, second) = (ours.mutex("first"), ours.mutex("second"));
        let (mut first, mut second) = (pin!(first.lock()), pin!(second.lock()));
        etcd.pause(0)?;
        assert!(first.as_mut().now_or_never().is_none());
        let (dropped, is_dropped) = oneshot::channel();
        let (_blocked, unblocked) = mpsc::channel::<()>();
        tokio::spawn(async move {
            drop(guard);
            let _ = dropped.send(());
            let _ = unblocked.recv();
        });
        is_dropped.await?;
        assert!(second.as_mut().now_or_never().is_none());
        etcd.resume(0)?;
        let _held = soon("the other names are locked", async { tokio::try_join!(first, second) }).await?;
        soon("the name is free", theirs.mutex("report").lock()).await?.unlock().await?;
        Ok(())
    })
}

/// Its place would otherwise get the lock, and keep it from everybody.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_that_gives_up_and_blocks_leaves_the_queue() -> TestResult {
    for is_candidate in [false, true] {
        let etcd = FakeEtcd::new();
        let (ours, theirs) = (etcd.session(LONG).await?, etcd.session(LONG).await?);
        let _held = theirs.mutex("name").lock().await?;
        let (gave_up, has_given_up) = oneshot::channel();
        let (_blocked, unblocked) = mpsc::channel::<()>();
        tokio::spawn(async move {
            let has_answer = if is_candidate {
                ours.election("name").try_campaign_for("", SECOND / 2).await.if_free().is_ok()
            } else {
                ours.mutex("name").try_lock_for(SECOND / 2).await.if_free().is_ok()
            };
            let _ = gave_up.send(has_answer);
            let _ = unblocked.recv();
        });
        assert!(has_given_up.await?);
        until("its key is gone", async || theirs.mutex("name").queue().await.unwrap().len() == 1).await;
    }
    Ok(())
}

/// As in a `join!` of a request and of work that blocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_names_are_served_while_a_task_blocks_after_it_has_begun_a_request() -> TestResult {
    let etcd = Etcd::start().await?;
    let session = Session::builder(Client::connect(etcd.endpoints(), None).await?).ttl(LONG).open().await?;
    let guard = session.mutex("name").lock().await?;
    let (begun, has_begun) = oneshot::channel();
    let (_blocked, unblocked) = mpsc::channel::<()>();
    tokio::spawn(async move {
        // The tasks of the connection are idle by then.
        sleep(SECOND / 2).await;
        let blocking = async move {
            let _ = begun.send(());
            let _ = unblocked.recv();
        };
        let _ = tokio::join!(guard.txn(Txn::new()), blocking);
    });
    has_begun.await?;
    Ok(soon("another name is locked", session.mutex("other").lock()).await?.unlock().await?)
}
