//! A term from `campaign` ends if it has told somebody that it would.

use std::assert_matches;
use std::time::Duration;

use crate::common::log::Log;
use crate::common::{TestResult, World, on_both, soon};
use tenure::testing::FakeEtcd;
use tenure::{Error, Health, Loss, Session};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const TTL: Duration = Duration::from_secs(10);

async fn until_renewals_fail(session: &Session) -> TestResult {
    soon("jeopardy", session.health().wait_for(|health| !health.is_safe())).await?;
    Ok(())
}

async fn until_safe(session: &Session) -> TestResult {
    soon("renewals", session.health().wait_for(Health::is_safe)).await?;
    Ok(())
}

/// The work has stopped at the token. If the term went on, nobody would work.
#[tokio::test]
async fn a_term_whose_ending_has_fired_ends_at_the_deadline_that_stood_then() -> TestResult {
    on_both(async |world: &World| {
        let session = world.etcd.session(TTL).await?;
        let term = session.election("office").campaign("").await?;
        let lock = session.mutex("lock").lock().await?;
        let mut next = world.session().await?.election("office").enqueue("").await?;
        let ending = term.ending();

        world.etcd.pause(0)?;
        soon("it is told", ending.cancelled()).await;
        let stood = term.deadline();
        world.etcd.resume(0)?;
        until_safe(&session).await?;
        assert!(lock.deadline() > stood && term.deadline() <= stood);

        let next = soon("the next one leads", next.granted()).await?;
        assert!(stood.has_passed() && !term.is_valid() && term.deadline() <= stood);
        assert_eq!(term.lost().await, Loss::Expired);
        assert_matches!(term.resign().await, Err(Error::Lost(Loss::Expired)));
        lock.unlock().await?;
        Ok(next.resign().await?)
    })
    .await
}

/// The session is safe again, so nothing else would tell.
#[tokio::test(start_paused = true)]
async fn a_term_that_ends_at_its_frozen_deadline_is_logged() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let term = session.election("office").campaign("").await?;
    etcd.freeze();
    term.ending().cancelled().await;
    etcd.resume();
    let loss = term.lost().await;
    assert_eq!(loss.to_string(), "the deadline has passed after renewals had failed or stopped");
    let _next = session.election("office").campaign("").await?;
    assert_eq!(log.written().matches("a term has ended at its deadline").count(), 1);
    Ok(())
}

/// No other task has run since the deadline.
#[tokio::test]
async fn a_first_token_of_a_lost_term_is_cancelled_at_once() -> TestResult {
    let session = FakeEtcd::new().session(Duration::from_secs(1)).await?;
    let term = session.election("office").campaign("").await?;
    while term.is_valid() {
        std::thread::sleep(term.deadline().remaining());
    }
    assert!(term.ending().is_cancelled());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_term_that_has_told_nobody_outlasts_an_outage() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let term = session.election("office").campaign("").await?;
    etcd.freeze();
    until_renewals_fail(&session).await?;
    etcd.resume();
    until_safe(&session).await?;

    let ending = term.ending();
    term.ending().cancel();
    sleep(3 * TTL).await;
    assert!(term.is_valid() && !ending.is_cancelled());
    Ok(term.resign().await?)
}

#[tokio::test(start_paused = true)]
async fn a_first_token_during_an_outage_fires_and_the_leader_can_still_resign() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let term = session.election("office").campaign("").await?;
    etcd.freeze();
    until_renewals_fail(&session).await?;
    timeout(Duration::from_millis(1), term.ending().cancelled()).await?;
    etcd.resume();
    until_safe(&session).await?;

    let lost = term.lost();
    term.resign().await?;
    sleep(TTL).await;
    assert_eq!(lost.await, Loss::Released);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_work_of_a_run_keeps_its_grace_period_if_etcd_comes_back() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let shutdown = CancellationToken::new();
    let running = session.election("office").grace(3 * TTL).run("", shutdown.clone(), async |term| {
        etcd.freeze();
        term.ending().cancelled().await;
        etcd.resume();
        sleep(2 * TTL).await;
        shutdown.cancel();
    });
    Ok(timeout(4 * TTL, running).await??)
}
