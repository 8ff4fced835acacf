//! While etcd is slow, a session does not add to its load with hedges and retries.

use std::time::Duration;

use crate::common::proxy::Mode;
use crate::common::{LONG, TestResult, World, on_etcd, opened, secured, soon, until};
use futures_util::future::try_join_all;
use tenure::Session;
use tenure::etcd_client::{Client, ConnectOptions};
use tenure::testing::FakeEtcd;
use tokio::time::{Instant, sleep};

/// Long enough for two hedges of a read.
const SLOW: Duration = Duration::from_millis(1_600);

const OVERLOAD: &str = "etcdserver: too many requests";

async fn handled(world: &World, method: &str) -> f64 {
    world.metric("grpc_server_handled_total", &format!(r#"grpc_method="{method}""#)).await
}

#[tokio::test]
async fn slow_answers_bring_a_plain_client_about_ten_hedges_and_then_none() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let mutex = Session::builder(detour.client().await?).ttl(LONG).open().await?.mutex("name");
        world.settled_requests(1.0).await;
        until("a prompt answer has filled the budget", async || {
            let asked = Instant::now();
            mutex.queue().await.is_ok() && asked.elapsed() < Duration::from_millis(100)
        })
        .await;
        let mut before = world.quiet_requests().await;
        detour.link.set(Mode::LateAnswers(SLOW));
        // The hedges that the budget has, and the time that refills one more.
        for (hedges, period) in [(10, Duration::from_millis(500)), (0, Duration::from_secs(5))] {
            let begun = Instant::now();
            try_join_all((0..50).map(|_| mutex.queue())).await?;
            let refilled = begun.elapsed().div_duration_f64(period).ceil() as u64;
            let after = world.requests().await;
            let sent = after.since(before).reads - 50;
            assert!((hedges..=hedges + refilled).contains(&sent), "{sent} hedges");
            before = after;
        }
        detour.link.set(Mode::Pass);
        Ok(())
    })
    .await
}

/// Late answers have made the session ask on a second stream, which etcd refuses.
#[tokio::test(start_paused = true)]
async fn a_session_asks_for_no_second_stream_while_the_first_renews_in_time() -> TestResult {
    let (etcd, ttl) = (FakeEtcd::new(), Duration::from_secs(10));
    let session = etcd.session(ttl).await?;
    sleep(ttl).await;
    for _ in 0..200 {
        etcd.fail_next(8, OVERLOAD);
    }
    etcd.latency(ttl / 10);
    sleep(ttl).await;
    etcd.latency(Duration::ZERO);
    sleep(10 * ttl).await;

    assert!(session.health().get().is_safe());
    let mut client = etcd.client().await?;
    let mut refusals_left = 0;
    while client.get("key", None).await.is_err() {
        refusals_left += 1;
    }
    // The reads that test the watch stream and their retries take about 35. A stream that is tried again takes them
    // all.
    assert!(refusals_left >= 150, "{refusals_left} of 200 refusals are left");
    Ok(())
}

/// etcd may still be working on the grant. So the session sends empty writes, to see whether it is only slow.
#[tokio::test]
async fn a_session_whose_lease_has_expired_asks_once_and_waits() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        // Without pings, which would end the connection.
        let client = Client::connect([&detour.endpoint], Some(secured::secure(ConnectOptions::new()))).await?;
        let session = Session::builder(client).ttl(Duration::from_secs(2)).open().await?;
        let lease = session.lease_id();
        let before = handled(world, "LeaseGrant").await;
        detour.link.set(Mode::FreezeAnswers);
        until("it has probed several times", async || handled(world, "Txn").await >= 4.0).await;
        assert_eq!(handled(world, "LeaseGrant").await - before, 1.0);

        detour.link.set(Mode::Pass);
        until("it has a new lease", async || session.lease_id() != lease).await;
        soon("it holds", session.mutex("name").lock()).await?.unlock().await?;
        Ok(())
    })
    .await
}

