//! While renewals fail, nothing new begins, although writes may pass: after a fail-over, or while a gateway hangs.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::log::Log;
use crate::common::proxy::Mode;
use crate::common::{Detour, TestResult, World, equals, on_etcd, secured, soon, until};
use tenure::testing::FakeEtcd;
use tenure::{Health, Session};
use tokio_util::sync::CancellationToken;

/// It is in jeopardy after 8 s, and lost after 11.76 s.
const TTL: Duration = Duration::from_secs(12);

/// A session whose renewals alone go over the detour.
async fn session(world: &World, detour: &Detour) -> TestResult<Session> {
    let client = world.etcd.client().await?;
    let options = secured::options();
    Ok(Session::builder(client).ttl(TTL).isolated([&detour.endpoint], options).open().await?)
}

async fn in_jeopardy(session: &Session, detour: &Detour) -> TestResult {
    detour.link.set(Mode::Freeze);
    soon("renewals fail", session.health().wait_for(|health| matches!(health, Health::Jeopardy(_)))).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn a_leader_elected_in_jeopardy_keeps_its_term_and_starts_when_renewals_pass() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let (before, after) = (world.session().await?, session(world, &detour).await?);
        let term = before.election("name").campaign("before").await?;
        let (shutdown, starts) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
        let (over, count) = (shutdown.clone(), starts.clone());
        let running = after.election("name").run("after", over, move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            std::future::pending()
        });
        let running = tokio::spawn(running);
        until("it stands", async || world.keys("name/").await.len() == 2).await;

        in_jeopardy(&after, &detour).await?;
        term.resign().await?;
        let leader = async || before.election("name").leader().await.ok().flatten();
        until("it is elected", async || leader().await.is_some_and(|leader| leader.value() == b"after")).await;
        let elected = leader().await.map(|leader| leader.token());
        assert_eq!((starts.load(Ordering::SeqCst), after.health().get().is_safe()), (0, false));

        detour.link.set(Mode::Pass);
        equals("it has started", 1, async || starts.load(Ordering::SeqCst)).await;
        assert_eq!(leader().await.map(|leader| leader.token()), elected, "the same term");
        shutdown.cancel();
        running.await??;
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "long"]
async fn work_under_a_lock_and_a_job_begin_when_renewals_pass() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let session = session(world, &detour).await?;
        in_jeopardy(&session, &detour).await?;
        let starts = Arc::new(AtomicUsize::new(0));
        let start = || {
            let starts = starts.clone();
            async move { _ = starts.fetch_add(1, Ordering::SeqCst) }
        };
        let (mutex, job) = (session.mutex("name"), session.once("job").keep(Duration::from_secs(2)));
        let all = async {
            tokio::join!(
                mutex.with(async |_| start().await),
                job.run("slot", start),
                session.with_all(["a", "b"], async |_| start().await)
            )
        };
        let held = async {
            // The locks are taken, and nothing runs under them.
            until("all are locked", async || {
                world.keys("").await.iter().filter(|key| !key.starts_with('~')).count() == 4
            })
            .await;
            assert_eq!(starts.load(Ordering::SeqCst), 0);
            detour.link.set(Mode::Pass);
        };
        let ((one, other, several), ()) = soon("they run", async { tokio::join!(all, held) }).await;
        one?;
        other?;
        several?;
        assert_eq!(starts.load(Ordering::SeqCst), 3);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_warning_names_the_endpoint_the_cause_and_what_follows() -> TestResult {
    let etcd = World::start().await?.etcd;
    let log = Log::default();
    let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.clone()).finish());
    let session = secured::builder(etcd.endpoints()).ttl(Duration::from_secs(6)).open().await?;
    etcd.kill(0)?;
    soon("renewals fail", session.health().wait_for(|health| !health.is_safe())).await?;
    let logged = String::from_utf8(log.0.lock().unwrap().clone())?;
    let cause = format!("renewals are failing: etcd at {}: connection refused; ", etcd.endpoints()[0]);
    assert!(logged.contains(&cause) && logged.contains("all locks and leaderships are lost in"), "{logged}");
    Ok(())
}

/// A borrow of the value would keep the session from updating it.
#[tokio::test(start_paused = true)]
async fn work_in_an_arm_of_the_health_does_not_stop_the_session() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let (guard, health) = (session.mutex("name").lock().await?, session.health());
    if let Health::Safe = health.get() {
        etcd.freeze();
        health.wait_for(|now| !now.is_safe() && *now == health.get()).await?;
        etcd.resume();
        tokio::time::sleep(2 * TTL).await;
    }
    assert!(guard.is_valid() && health.get().is_safe());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_health_begins_with_its_present_value_and_ends_with_the_session() -> TestResult {
    let session = FakeEtcd::new().session(TTL).await?;
    let mut health = session.health();
    assert_eq!(health.next().await, Some(Health::Safe));
    assert!(tokio::time::timeout(TTL, health.next()).await.is_err(), "nothing has changed");
    assert_eq!(health.clone().next().await, Some(Health::Safe));

    session.close().await?;
    let closed = Health::Lost(tenure::Loss::Closed);
    assert_eq!([health.next().await, health.next().await, health.next().await], [Some(closed), None, None]);
    assert_matches!(health.wait_for(Health::is_safe).await, Err(tenure::Error::Closed));
    assert_eq!((health.wait_for(|now| !now.is_safe()).await?, health.get()), (closed, closed));
    Ok(())
}

/// Otherwise such a loop would stop the renewals on a `current_thread` runtime.
#[tokio::test(start_paused = true)]
async fn a_loop_over_a_health_that_is_always_ready_yields() -> TestResult {
    let session = FakeEtcd::new().session(TTL).await?;
    let health = session.health();
    let calls = async {
        for _ in 0..1_000 {
            let _ = health.wait_for(Health::is_safe).await;
        }
    };
    assert!(futures_util::FutureExt::now_or_never(calls).is_none());
    Ok(())
}

/// Each reply comes after 70 % of the TTL. It keeps the lease, and leaves too little time for new work.
#[tokio::test(start_paused = true)]
async fn a_reply_that_is_too_late_does_not_end_jeopardy() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let lease = session.lease_id();
    tokio::time::sleep(TTL).await;
    etcd.latency(TTL * 7 / 20);
    let health = session.health();
    soon("jeopardy", health.wait_for(|health| matches!(health, Health::Jeopardy(_)))).await?;

    let safe = tokio::time::timeout(3 * TTL, health.wait_for(Health::is_safe)).await.is_ok();
    assert!(!safe, "it is safe with {:?} left", session.deadline().remaining());
    assert!(session.lease_id() == lease && !session.deadline().remaining().is_zero(), "no late reply has come");
    Ok(())
}
