//! The observers of a session or a viewer share a few streams, and one of them costs another nothing.

use std::future::pending;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tenure::etcd_client::Client;
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Observation, Observations, Role, Session, SessionBuilder, Viewer};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tracing::{Level, subscriber::DefaultGuard};
use tracing_subscriber::{filter::Targets, layer::SubscriberExt as _};

use crate::common::grpc_proxy::GrpcProxy;
use crate::common::log::Log;
use crate::common::rewind::{Cluster, Snapshot};
use crate::common::{LONG, TestResult, World, enable_auth, equals, on, on_etcd, secured, skips_secured, soon, until};

/// The session's own, and those of its observers.
const MOST_WATCH_STREAMS: f64 = 5.0;

/// Plays the leader of `name`. Its key has no lease, so only a restore takes it away.
async fn proclaim(client: &Client, name: &str, value: usize) -> TestResult<i64> {
    let written = client.clone().put(format!("{name}/leader"), value.to_string(), None).await?;
    Ok(written.header().unwrap().revision())
}

async fn next_value(observer: &mut Observations) -> TestResult<Option<usize>> {
    Ok(match soon("an observation", observer.next()).await.ok_or("the observer has ended")?? {
        Observation::Leader(leader) => Some(str::from_utf8(leader.value())?.parse()?),
        Observation::Vacant => None,
    })
}

/// Returns an observer that has seen that nobody leads.
async fn started(observing: impl Future<Output = tenure::Result<Observations>>) -> TestResult<Observations> {
    let mut observer = observing.await?;
    assert_eq!(next_value(&mut observer).await?, None);
    Ok(observer)
}

/// Proclaims all `values`, and then checks that the observer has reported each.
async fn sees_all(
    client: &Client,
    name: &str,
    observer: &mut Observations,
    values: std::ops::Range<usize>,
) -> TestResult {
    for value in values.clone() {
        proclaim(client, name, value).await?;
    }
    for value in values {
        assert_eq!(next_value(observer).await?, Some(value));
    }
    Ok(())
}

async fn started_streams(world: &World) -> f64 {
    world.metric("grpc_server_started_total", "Watch").await
}

async fn open_streams(world: &World) -> f64 {
    started_streams(world).await - world.metric("grpc_server_handled_total", "Watch").await
}

fn debug_log() -> (Log, DefaultGuard) {
    let log = Log::default();
    let lines = tracing_subscriber::fmt::layer().with_writer(log.clone()).with_ansi(false);
    let subscriber =
        tracing_subscriber::registry().with(lines).with(Targets::new().with_target("tenure", Level::DEBUG));
    (log, tracing::subscriber::set_default(subscriber))
}

async fn user_session(world: &World, ttl: Duration) -> TestResult<Session> {
    let options = secured::options().with_user("user", "user");
    Ok(SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(ttl).patience(LONG).open().await?)
}

/// Switches authentication on, and returns a client that may do everything.
async fn root(world: &World) -> TestResult<Client> {
    enable_auth(world).await?;
    let options = || Ok(secured::options().with_user("root", "root"));
    Ok(tenure::connect_client(world.etcd.endpoints(), options).await?)
}