/// The late renewals already show that etcd is slow.
#[tokio::test]
#[ignore = "long"]
async fn a_session_with_a_late_lease_sends_no_probes() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let client = detour.client().await?;
        let session = opened(|| Session::builder(client.clone()).ttl(Duration::from_secs(10))).await?;
        let lease = session.lease_id();
        detour.link.set(Mode::LateAnswers(Duration::from_millis(600)));
        world.client().lease_revoke(lease).await?;
        until("it has a new lease", async || session.lease_id() != lease).await;

        let renewals = async || world.metric("grpc_server_msg_received_total", r#"grpc_method="LeaseKeepAlive""#).await;
        let probes = handled(world, "Txn").await;
        let enough = renewals().await + 7.0;
        until("a TTL has passed", async || renewals().await >= enough).await;
        assert_eq!(handled(world, "Txn").await, probes);
        detour.link.set(Mode::Pass);
        Ok(session.close().await?)
    })
    .await
}

/// Its lease ends while a round trip takes 3 s.
#[tokio::test(start_paused = true)]
async fn a_session_has_a_new_lease_soon_after_etcd_is_fast_again() -> TestResult {
    for slow_for in [30, 34, 38, 42, 46, 50].map(Duration::from_secs) {
        let etcd = FakeEtcd::new();
        let session = etcd.session(Duration::from_secs(10)).await?;
        etcd.latency(Duration::from_millis(1_500));
        etcd.expire(session.lease_id());
        sleep(slow_for).await;
        etcd.latency(Duration::from_millis(1));
        let fast = Instant::now();
        drop(session.mutex("name").lock().await?);
        assert!(fast.elapsed() < Duration::from_secs(5), "{:?} after {slow_for:?}", fast.elapsed());
    }
    Ok(())
}

/// An answer that takes more than 0.5 s stops the hedges, but not the retries.
#[tokio::test(start_paused = true)]
async fn retries_take_no_more_round_trips_on_a_slow_link() -> TestResult {
    for round_trip in [480, 600].map(Duration::from_millis) {
        let etcd = FakeEtcd::new();
        let session = etcd.session(Duration::from_secs(120)).await?;
        etcd.latency(round_trip / 2);
        etcd.disconnect(&session);
        let locks = try_join_all((0..200).map(async |n| session.mutex(format!("name/{n}")).lock().await));
        let outage = async {
            sleep(Duration::from_secs(20)).await;
            etcd.reconnect(&session);
            Instant::now()
        };
        let (guards, back) = tokio::join!(locks, outage);
        guards?;
        assert!(back.elapsed() < 30 * round_trip, "{:?} with {round_trip:?}", back.elapsed());
    }
    Ok(())
}

/// The budget is used up by then.
#[tokio::test(start_paused = true)]
async fn all_waiters_go_on_soon_after_a_long_silence() -> TestResult {
    for ttl in [Duration::from_secs(10), 10 * LONG] {
        for silence in [20, 60, 63, 67, 71].map(Duration::from_secs) {
            let etcd = FakeEtcd::new();
            let session = etcd.session(ttl).await?;
            etcd.freeze();
            let locks = try_join_all((0..200).map(async |n| session.mutex(format!("name/{n}")).lock().await));
            let outage = async {
                sleep(silence).await;
                etcd.resume();
                Instant::now()
            };
            let (guards, resumed) = tokio::join!(locks, outage);
            guards?;
            assert!(resumed.elapsed() < Duration::from_secs(3), "{ttl:?} {silence:?}: {:?}", resumed.elapsed());
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slow_answer_counts_while_the_read_waits_for_a_token() -> TestResult {
    const ONE_WAY: Duration = Duration::from_secs(2);
    let etcd = FakeEtcd::new();
    let mutex = etcd.session(LONG).await?.mutex("name");
    etcd.latency(ONE_WAY);
    let begun = Instant::now();
    let overload = async {
        sleep(ONE_WAY + Duration::from_millis(100)).await;
        etcd.latency(Duration::ZERO);
        for _ in 0..20 {
            etcd.fail_next(8, OVERLOAD);
        }
    };
    let (queue, ()) = tokio::join!(mutex.queue(), overload);
    assert!(queue?.is_empty());
    assert_eq!(begun.elapsed(), 2 * ONE_WAY);
    Ok(())
}
