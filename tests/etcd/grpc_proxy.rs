//! The main ways through the crate behind etcd's own `grpc-proxy`, which gives ids to watches by itself and answers
//! renewals when it renews the lease.

use std::assert_matches;
use std::time::Duration;

use crate::common::grpc_proxy::{GrpcProxy, NO_PASSWORDS};
use crate::common::log::Log;
use crate::common::mesh::{Mesh, Requests, Sickness, Symptom};
use crate::common::{
    IfFree as _, LONG, TestResult, World, enable_auth, equals, holds, on_etcd, opened, skip, soon, until, waits,
};
use tenure::etcd_client::{Client, Permission, WatchOptions};
use tenure::testing::Etcd;
use tenure::{Loss, Observation, Session, SessionBuilder, connect_options};
use tokio_stream::StreamExt;

async fn start(world: &World) -> TestResult<GrpcProxy> {
    Ok(GrpcProxy::start(&world.etcd.endpoints(), world.etcd.dir()).await?)
}

async fn session(proxy: &GrpcProxy, ttl: Duration) -> TestResult<Session> {
    let client = Client::connect([&proxy.endpoint], Some(connect_options())).await?;
    Ok(Session::builder(client).ttl(ttl).open().await?)
}

/// Runs `test` with two sessions behind a proxy.
async fn behind_proxy(test: impl AsyncFnOnce(&World, &Session, &Session) -> TestResult) -> TestResult {
    on_etcd(async |world: &World| {
        let proxy = start(world).await?;
        let (one, other) = (session(&proxy, LONG).await?, session(&proxy, LONG).await?);
        test(world, &one, &other).await?;
        one.close().await?;
        other.close().await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn locks_are_handed_over_in_order() -> TestResult {
    behind_proxy(async |_, one, other| {
        let mut guard = one.mutex("name").lock().await?;
        for round in 0..20 {
            let (next, last) = if round % 2 == 0 { (other, one) } else { (one, other) };
            let (mut next, mut last) = (next.mutex("name").enqueue().await?, last.mutex("name").enqueue().await?);
            waits(&mut next).await;
            guard.unlock().await?;
            let second = soon("the next is told of the release", next.granted()).await?;
            waits(&mut last).await;
            second.unlock().await?;
            guard = soon("the last is told of the release", last.granted()).await?;
            guard.verify().await?;
        }
        assert!(other.mutex("name").try_lock().await.if_free()?.is_none());
        guard.unlock().await?;
        let guard = other.mutex("name").try_lock().await?;
        guard.unlock().await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn leaders_are_observed() -> TestResult {
    behind_proxy(async |_, one, other| {
        let mut seen = other.election("office").observe().await?;
        let term = one.election("office").campaign("first").await?;
        let mut candidate = other.election("office").enqueue("second").await?;
        let mut leads = async |value: &str| -> TestResult {
            loop {
                let observation = soon("an observation", seen.next()).await.ok_or("the stream ended")??;
                if matches!(&observation, Observation::Leader(leader) if leader.value() == value.as_bytes()) {
                    return Ok(());
                }
            }
        };
        leads("first").await?;
        term.proclaim("third").await?;
        leads("third").await?;
        term.resign().await?;
        let term = soon("the candidate leads", candidate.granted()).await?;
        leads("second").await?;
        term.resign().await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn holders_are_told_of_requests_and_of_losses() -> TestResult {
    behind_proxy(async |world, one, other| {
        let guard = one.mutex("asked").lock().await?;
        other.mutex("asked").request_revocation("for a test").await?;
        assert_eq!(soon("the request", guard.revocation_requested()).await.reason(), "for a test");
        guard.unlock().await?;

        let guard = one.mutex("deleted").lock().await?;
        world.client().delete(guard.key(), None).await?;
        assert_eq!(soon("the loss", guard.lost()).await, Loss::Deleted);

        let guard = one.mutex("revoked").lock().await?;
        world.client().lease_revoke(one.lease_id()).await?;
        // The proxy goes on answering renewals for a moment, so that the key alone seems to be gone.
        let loss = soon("the loss", guard.lost()).await;
        assert_matches!(loss, Loss::Revoked | Loss::Deleted);
        Ok(())
    })
    .await
}

/// The proxy answers a renewal when it renews the lease by itself: three times in a TTL.
#[tokio::test]
async fn a_hold_outlives_its_ttl() -> TestResult {
    on_etcd(async |world: &World| {
        let proxy = start(world).await?;
        let session = session(&proxy, Duration::from_secs(6)).await?;
        let guard = session.mutex("name").lock().await?;
        let (mut deadline, first) = (guard.deadline(), guard.deadline());
        while !first.has_passed() {
            until("a renewal, or the loss", async || guard.deadline() != deadline).await;
            deadline = guard.deadline();
            assert!(guard.is_valid(), "{}", guard.lost().await);
        }
        guard.unlock().await?;
        session.close().await?;
        Ok(())
    })
    .await
}

/// After a restart of etcd, the proxy resumes its watches at a compacted revision, and etcd cancels them. The proxy keeps
/// such a watch as long as one client does, and joins the session's next watch of that range to it.
#[tokio::test]
async fn waiting_goes_on_after_a_shared_watch_was_cancelled() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let proxy = start(&world).await?;
    let direct = world.builder().ttl(LONG).open().await?;
    // Without pings, for which the proxy would soon end the connection.
    let proxied = Session::builder(Client::connect([&proxy.endpoint], None).await?).ttl(LONG).open().await?;
    let guard = direct.mutex("name").lock().await?;
    let (mutex, group) = (proxied.mutex("name"), proxied.group("group"));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    let members = tokio::spawn(async move { group.wait_for(1).await });
    let mut others = Vec::new();
    for (key, options) in [(guard.key(), None), ("group/", Some(WatchOptions::new().with_prefix()))] {
        let mut watch = proxied.client().watch(key, options).await?;
        soon("it is created", watch.message()).await?;
        others.push(watch);
    }
    until("it waits", async || world.keys("name/").await.len() == 2).await;
    world.quiet_requests().await;
    for _ in 0..3 {
        world.client().put("elsewhere", "", None).await?;
    }
    world.client().compact(world.revision().await, None).await?;

    world.etcd.kill(0)?;
    world.etcd.restart(0).await?;
    for watch in &mut others {
        assert!(soon("it is cancelled", watch.message()).await?.is_some_and(|reply| reply.canceled()));
    }
    // The changes have to come after the reads that follow a break, which would show them.
    let _member = soon("etcd is back", direct.group("later").join("")).await?;
    soon("a new stream is open", proxied.group("later").wait_for(1)).await?;
    world.quiet_requests().await;

    guard.unlock().await?;
    let _member = direct.group("group").join("").await?;
    soon("it holds", waiter).await??.unlock().await?;
    assert_eq!(soon("it sees the member", members).await??.len(), 1);
    Ok(())
}

/// The newcomer has seen no cancellation. It knows the proxy by the ids of its watches.
#[tokio::test]
async fn a_newcomer_joins_no_watch_that_was_cancelled() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let proxy = start(&world).await?;
    let direct = world.builder().ttl(LONG).open().await?;
    let mut client = Client::connect([&proxy.endpoint], None).await?;
    let guard = direct.mutex("name").lock().await?;
    let mut kept = client.watch(guard.key(), None).await?;
    soon("it is created", kept.message()).await?;
    for _ in 0..3 {
        world.client().put("elsewhere", "", None).await?;
    }
    world.client().compact(world.revision().await, None).await?;
    world.etcd.kill(0)?;
    world.etcd.restart(0).await?;
    assert!(soon("it is cancelled", kept.message()).await?.is_some_and(|reply| reply.canceled()));

    let newcomer = opened(|| Session::builder(client.clone()).ttl(10 * LONG)).await?;
    let mut ticket = newcomer.mutex("name").enqueue().await?;
    // The release has to come after the reads that close the gaps of new watches, which would show it.
    let _member = soon("etcd is back", direct.group("later").join("")).await?;
    soon("its watches have begun", newcomer.group("later").wait_for(1)).await?;
    world.quiet_requests().await;
    guard.unlock().await?;
    Ok(holds(&mut ticket).await?.unlock().await?)
}

/// An unshared range would need more than the permission for that key.
#[tokio::test]
async fn without_the_proxy_a_role_for_one_key_can_watch_it() -> TestResult {
    let world = World::start().await?;
    enable_auth(&world).await?;
    let endpoints = world.etcd.endpoints();
    let mut root = Client::connect(&endpoints, Some(connect_options().with_user("root", "root"))).await?;
    root.role_grant_permission("role", Permission::read_write("single")).await?;
    let builder = || SessionBuilder::connect_with(&endpoints, connect_options().with_user("user", "user")).ttl(LONG);
    let _registration = opened(builder).await?.register("single", "").await?;
    equals("watches", 2.0, async || world.watches().await).await;
    Ok(())
}

/// If the proxy gets no answer to its own renewal for 6 s, it answers with the seconds that remain. After a restart of
/// the proxy, that is the first reply of a stream.
#[tokio::test]
#[ignore = "long"]
async fn a_renewal_that_the_proxy_could_not_make_extends_no_hold() -> TestResult {
    const TTL: Duration = Duration::from_secs(20);
    let log = Log::default();
    let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.clone()).finish());
    let world = World::on(Etcd::start().await?).await?;
    let member = Mesh::start(&world.etcd.endpoints()[0]).await?;
    member.suffer(Sickness { kinds: vec![Requests::Renewals], symptom: Symptom::Silence });
    let members = [member.endpoint.clone()];
    let lasting = GrpcProxy::start(&members, world.etcd.dir()).await?;
    let mut restarted = GrpcProxy::start(&members, world.etcd.dir()).await?;
    let connected = SessionBuilder::connect(&restarted.endpoint).ttl(TTL).open().await?;
    let sessions = [session(&lasting, TTL).await?, session(&restarted, TTL).await?, connected];
    restarted.restart(&members, world.etcd.dir(), Duration::from_secs(2)).await?;

    let are_in_jeopardy = async || {
        for session in &sessions {
            let lives = world.client().lease_time_to_live(session.lease_id(), None).await.expect("etcd answers").ttl();
            let believed = session.deadline().remaining();
            assert!(believed.as_secs().cast_signed() <= lives.max(0), "{believed:?} instead of {lives} s");
        }
        sessions.iter().all(|session| !session.health().get().is_safe())
    };
    until("all sessions know", are_in_jeopardy).await;
    let log = String::from_utf8(log.0.lock().unwrap().clone())?;
    assert_eq!(log.matches("does not renew the lease (etcd's grpc-proxy").count(), sessions.len(), "{log}");
    Ok(())
}

/// The proxy of etcd 3.4.23 renews leases with a password. After a restart of etcd, it opens no watch.
#[tokio::test]
#[ignore = "long"]
async fn a_waiter_with_a_password_gets_its_turn_after_a_restart() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    if world.client().status().await?.version() != "3.4.23" {
        skip(NO_PASSWORDS);
        return Ok(());
    }
    enable_auth(&world).await?;
    let proxy = start(&world).await?;
    let open = async |endpoint: &str, ttl| {
        opened(|| SessionBuilder::connect_with(endpoint, connect_options().with_user("user", "user")).ttl(ttl)).await
    };
    let direct = open(&world.etcd.endpoints()[0], LONG).await?;
    let proxied = open(&proxy.endpoint, Duration::from_secs(10)).await?;
    let guard = direct.mutex("ours/name").lock().await?;
    let mut ticket = proxied.mutex("ours/name").enqueue().await?;
    world.quiet_requests().await;
    world.etcd.kill(0)?;
    world.etcd.restart(0).await?;
    let deadline = proxied.deadline();
    until("a lease outlives the restart", async || deadline.has_passed()).await;
    guard.unlock().await?;
    Ok(holds(&mut ticket).await?.unlock().await?)
}
