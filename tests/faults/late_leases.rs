//! A lease has one life, also before the session uses it.
//!
//! etcd revokes expired leases by id, from lists that it never checks again. Only a slow disk makes a list last, so
//! these tests send the late revocation themselves. The simulation has the lists.

use std::time::Duration;

use tenure::testing::FakeEtcd;
use tenure::{Health, Loss, Session};
use tokio::time::{Instant, sleep};

use crate::common::log::Log;
use crate::common::mesh::{ENVOY, Fate, Mesh};
use crate::common::{IfFree as _, TestResult, World, opened, secured, soon, until};

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);

async fn until_lost(session: &Session) -> TestResult {
    soon("the lease is lost", session.health().wait_for(|health| matches!(health, Health::Lost(_)))).await?;
    Ok(())
}

async fn leases(etcd: &FakeEtcd) -> TestResult<Vec<i64>> {
    Ok(etcd.client().await?.leases().await?.leases().iter().map(|lease| lease.id()).collect())
}

/// The reply to a grant is lost, and the lease expires. etcd would grant the same id again, although a second list may
/// still have it.
#[tokio::test]
async fn a_second_revocation_of_an_expired_lease_frees_no_lock() -> TestResult {
    let world = World::start().await?;
    let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let session = opened(|| secured::builder(&mesh.endpoint).ttl(5 * SECOND)).await?;
    until("failed tries to open have left no lease", async || world.leases().await.len() == 1).await;
    let mut first = Some(Fate::Passed);
    mesh.follow(move |path| path.ends_with("/LeaseGrant").then(|| (ENVOY, first.take().unwrap_or(Fate::Dropped))));
    world.client().lease_revoke(session.lease_id()).await?;
    let mut expired = None;
    until("etcd has granted the next lease", async || {
        expired = world.leases().await.pop();
        expired.is_some()
    })
    .await;
    until("that lease has expired", async || world.leases().await.is_empty()).await;

    mesh.follow(|_| None);
    let guard = soon("it holds", session.mutex("name").lock()).await?;
    let revoked = world.client().lease_revoke(expired.unwrap()).await;
    assert!(revoked.is_err(), "the id was granted again");
    let rival = world.session().await?.mutex("name").try_lock().await.if_free()?;
    assert!(rival.is_none() || !guard.is_valid());
    Ok(())
}

/// The fake would renew the lease, as a new leader of etcd does while the former one has it on a list.
#[tokio::test(start_paused = true)]
async fn a_grant_that_is_answered_after_its_deadline_is_not_used() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    etcd.latency(100 * MILLI);
    etcd.expire(session.lease_id());
    until_lost(&session).await?;
    // The grant has arrived, and the session key has not.
    sleep(150 * MILLI).await;
    etcd.disconnect(&session);
    etcd.latency(MILLI);
    let [late] = leases(&etcd).await?[..] else { panic!("one lease is granted") };
    let mut client = etcd.client().await?;
    for _ in 0..3 {
        sleep(TTL / 3).await;
        client.lease_keep_alive(late).await?;
    }

    etcd.reconnect(&session);
    let back = Instant::now();
    assert_ne!(session.mutex("name").lock().await?.lease(), late);
    assert!(back.elapsed() < SECOND, "{:?}", back.elapsed());
    Ok(())
}

/// The grant and the first renewal take 6 s together.
#[tokio::test(start_paused = true)]
async fn a_try_after_an_outage_has_the_time_of_a_new_id() -> TestResult {
    for outage in (1..=12).map(|seconds| seconds * SECOND) {
        let etcd = FakeEtcd::new();
        let session = etcd.session(TTL).await?;
        etcd.kill();
        until_lost(&session).await?;
        sleep(outage).await;
        etcd.latency(SECOND);
        etcd.restart();
        let back = Instant::now();
        session.health().wait_for(Health::is_safe).await?;
        assert!(back.elapsed() <= 8 * SECOND, "{:?} after {outage:?}", back.elapsed());
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn leases_that_come_too_late_cause_one_warning_and_leave_nothing() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let etcd = FakeEtcd::new();
    let session = etcd.session(3 * SECOND).await?;
    let first = session.lease_id();
    etcd.latency(2 * SECOND);
    sleep(6 * TTL).await;
    assert_eq!(session.lease_id(), first);
    assert_eq!(log.written().matches("no new lease yet").count(), 1, "{}", log.written());

    etcd.latency(MILLI);
    sleep(TTL).await;
    assert_eq!(leases(&etcd).await?, [session.lease_id()]);
    Ok(())
}

/// The session key shows the rewind, while the lease waits for its first renewal.
#[tokio::test(start_paused = true)]
async fn a_rewind_ends_a_lease_that_is_not_used_yet() -> TestResult {
    for silence in (0..=8).map(|seconds| seconds * SECOND) {
        let etcd = FakeEtcd::new();
        etcd.latency(MILLI);
        let snapshot = etcd.revision();
        let session = etcd.session(5 * SECOND).await?;
        for _ in 0..3 {
            session.mutex("name").with(async |_| ()).await?;
        }
        etcd.kill();
        until_lost(&session).await?;
        etcd.rewind(snapshot);
        etcd.freeze();
        sleep(silence).await;
        etcd.resume();

        let back = Instant::now();
        drop(session.mutex("name").lock().await?);
        assert!(back.elapsed() < 3 * SECOND, "{:?} after {silence:?}", back.elapsed());
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn each_later_lease_ends_at_its_deadline() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    for _ in 0..3 {
        let guard = session.mutex("name").lock().await?;
        etcd.disconnect(&session);
        // Not `sleep`: a watchdog that spins at the deadline would stop the paused clock.
        tokio::time::advance(TTL).await;
        assert!(!guard.is_valid());
        assert_eq!(guard.lost().await, Loss::Expired);
        etcd.reconnect(&session);
    }
    Ok(())
}
