//! Schedules on a real etcd, with clocks that the test sets.

use std::cell::Cell;
use std::time::UNIX_EPOCH;

use tokio::time::timeout;

use super::claim::PAUSES;
use super::*;
use crate::testing::Etcd;

const MINUTE: Duration = Duration::from_mins(1);

thread_local! {
    static NOW: Cell<SystemTime> = const { Cell::new(UNIX_EPOCH) };
}

fn time(of_day: &str) -> SystemTime {
    humantime::parse_rfc3339(&format!("2026-11-27T{of_day}Z")).unwrap()
}

async fn replica(etcd: &Etcd, clock: fn() -> SystemTime) -> Schedule<'static> {
    Once { clock, ..etcd.session(MINUTE).await.unwrap().once("report") }.claim_every(10 * MINUTE).unwrap()
}

async fn runs(schedule: &mut Schedule<'_>, expected: &str) {
    let (due, slot) = timeout(MINUTE, schedule.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(due, time(expected), "{slot:?}");
    slot.done().await.unwrap();
}

async fn skips(schedule: &mut Schedule<'_>, expected: &str) {
    let mut delays = crate::backoff::delays_up_to(MINUTE);
    let settles = async {
        while schedule.settled.is_none_or(|window| window.due != time(expected)) {
            timeout(delays.next(), schedule.next()).await.expect_err("the slot has run");
        }
    };
    timeout(MINUTE, settles).await.unwrap();
}

#[tokio::test]
async fn each_slot_runs_once_with_clocks_that_differ_and_jump() {
    let etcd = Etcd::start().await.unwrap();
    let mut ahead = replica(&etcd, || NOW.get()).await;
    let mut behind = replica(&etcd, || NOW.get() - Duration::from_secs(1)).await;
    NOW.set(time("03:09:00"));
    runs(&mut ahead, "03:00:00").await;
    NOW.set(time("03:10:00"));
    runs(&mut ahead, "03:10:00").await;
    skips(&mut behind, "03:00:00").await;
    NOW.set(time("03:10:01"));
    skips(&mut behind, "03:10:00").await;

    // Forward, while the replica sleeps for ten minutes.
    let mut sleeps = Box::pin(runs(&mut behind, "03:50:00"));
    assert!(futures_util::FutureExt::now_or_never(&mut sleeps).is_none());
    NOW.set(time("03:55:00"));
    sleeps.await;

    // And back again.
    NOW.set(time("03:15:00"));
    skips(&mut ahead, "03:10:00").await;
    NOW.set(time("03:25:00"));
    runs(&mut behind, "03:20:00").await;
    NOW.set(time("03:55:00"));
    skips(&mut behind, "03:50:00").await;
}

#[tokio::test]
async fn a_rolling_update_does_not_use_up_the_tries_of_a_slot() {
    let etcd = Etcd::start().await.unwrap();
    for _ in 0..=PAUSES.len() {
        let shutdown = CancellationToken::new();
        let interrupted = replica(&etcd, || time("03:00:00")).await.run_with_time(shutdown.clone(), async |_| {
            shutdown.cancel();
            std::future::pending::<Result<()>>().await
        });
        timeout(MINUTE, interrupted).await.expect("it gets a try").unwrap();
    }
}
