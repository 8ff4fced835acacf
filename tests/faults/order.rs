//! The callers of one session hold in the order in which they asked, also through an outage.

use std::sync::Mutex;
use std::time::Duration;

use crate::common::{LONG, TestResult, World, on_both, soon};
use futures_util::future::try_join_all;
use tenure::testing::FakeEtcd;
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
