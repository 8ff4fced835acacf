//! Callers hold in the order in which they asked, also through an outage and on an overloaded name.

use std::assert_matches;
use std::sync::Mutex;
use std::time::Duration;

use crate::common::{LONG, TestResult, World, equals, holds, on_both, on_etcd, soon};
use futures_util::future::try_join_all;
use tenure::Error;
use tenure::testing::FakeEtcd;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const ROUND_TRIP: Duration = Duration::from_millis(100);

#[tokio::test]
async fn callers_that_ask_during_a_restart_hold_in_their_order() -> TestResult {
    const CALLERS: u32 = 20;
    const APART: Duration = Duration::from_millis(50);
    on_both(async |world: &World| {
        let mutex = world.session().await?.mutex("name");
        let served = Mutex::new(Vec::new());
        world.etcd.end(0).await?;
        let ask = async |caller| {
            sleep(APART * caller).await;
            mutex.with(async |_| served.lock().unwrap().push(caller)).await
        };
        let restart = async {
            sleep(APART * CALLERS).await;
            world.etcd.restart(0).await
        };
        let (asked, restarted) = tokio::join!(soon("all hold", try_join_all((0..CALLERS).map(ask))), restart);
        restarted?;
        asked?;
        assert_eq!(served.into_inner()?, Vec::from_iter(0..CALLERS));
        Ok(())
    })
    .await
}

