//! Requests that share a transaction neither wait for a worker that is blocked, nor are split because of it.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tenure::etcd_client::GetOptions;
use tenure::testing::Etcd;
use tenure::{Guard, Session};

use crate::common::worker::OneWorker;
use crate::common::{LONG, TestResult, equals, until};
use crate::{THREADS, connect};

/// After so long, the spare thread does what the worker has not done.
const TICK: Duration = Duration::from_millis(50);

async fn guards(session: &Session, count: usize) -> Vec<Guard> {
    join_all((0..count).map(async |n| session.mutex(format!("locks/{n}")).lock().await.unwrap())).await
}

/// Returns the revision at which no lock has a key.
async fn until_released(etcd: &Etcd) -> i64 {
    let mut client = etcd.client().await.unwrap();
    let mut read = async || client.get("locks/", Some(GetOptions::new().with_prefix())).await.unwrap();
    equals("keys", 0, async || read().await.count()).await;
    read().await.header().unwrap().revision()
}

/// There are more releases than fit into the first batch, so the rest waits for its reply.
#[tokio::test]
async fn a_task_that_drops_many_guards_yields_and_blocks_leaves_no_key() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, LONG).await?;
    let guards = guards(&session, 150).await;
    let (_unblock, unblocked) = mpsc::channel::<()>();
    worker.spawn(async move {
        drop(guards);
        tokio::task::yield_now().await;
        let _ = unblocked.recv();
    });
    until_released(&etcd).await;
    Ok(())
}

#[tokio::test]
async fn releases_do_not_wait_for_a_task_that_was_spawned_after_them() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, LONG).await?;
    let (guards, third) = (guards(&session, 2).await, session.mutex("third"));
    let (_unblock, unblocked) = mpsc::channel::<()>();
    worker.spawn(async move {
        drop(guards);
        tokio::spawn(async move { unblocked.recv() });
        // tokio runs the newest task first. So the one that blocks comes just after the collection is packed.
        tokio::spawn(async {});
        third.lock().await
    });
    until_released(&etcd).await;
    Ok(())
}

/// The second collection is being filled one tick after the first began. A try counts only if it has kept its times.
#[tokio::test]
async fn the_timer_of_a_collection_does_not_split_the_next_one() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, LONG).await?;
    let mut tries = 0;
    until("five tries keep their times", async || {
        let mut guards = guards(&session, 4).await;
        let before = etcd.client().await.unwrap().get("key", None).await.unwrap().header().unwrap().revision();
        // So the first release stays on its way.
        etcd.pause(0).unwrap();
        let releasing = worker.run(async move {
            let first = Instant::now();
            guards.truncate(2);
            tokio::time::sleep(TICK * 3 / 5).await;
            let second = Instant::now();
            guards.truncate(1);
            thread::sleep(TICK * 3 / 5);
            guards.clear();
            second - first < TICK && second.elapsed() < TICK
        });
        let has_kept_times = releasing.await;
        etcd.resume(0).unwrap();
        let writes = until_released(&etcd).await - before;
        assert!(!has_kept_times || writes <= 3, "{writes} writes");
        tries += usize::from(has_kept_times);
        tries == 5
    })
    .await;
    Ok(())
}

/// Counts how often the spare thread wakes a future.
struct Witness(Waker, Arc<AtomicUsize>);

impl Wake for Witness {
    fn wake(self: Arc<Self>) {
        if thread::current().name() == Some("tenure-spare") {
            self.1.fetch_add(1, Ordering::Relaxed);
        }
        self.0.wake_by_ref();
    }
}

/// Only the first request goes alone. On a busy machine, the worker can be a tick late.
#[tokio::test]
async fn the_worker_hears_the_late_reply_to_a_batch() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, LONG).await?;
    until("the spare thread wakes one caller at most", async || {
        let woken = Arc::new(AtomicUsize::new(0));
        let (session, counted) = (session.clone(), woken.clone());
        etcd.pause(0).unwrap();
        let locking = worker.spawn(async move {
            let mut locking = pin!(guards(&session, 10));
            let witness = |context: &Context<'_>| Arc::new(Witness(context.waker().clone(), counted.clone()));
            poll_fn(|context| locking.as_mut().poll(&mut Context::from_waker(&witness(context).into()))).await
        });
        tokio::time::sleep(4 * TICK).await;
        etcd.resume(0).unwrap();
        drop(locking.await.unwrap());
        until_released(&etcd).await;
        woken.load(Ordering::Relaxed) <= 1
    })
    .await;
    Ok(())
}

/// The first collection waits for a tick. After that, the spare thread knows that the worker is blocked.
#[tokio::test]
async fn callers_on_another_thread_wait_for_no_tick_while_the_worker_is_blocked() -> TestResult {
    let _counted = THREADS.read().await;
    let (etcd, worker) = (Etcd::start().await?, OneWorker::start());
    let session = connect(&worker, &etcd, LONG).await?;
    let _blocked = worker.block().await;
    until("three locks take less than a tick", async || {
        let begun = Instant::now();
        let guards = guards(&session, 3).await;
        let took = begun.elapsed();
        join_all(guards.into_iter().map(Guard::unlock)).await;
        took < TICK
    })
    .await;
    Ok(())
}