#[tokio::test]
async fn hundreds_of_elections_lead_over_sixteen_streams() -> TestResult {
    on(Etcd::start_with(&["--max-concurrent-streams", "16"]), async |world: &World| {
        let session = world.builder().ttl(LONG).open().await?;
        let mut roles = Vec::new();
        for shard in 0..200 {
            let election = session.election(format!("shards/{shard}"));
            roles.push(election.role());
            tokio::spawn(election.run("", CancellationToken::new(), |_| pending()));
        }
        for role in &mut roles {
            soon("it leads", role.wait_for(|role| matches!(role, Role::Leading(_)))).await?;
        }
        soon("a free lock", session.mutex("free").with(async |_| ())).await?;
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test]
async fn a_thousand_observers_of_a_viewer_need_few_streams() -> TestResult {
    on(Etcd::start_with(&["--max-concurrent-streams", "16"]), async |world: &World| {
        let viewer = Viewer::new(world.etcd.client().await?);
        let _observers = try_join_all((0..1_000).map(|n| started(viewer.observe(format!("{n}"))))).await?;
        equals("watches", 1_000.0, async || world.watches().await).await;
        assert!(open_streams(world).await < MOST_WATCH_STREAMS);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_forbidden_role_that_keeps_trying_costs_the_others_nothing() -> TestResult {
    let world = World::start().await?;
    let root = root(&world).await?;
    let session = user_session(&world, LONG).await?;
    let mut allowed = started(session.election("ours/e").observe()).await?;
    let (log, _listening) = debug_log();
    let role = session.election("theirs/e").role();
    let mut value = 0;
    let begun = Instant::now();
    while started_streams(&world).await < 8.0 {
        assert!(begun.elapsed() < crate::common::LIMIT, "the role does not try again");
        sees_all(&root, "ours/e", &mut allowed, value..value + 3).await?;
        value += 3;
    }
    assert_eq!(role.get(), Role::Unknown);
    let denial = soon("a denial", session.election("theirs/e").observe().await?.next()).await.unwrap().unwrap_err();
    assert!(denial.to_string().contains("permission denied"), "{denial}");
    let breaks = |name: &str| log.written().contains(&format!("watch broke name=\"{name}\""));
    assert!(breaks("theirs/e") && !breaks("ours/e"), "{}", log.written());
    Ok(())
}

/// Each observer finds the token of the newest stream expired. Old streams are closed, after etcd has compacted the
/// last revision that their observers have seen.
#[tokio::test]
async fn observers_miss_nothing_while_one_token_after_the_other_expires() -> TestResult {
    const NAMES: usize = 8;
    let world = World::on(Etcd::start_with(&["--bcrypt-cost", "4"]).await?).await?;
    let mut root = root(&world).await?;
    let session = user_session(&world, LONG).await?;
    let mut observers = Vec::new();
    for round in 0..NAMES {
        root.user_change_password("user", "user").await?;
        proclaim(&root, "elsewhere", round).await?;
        let revision = proclaim(&root, "elsewhere", round).await?;
        root.compact(revision, None).await?;
        let name = format!("ours/{round}");
        let values = 3 * round..3 * round + 3;
        let others = observers
            .iter_mut()
            .enumerate()
            .map(async |(n, observer)| sees_all(&root, &format!("ours/{n}"), observer, values.clone()).await);
        let election = session.election(name);
        let (newest, _) = tokio::try_join!(started(election.observe()), try_join_all(others))?;
        observers.push(newest);
    }
    for (n, observer) in observers.iter_mut().enumerate() {
        sees_all(&root, &format!("ours/{n}"), observer, 100..103).await?;
    }
    until("few streams", async || open_streams(&world).await <= MOST_WATCH_STREAMS).await;
    equals("watches", NAMES as f64 + 1.0, async || world.watches().await).await;
    Ok(())
}

/// One is never read, and others are dropped at any step of their start.
async fn beside_careless_observers(world: &World, session: &Session) -> TestResult {
    let client = world.client();
    let mut careful = started(session.election("e").observe()).await?;
    let watches = world.watches().await;
    let unread = session.election("e").observe().await?;
    for hundred in 0..12 {
        for steps in 0..10 {
            let dropped = session.election(format!("dropped/{steps}")).observe().await?;
            for _ in 0..steps * hundred {
                tokio::task::yield_now().await;
            }
            drop(dropped);
        }
        sees_all(&client, "e", &mut careful, 100 * hundred..100 * hundred + 100).await?;
    }
    drop(unread);
    until("no watch is left behind", async || world.watches().await <= watches.max(2.0)).await;
    client.clone().delete("e/leader", None).await?;
    assert_eq!(next_value(&mut careful).await?, None);
    Ok(())
}

#[tokio::test]
async fn observers_that_are_unread_or_dropped_cost_the_others_nothing() -> TestResult {
    on_etcd(async |world: &World| beside_careless_observers(world, &world.session().await?).await).await
}

#[tokio::test]
async fn the_same_holds_behind_grpc_proxy() -> TestResult {
    if skips_secured(crate::common::grpc_proxy::NO_PASSWORDS) {
        return Ok(());
    }
    let world = World::start().await?;
    let proxy = GrpcProxy::start(&world.etcd.endpoints(), world.etcd.dir()).await?;
    let session = SessionBuilder::connect(proxy.endpoint.as_str()).ttl(LONG).patience(LONG).open().await?;
    beside_careless_observers(&world, &session).await?;

    // The proxy gives the watches other ids.
    let elections: Vec<_> = (0..50).map(|n| session.election(format!("many/{n}"))).collect();
    let mut observers = try_join_all(elections.iter().map(|election| started(election.observe()))).await?;
    for (n, observer) in observers.iter_mut().enumerate() {
        sees_all(&world.client(), &format!("many/{n}"), observer, n..n + 2).await?;
    }
    Ok(())
}

/// One observer has seen nothing since the compaction, and the other one resumes after it.
#[tokio::test]
async fn a_compacted_observer_costs_another_nothing_in_a_restart() -> TestResult {
    let world = World::start().await?;
    let mut client = world.client();
    let session = world.builder().ttl(LONG).open().await?;
    let mut idle = started(session.election("idle").observe()).await?;
    let mut busy = started(session.election("busy").observe()).await?;
    sees_all(&client, "busy", &mut busy, 0..5).await?;
    client.compact(world.revision().await, None).await?;

    world.etcd.kill(0)?;
    world.etcd.restart(0).await?;
    until("etcd answers", async || client.get("key", None).await.is_ok()).await;
    sees_all(&client, "busy", &mut busy, 5..50).await?;
    sees_all(&client, "idle", &mut idle, 0..1).await?;
    equals("watches", 3.0, async || world.watches().await).await;
    Ok(())
}

#[tokio::test]
async fn all_observers_follow_a_restore() -> TestResult {
    let world = World::start().await?;
    let mut client = world.client();
    let viewer = Viewer::new(world.etcd.client().await?);
    let snapshot = Snapshot::save(&world.etcd).await?;
    let mut observers = try_join_all((0..20).map(|n| started(viewer.observe(format!("{n}"))))).await?;
    for (n, observer) in observers.iter_mut().enumerate() {
        sees_all(&client, &format!("{n}"), observer, 0..3).await?;
    }

    snapshot.restore(&world.etcd, Cluster::Same).await?;
    until("etcd answers", async || client.get("key", None).await.is_ok()).await;
    for observer in &mut observers {
        assert_eq!(next_value(observer).await?, None);
    }
    for (n, observer) in observers.iter_mut().enumerate() {
        sees_all(&client, &format!("{n}"), observer, 3..6).await?;
    }
    equals("watches", 20.0, async || world.watches().await).await;
    Ok(())
}

#[tokio::test]
async fn an_observer_outlives_the_runtime_of_another() -> TestResult {
    on_etcd(async |world: &World| {
        let mut client = world.client();
        let viewer = Viewer::new(world.etcd.client().await?);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let there = viewer.clone();
        let first = runtime.spawn(async move { there.observe("first").await }).await?;
        let _first = started(async { first }).await?;
        let mut second = started(viewer.observe("second")).await?;

        proclaim(&client, "first", 0).await?;
        client.delete("first/leader", None).await?;
        client.compact(world.revision().await, None).await?;
        runtime.shutdown_background();
        sees_all(&client, "second", &mut second, 0..20).await?;
        equals("watches", 1.0, async || world.watches().await).await;
        client.delete("second/leader", None).await?;
        Ok(())
    })
    .await
}

/// Each runtime stands still while the other one runs, with observers that are dropped, kept or still starting. An
/// observer that waits for the other runtime gets on only when its watch has timed out.
#[tokio::test]
async fn runtimes_that_take_turns_with_a_viewer_do_not_wait_for_each_other() -> TestResult {
    let world = World::start().await?;
    let built_in = tenure::connect_client(world.etcd.endpoints(), || Ok(secured::options())).await?;
    for (name, client) in [("built-in", built_in), ("plain", world.etcd.client().await?)] {
        let turns = move || -> TestResult<String> {
            let (log, _listening) = debug_log();
            let viewer = Viewer::new(client.clone());
            let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtimes = [runtime()?, runtime()?];
            for runtime in &runtimes {
                drop(runtime.block_on(started(viewer.observe(name)))?);
            }
            let mut kept = Vec::new();
            for (turn, runtime) in runtimes.iter().enumerate() {
                let name = format!("{name}/{turn}");
                let mut observers = runtime.block_on(try_join_all((0..20).map(|_| viewer.observe(&name))))?;
                assert_eq!(runtime.block_on(next_value(&mut observers[0]))?, None);
                kept.push((runtime, name, observers));
            }
            for (runtime, name, observers) in &mut kept {
                runtime.block_on(sees_all(&client, name, &mut observers[0], 0..3))?;
            }
            Ok(log.written())
        };
        let log = tokio::task::spawn_blocking(move || turns().unwrap()).await?;
        assert!(!log.contains("watch broke"), "{log}");
    }
    Ok(())
}

/// etcd has compacted the last revision that the observer has seen, but none of the changes.
#[tokio::test(start_paused = true)]
async fn an_observer_of_a_quiet_election_skips_no_leader_after_a_compaction() -> TestResult {
    let etcd = FakeEtcd::new();
    let (leading, observing) = (etcd.session(LONG).await?, etcd.session(Duration::from_secs(10)).await?);
    let mut observer = started(observing.election("e").observe()).await?;
    proclaim(&leading.client(), "elsewhere", 0).await?;
    etcd.compact();
    etcd.disconnect(&observing);
    etcd.kill();
    etcd.restart();
    leading.election("e").campaign("1").await?.resign().await?;
    let _term = leading.election("e").campaign("2").await?;
    etcd.reconnect(&observing);
    for expected in [Some(1), None, Some(2)] {
        assert_eq!(next_value(&mut observer).await?, expected);
    }
    Ok(())
}

/// While an observer waits for its first read, more changes arrive than its channel takes. If they were only dropped,
/// it would report a leader that is gone, until it checks its silent watch after 10 s.
#[tokio::test(start_paused = true)]
async fn an_observer_that_falls_behind_its_stream_catches_up_at_once() -> TestResult {
    const LATENCY: Duration = Duration::from_millis(100);
    const LAST: usize = 1_100;
    let (log, _listening) = debug_log();
    let etcd = FakeEtcd::new();
    let client = etcd.client().await?;
    etcd.latency(LATENCY);
    let mut observer = Viewer::new(client.clone()).observe("e").await?;
    // etcd has created the watch, and the reply to the read is on its way.
    tokio::time::sleep(LATENCY * 7 / 2).await;
    etcd.latency(Duration::ZERO);
    for value in 0..=LAST {
        proclaim(&client, "e", value).await?;
    }

    let changed = tokio::time::Instant::now();
    assert_eq!(next_value(&mut observer).await?, None);
    while next_value(&mut observer).await? != Some(LAST) {}
    assert!(changed.elapsed() < Duration::from_secs(1), "a former leader for {:?}", changed.elapsed());
    assert!(log.written().contains("it moves to another stream"), "the channel has not overflowed");
    Ok(())
}

async fn refused_logins(world: &World) -> f64 {
    let metrics = world.etcd.metrics(0).await.expect("etcd answers");
    let is_refusal = |line: &&str| line.contains("\"Authenticate\"") && line.contains("\"InvalidArgument\"");
    metrics.lines().filter(is_refusal).filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// A new password voids all JWT tokens. The watches go on, and their reads after 10 s of silence are refused. The
/// user's own client sends each login to etcd.
#[tokio::test]
async fn observers_wait_for_a_new_password_with_few_logins() -> TestResult {
    let dir = tempfile::tempdir()?;
    let key = dir.path().join("key");
    std::fs::write(&key, "secret")?;
    let tokens = format!("jwt,priv-key={},sign-method=HS256", key.display());
    let world = World::on(Etcd::start_with(&["--bcrypt-cost", "4", "--auth-token", &tokens]).await?).await?;
    let mut root = root(&world).await?;
    let mut client =
        Client::connect(world.etcd.endpoints(), Some(secured::options().with_user("user", "user"))).await?;
    let viewer = Viewer::new(client.clone());
    let mut observers = try_join_all((0..50).map(|n| started(viewer.observe(format!("ours/{n}"))))).await?;

    root.user_change_password("user", "new").await?;
    let changed = Instant::now();
    until("two refused logins", async || refused_logins(&world).await >= 2.0).await;
    client.update_user(Some(("user".to_owned(), "new".to_owned()))).await?;
    assert!(refused_logins(&world).await <= changed.elapsed().as_secs_f64(), "one a second is enough");

    root.refresh_token().await?;
    for (n, observer) in observers.iter_mut().enumerate() {
        sees_all(&root, &format!("ours/{n}"), observer, 0..2).await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_observer_ends_when_its_login_has_been_refused_for_one_ttl() -> TestResult {
    const TTL: Duration = Duration::from_secs(3);
    let world = World::on(Etcd::start_with(&["--bcrypt-cost", "4"]).await?).await?;
    let mut root = root(&world).await?;
    let session = user_session(&world, TTL).await?;
    let mut observer = started(session.election("ours/e").observe()).await?;

    let before = Instant::now();
    root.user_change_password("user", "new").await?;
    world.etcd.kill(0)?;
    world.etcd.restart(0).await?;
    let refusal = soon("it ends", observer.next()).await.unwrap().unwrap_err();
    assert!(refusal.to_string().contains("password") && before.elapsed() >= TTL, "{refusal}");
    Ok(())
}
