//! A lease lives as long as etcd answers at all: slowly, after a restart, or through etcd's own proxy.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::grpc_proxy::{GrpcProxy, NO_PASSWORDS};
use crate::common::proxy::Mode;
use crate::common::{TestResult, World, on, on_etcd, secured, short, skips_secured, soon, until};
use tenure::etcd_client::Client;
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Health, Session};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// What an ordinary restart takes.
const OUTAGE: Duration = Duration::from_secs(4);

/// Checks that a lease is renewed for this long, and counts what the session told meanwhile.
async fn lives(session: &Session, time: Duration) -> TestResult<u32> {
    let (lease, mut health) = (session.lease_id(), session.health());
    let (begun, mut jeopardies) = (Instant::now(), 0);
    while begun.elapsed() < time {
        let left = time.saturating_sub(begun.elapsed());
        if let Ok(Some(now)) = tokio::time::timeout(left, health.next()).await {
            match now {
                Health::Safe => {}
                Health::Jeopardy(_) => jeopardies += 1,
                Health::Lost(loss) => return Err(format!("lost after {:?}: {loss}", begun.elapsed()).into()),
            }
        }
    }
    assert_eq!(session.lease_id(), lease);
    Ok(jeopardies)
}

#[tokio::test]
#[ignore = "long, and measures time"]
async fn answers_that_take_up_to_half_of_the_ttl_lose_no_lease() -> TestResult {
    on_etcd(async |world: &World| {
        let ttl = Duration::from_secs(3);
        let detour = world.detour()?;
        for share in [0.2, 0.4, 0.5] {
            let session = detour.builder().ttl(ttl).open().await?;
            let first = session.deadline();
            until("it is renewed", async || session.deadline() > first).await;
            detour.link.set(Mode::LateAnswers(ttl.mul_f64(share)));
            lives(&session, ttl * if short() { 3 } else { 8 }).await.map_err(|error| format!("{share}: {error}"))?;
            detour.link.set(Mode::Pass);
            soon("it is closed", session.close()).await?;
        }
        Ok(())
    })
    .await
}

/// A second stream keeps the lease then. It has a twentieth of the TTL to spare, hence the paused clock.
#[tokio::test(start_paused = true)]
async fn answers_may_take_half_of_the_ttl_on_a_new_stream() -> TestResult {
    let (etcd, ttl) = (FakeEtcd::new(), Duration::from_secs(6));
    let session = etcd.session(ttl).await?;
    // Each way.
    etcd.latency(ttl / 4);
    etcd.kill();
    etcd.restart();
    assert!(lives(&session, ttl * 8).await? > 0, "the first renewal was not late");
    Ok(())
}

/// With the default TTL, an outage of four seconds leaves one second. The search for a real etcd can take the other
/// half.
#[tokio::test(start_paused = true)]
async fn a_session_renews_within_half_a_second_after_an_outage() -> TestResult {
    let etcd = FakeEtcd::new();
    let mut sessions = Vec::new();
    for _ in 0..200 {
        sessions.push(etcd.session(Duration::from_secs(10)).await?);
    }
    etcd.kill();
    sleep(OUTAGE).await;
    let deadlines: Vec<_> = sessions.iter().map(Session::deadline).collect();
    etcd.restart();
    sleep(Duration::from_millis(510)).await;
    let late = sessions.iter().zip(deadlines).filter(|(session, old)| session.deadline() == *old);
    assert_eq!(late.count(), 0);
    Ok(())
}

/// With the default TTL. The outage begins in another moment between two renewals for each leader.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long, and measures time"]
async fn four_seconds_without_etcd_end_nothing() -> TestResult {
    on_etcd(async |world: &World| {
        let (shutdown, starts) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
        let (mut sessions, mut running) = (Vec::new(), JoinSet::new());
        let leaders = if short() { 30 } else { 100 };
        for n in 0..leaders {
            let session = world.builder().open().await?;
            let (election, over, count) = (session.election(format!("name/{n}")), shutdown.clone(), starts.clone());
            running.spawn(election.run("", over, move |_| {
                count.fetch_add(1, Ordering::SeqCst);
                std::future::pending()
            }));
            sessions.push(session);
        }
        until("all lead", async || starts.load(Ordering::SeqCst) == leaders).await;

        // How long a start takes is known after the first outage, which may be too long.
        let mut start = Duration::from_secs(2);
        loop {
            // Each has renewed by now, and is safe.
            sleep(Duration::from_secs(4)).await;
            let before = starts.load(Ordering::SeqCst);
            let begun = Instant::now();
            world.etcd.kill(0)?;
            sleep(OUTAGE.saturating_sub(start)).await;
            let starting = Instant::now();
            world.etcd.restart(0).await?;
            start = starting.elapsed();
            let outage = begun.elapsed();
            sleep(Duration::from_secs(4)).await;
            let again = starts.load(Ordering::SeqCst) - before;
            println!("{again} of {leaders} leaders were stopped by an outage of {outage:?}");
            if outage < OUTAGE + Duration::from_millis(200) {
                assert_eq!(again, 0, "stopped by an outage of {outage:?}");
                break;
            }
        }
        shutdown.cancel();
        while let Some(ended) = running.join_next().await {
            ended??;
        }
        Ok(())
    })
    .await
}

/// With a short TTL, there is little time to find another member.
#[tokio::test]
#[ignore = "long, and measures time"]
async fn a_frozen_member_costs_no_short_lease() -> TestResult {
    on(Etcd::cluster(3), async |world: &World| {
        let session = world.builder().ttl(Duration::from_secs(3)).open().await?;
        let leader = world.etcd.leader().await?;
        for follower in (0..3).filter(|member| *member != leader) {
            world.etcd.pause(follower)?;
            let lived = lives(&session, Duration::from_secs(4)).await;
            world.etcd.resume(follower)?;
            lived.map_err(|error| format!("member {follower} of 3 was frozen: {error}"))?;
        }
        Ok(soon("it is closed", session.close()).await?)
    })
    .await
}

/// It answers a renewal when it renews the lease itself: after a third of the TTL and half a second.
#[tokio::test]
#[ignore = "long, and measures time"]
async fn a_lease_behind_etcds_proxy_lives() -> TestResult {
    if skips_secured(NO_PASSWORDS) {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        let proxy = GrpcProxy::start(&world.etcd.endpoints(), world.etcd.dir()).await?;
        let client = Client::connect([&proxy.endpoint], Some(secured::options())).await?;
        let session = Session::open(client).await?;
        let time = Duration::from_secs(if short() { 15 } else { 40 });
        assert_eq!(lives(&session, time).await?, 0, "work was asked to end");
        session.close().await?;
        until("the proxy keeps no lease", async || world.leases().await.is_empty()).await;
        Ok(())
    })
    .await
}