/// On loopback, requests that are sent together mostly arrive in their order anyway.
#[tokio::test(start_paused = true)]
async fn callers_keep_their_order_if_requests_overtake_each_other() -> TestResult {
    const CALLERS: u32 = 20;
    for seed in 1..=10 {
        let etcd = FakeEtcd::new();
        let mutex = etcd.session(Duration::from_secs(10)).await?.mutex("name");
        let served = Mutex::new(Vec::new());
        etcd.jitter(Duration::from_millis(5), seed);
        etcd.kill();
        let ask = async |caller| {
            sleep(ROUND_TRIP * caller).await;
            mutex.with(async |_| served.lock().unwrap().push(caller)).await
        };
        let restart = async {
            sleep(ROUND_TRIP * (CALLERS + 1)).await;
            etcd.restart();
        };
        tokio::join!(soon("all hold", try_join_all((1..=CALLERS).map(ask))), restart).0?;
        assert_eq!(served.into_inner()?, Vec::from_iter(1..=CALLERS), "seed {seed}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn readers_and_other_names_do_not_wait_for_that_order() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(LONG).await?;
    etcd.latency(ROUND_TRIP / 2);
    etcd.kill();
    for _ in 0..200 {
        let mutex = session.mutex("busy");
        tokio::spawn(async move { mutex.lock().await.map(drop) });
    }
    let shared = session.rwlock("shared");
    let restart = async {
        sleep(Duration::from_secs(1)).await;
        etcd.restart();
        Instant::now()
    };
    let (readers, back) = tokio::join!(try_join_all((0..200).map(|_| shared.read())), restart);
    readers?;
    assert!(back.elapsed() < 40 * ROUND_TRIP, "{:?}", back.elapsed());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn many_delayed_callers_do_not_take_a_round_trip_each() -> TestResult {
    let etcd = FakeEtcd::new();
    let semaphore = etcd.session(Duration::from_secs(10)).await?.semaphore("name", 1_000);
    etcd.latency(ROUND_TRIP / 2);
    etcd.kill();
    let restart = async {
        sleep(Duration::from_secs(1)).await;
        etcd.restart();
        Instant::now()
    };
    let (permits, back) = tokio::join!(try_join_all((0..300).map(|_| semaphore.acquire())), restart);
    permits?;
    assert!(back.elapsed() < 80 * ROUND_TRIP, "{:?}", back.elapsed());
    Ok(())
}

/// Only readers at the front enter together.
#[tokio::test(start_paused = true)]
async fn a_later_reader_does_not_upset_the_order_of_writers() -> TestResult {
    const READER: u32 = 3;
    for seed in 0..10 {
        let etcd = FakeEtcd::new();
        let lock = etcd.session(LONG).await?.rwlock("name");
        let served = Mutex::new(Vec::new());
        etcd.jitter(ROUND_TRIP / 10, seed);
        sleep(10 * ROUND_TRIP).await;
        etcd.kill();
        let ask = async |caller| {
            sleep(3 * ROUND_TRIP * (caller + 1)).await;
            let guard = if caller == READER { lock.read().await } else { lock.write().await }?;
            served.lock().unwrap().push(caller);
            guard.unlock().await
        };
        let restart = async {
            sleep(22 * ROUND_TRIP).await;
            etcd.restart();
        };
        tokio::join!(try_join_all((0..=READER).map(ask)), restart).0?;
        assert_eq!(served.into_inner()?, Vec::from_iter(0..=READER), "seed {seed}");
    }
    Ok(())
}

/// The later task would pass a waiter of another process, which has asked before it.
#[tokio::test]
async fn a_task_does_not_take_over_the_place_that_another_has_given_up() -> TestResult {
    on_both(async |world: &World| {
        let (ours, theirs) = (world.session().await?.mutex("name"), world.session().await?.mutex("name"));
        let held = theirs.lock().await?;
        let impatient = ours.enqueue().await?;
        let mut earlier = theirs.enqueue().await?;
        // Both run before the task that releases the place.
        let gives_up = tokio::spawn(async move { drop(impatient) });
        let mut later = tokio::spawn(async move { ours.enqueue().await }).await??;
        gives_up.await?;
        held.unlock().await?;
        tokio::select! {
            guard = earlier.granted() => guard?.unlock().await?,
            _ = later.granted() => panic!("it has passed an earlier waiter"),
        }
        Ok(holds(&mut later).await?.unlock().await?)
    })
    .await
}

/// Outside a task, the thread tells the callers apart.
#[tokio::test]
async fn a_thread_does_not_take_over_the_place_that_another_has_given_up() -> TestResult {
    on_etcd(async |world: &World| {
        let (ours, theirs) = (world.session().await?.mutex("name"), world.session().await?.mutex("name"));
        let _held = theirs.lock().await?;
        let impatient = ours.enqueue().await?;
        let _earlier = theirs.enqueue().await?;
        std::thread::spawn(|| drop(impatient)).join().unwrap();
        let later = ours.enqueue().await?;
        equals("its position", 2, async || later.position().await.unwrap()).await;
        Ok(())
    })
    .await
}

/// On an overloaded name, each next waiter would give up meanwhile.
#[tokio::test(start_paused = true)]
async fn a_waiter_needs_no_round_trip_to_pass_one_of_its_session_that_has_given_up() -> TestResult {
    let etcd = FakeEtcd::new();
    let mutex = etcd.session(LONG).await?.mutex("name");
    etcd.latency(ROUND_TRIP / 2);
    let (held, impatient, mut next) = (mutex.lock().await?, mutex.enqueue().await?, mutex.enqueue().await?);
    sleep(ROUND_TRIP * 10).await;
    let begun = Instant::now();
    drop(impatient);
    // Until this task waits, it could take the place over.
    sleep(ROUND_TRIP / 100).await;
    drop(held);
    let _guard = holds(&mut next).await?;
    assert!(begun.elapsed() < ROUND_TRIP / 2, "{:?}", begun.elapsed());
    Ok(())
}

/// Its queue is long, and each first waiter gives up within a round trip.
#[tokio::test(start_paused = true)]
async fn the_calls_for_an_overloaded_name_hear_that_it_is_not_free() -> TestResult {
    for sessions in [1, 3] {
        let etcd = FakeEtcd::new();
        let sessions = try_join_all((0..sessions).map(|_| etcd.session(LONG))).await?;
        etcd.latency(Duration::from_millis(3));
        let mut calls = JoinSet::new();
        for session in sessions.iter().cycle().take(2_000) {
            let mutex = session.mutex("name");
            calls
                .spawn(async move { mutex.try_with_for(ROUND_TRIP * 10, async |_| sleep(ROUND_TRIP / 2).await).await });
            sleep(Duration::from_millis(2)).await;
        }
        for outcome in calls.join_all().await {
            assert_matches!(outcome, Ok(()) | Err(Error::NotFree { .. }), "{} sessions", sessions.len());
        }
    }
    Ok(())
}
