//! A session that has lost its lease waits for slow answers. Its callers keep their limits.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use tenure::etcd_client::{Client, ConnectOptions};
use tenure::testing::FakeEtcd;
use tenure::{Health, Role, Session};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::common::{IfFree as _, TestResult, World, opened, secured, soon};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);

async fn until_lost(session: &Session) -> TestResult {
    soon("the lease is lost", session.health().wait_for(|health| matches!(health, Health::Lost(_)))).await?;
    Ok(())
}

/// A grant and the write of the session key take longer together than a call may.
#[tokio::test(start_paused = true)]
async fn a_late_lease_is_renewed_and_used() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    etcd.latency(SECOND * 3 / 2);
    etcd.expire(session.lease_id());
    until_lost(&session).await?;

    let lost = Instant::now();
    soon("a new lease", session.health().wait_for(Health::is_safe)).await?;
    assert!(lost.elapsed() <= TTL, "it has taken {:?}", lost.elapsed());
    let left = session.deadline().remaining();
    assert!(left >= TTL / 2 - TTL / 50 && left <= TTL - 3 * SECOND, "{left:?} are left");
    let lease = session.lease_id();
    sleep(6 * TTL).await;
    assert!(session.lease_id() == lease && session.health().get().is_safe());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn calls_and_close_do_not_wait_for_a_recovery() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    etcd.freeze();
    until_lost(&session).await?;

    let begun = Instant::now();
    assert!(session.election("name").leader().await.is_err());
    assert!(begun.elapsed() < 6 * SECOND, "{:?}", begun.elapsed());
    let begun = Instant::now();
    assert!(session.mutex("name").try_lock_for(3 * SECOND).await.if_free().is_err());
    session.close().await?;
    assert!(begun.elapsed() < 4 * SECOND, "{:?}", begun.elapsed());

    etcd.resume();
    sleep(SECOND).await;
    assert!(etcd.client().await?.leases().await?.leases().is_empty(), "the late grant is revoked");
    Ok(())
}

/// The search for a member goes on for 30 s meanwhile.
#[tokio::test]
async fn the_users_own_requests_keep_their_limit() -> TestResult {
    let world = World::start().await?;
    let session = opened(|| world.builder().ttl(2 * SECOND)).await?;
    world.etcd.pause(0)?;
    until_lost(&session).await?;

    let begun = Instant::now();
    assert!(soon("it fails", session.client().get("key", None)).await.is_err());
    assert!(begun.elapsed() < 6 * SECOND, "{:?} with a limit of 5 s", begun.elapsed());
    world.etcd.resume(0)?;
    soon("a lock", session.mutex("name").with(async |_| ())).await?;
    Ok(())
}

/// This client has no time limit. The limit of the fake's client would hide that the session has none.
#[tokio::test]
async fn a_read_keeps_its_limit_on_a_client_that_has_none() -> TestResult {
    let world = World::start().await?;
    let client = Client::connect(world.etcd.endpoints(), Some(secured::secure(ConnectOptions::new()))).await?;
    let session = opened(|| Session::builder(client.clone()).ttl(2 * SECOND)).await?;
    world.etcd.pause(0)?;
    until_lost(&session).await?;

    let begun = Instant::now();
    assert!(soon("it fails", session.election("name").leader()).await.is_err());
    assert!(begun.elapsed() < 4 * SECOND, "{:?} with a limit of 1 s", begun.elapsed());
    Ok(())
}

/// A restart of etcd extends the lost lease, so its key still leads. The replica would forward requests to itself.
#[tokio::test(start_paused = true)]
async fn a_replica_does_not_follow_its_own_key_of_a_lost_lease() -> TestResult {
    for outage in (0..10).map(|seconds| seconds * SECOND) {
        let etcd = FakeEtcd::new();
        etcd.latency(Duration::from_millis(5));
        let session = etcd.session(TTL).await?;
        let election = session.election("name");
        let role = election.role();
        tokio::spawn(election.run("own address", CancellationToken::new(), |_| pending()));
        soon("it leads", role.wait_for(|role| matches!(role, Role::Leading(_)))).await?;
        // The role's observer sees the key meanwhile.
        sleep(SECOND).await;
        etcd.kill();
        until_lost(&session).await?;
        soon("the term ends", role.wait_for(|role| *role == Role::Unknown)).await?;
        sleep(outage).await;

        etcd.restart();
        let knows_a_leader = |role: &Role| matches!(role, Role::Leading(_) | Role::Following(Some(_)));
        let next = soon("a leader", role.wait_for(knows_a_leader)).await?;
        assert_matches!(next, Role::Leading(_), "after {outage:?}");
        session.close().await?;
    }
    Ok(())
}
