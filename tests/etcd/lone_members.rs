//! Etcds that never formed a cluster each grant the same lock. Opening fails with proof, and warns without.

use std::slice;

use futures_util::future::join_all;
use tenure::testing::{Etcd, Port};
use tenure::{Error, Session, SessionBuilder, connect_client, connect_options};

use super::settings::tenure;
use crate::common::grpc_proxy::GrpcProxy;
use crate::common::log::Log;
use crate::common::member::lists_told;
use crate::common::mesh::{ENVOY, Fate, LeaseTime, Mesh, TIME_TO_LIVE};
use crate::common::proxy::Mode;
use crate::common::{LIMIT, LONG, TestResult, World, enable_auth, on, on_etcd, opened, soon, today, until};

pub(super) const WARNING: &str = "etcd has only one member, but there are several endpoints or addresses. If they \
                                  lead to separate clusters, a lock can have a holder in each";

/// Runs `connect`, and returns its session when that has read the list of members from one of the `servers`.
async fn after_list(servers: &[String], connect: impl Future<Output = TestResult<Session>>) -> TestResult<Session> {
    let told =
        async || join_all(servers.iter().map(|server| lists_told(server))).await.into_iter().flatten().sum::<u32>();
    let before = told().await;
    let session = connect.await?;
    until("the session asks for the members", async || told().await > before).await;
    // This reply arrives after the list.
    session.client().get("key", None).await?;
    Ok(session)
}

async fn connect(endpoints: &[String]) -> TestResult<Session> {
    Ok(opened(|| SessionBuilder::connect(endpoints).ttl(LONG)).await?)
}

fn warnings(log: &Log) -> Vec<String> {
    log.written().lines().filter(|line| line.contains(WARNING)).map(str::to_owned).collect()
}

async fn is_refused(opening: impl Future<Output = tenure::Result<Session>>, worlds: [&World; 2], named: &[String]) {
    let error = opening.await.expect_err("they are separate");
    let said = error.to_string();
    assert!(!error.is_transient() && named.iter().all(|endpoint| said.contains(endpoint)), "{said}");
    assert!(!said.contains("s3cret"), "{said}");
    for world in worlds {
        assert_eq!((world.leases().await, world.keys("").await), (Vec::new(), Vec::new()));
    }
}

#[tokio::test]
async fn each_form_of_the_built_in_connection_refuses_separate_etcds() -> TestResult {
    let (one, other) = tokio::try_join!(World::start(), World::start())?;
    let servers = [one.etcd.endpoints(), other.etcd.endpoints()].concat();
    let typed: Vec<_> = servers.iter().map(|server| format!("http://name:s3cret@{server}")).collect();
    let (worlds, dir) = ([&one, &other], tempfile::tempdir()?);
    let builder = || SessionBuilder::connect(&typed).ttl(LONG).patience(LIMIT);
    is_refused(builder().lease_dir(dir.path()).open(), worlds, &servers).await;
    assert_eq!(std::fs::read_dir(&dir)?.count(), 0);
    is_refused(builder().isolated_thread().open(), worlds, &servers).await;
    let client = connect_client(&servers, || Ok(connect_options())).await?;
    is_refused(Session::open(client), worlds, &servers).await;

    let relays = [one.detour()?, other.detour()?];
    let endpoints = relays.each_ref().map(|relay| relay.endpoint.clone());
    is_refused(Session::connect(&endpoints), worlds, &endpoints).await;
    Ok(())
}

/// The endpoint that is silent does not delay the proof.
#[tokio::test]
async fn the_command_runs_no_slot_on_separate_etcds() -> TestResult {
    let (one, other) = tokio::try_join!(World::start(), World::start())?;
    let silent = one.detour()?;
    silent.link.set(Mode::Freeze);
    let endpoints = [one.etcd.endpoints(), other.etcd.endpoints(), vec![silent.endpoint.clone()]].concat().join(",");
    let mut once = tenure(&endpoints, &["once", "--quiet", "--dial-timeout=60s", "job", today(), "--", "echo"]);
    let ended = soon("it ends", once.output()).await?;
    assert_eq!((ended.status.code(), &*ended.stdout), (Some(2), &b""[..]), "{ended:?}");
    assert!(String::from_utf8(ended.stderr)?.contains("separate etcds"));
    assert_eq!([one.leases().await, other.leases().await].concat(), [0; 0]);
    Ok(())
}

/// Newer versions of etcd tell the time of a lease only to a user.
#[tokio::test]
async fn separate_etcds_with_a_password_are_refused() -> TestResult {
    let (one, other) = tokio::try_join!(World::start(), World::start())?;
    tokio::try_join!(enable_auth(&one), enable_auth(&other))?;
    let servers = [one.etcd.endpoints(), other.etcd.endpoints()].concat();
    let builder = || SessionBuilder::connect_with(&servers, connect_options().with_user("user", "user")).ttl(LONG);
    // On a busy machine, the login can take longer than the check.
    until("it is refused", async || matches!(builder().open().await, Err(Error::InvalidOption { .. }))).await;
    Ok(())
}

#[tokio::test]
async fn one_etcd_under_two_names_is_not_refused() -> TestResult {
    on_etcd(async |world: &World| {
        let relay = world.detour()?;
        let server = world.etcd.endpoints().remove(0);
        for second in [relay.endpoint.clone(), server.replace("127.0.0.1", "localhost")] {
            let session = connect(&[server.clone(), second]).await?;
            session.mutex("name").lock().await?.unlock().await?;
            session.close().await?;
        }
        Ok(())
    })
    .await
}

/// The lease ends while the other endpoint is asked, so that one does not know it.
#[tokio::test]
async fn a_lease_that_has_ended_proves_nothing() -> TestResult {
    let world = World::start().await?;
    let relay = world.detour()?;
    relay.link.set(Mode::Freeze);
    let endpoints = [world.etcd.endpoints().remove(0), relay.endpoint.clone()];
    let revoke = async {
        until("the lease has its key", async || !world.keys("~session/").await.is_empty()).await;
        world.client().lease_revoke(world.leases().await[0]).await?;
        relay.link.set(Mode::Pass);
        TestResult::Ok(())
    };
    let (session, ()) = tokio::try_join!(connect(&endpoints), revoke)?;
    Ok(session.close().await?)
}

/// For a second, a lease that etcd fails to revoke has the remaining time of one that is gone.
#[tokio::test]
async fn an_endpoint_knows_a_lease_that_is_overdue() -> TestResult {
    let world = World::start().await?;
    let server = world.etcd.endpoints().remove(0);
    let mesh = Mesh::start(&server).await?;
    mesh.tell_of_leases(LeaseTime { granted: 10, remaining: -1 });
    // So the session uses the other endpoint, and asks this one.
    mesh.follow(|path| (path != TIME_TO_LIVE).then_some((ENVOY, Fate::Dropped)));
    Ok(connect(&[server, mesh.endpoint.clone()]).await?.close().await?)
}

#[tokio::test]
async fn an_endpoint_without_an_answer_gets_one_warning_that_names_the_member() -> TestResult {
    let world = World::start().await?;
    let (silent, nobody) = (world.detour()?, Port::reserve()?);
    silent.link.set(Mode::Freeze);
    let server = world.etcd.endpoints().remove(0);
    for second in [silent.endpoint.clone(), nobody.address.to_string()] {
        let (log, _listening) = Log::of_thread();
        let session = connect(&[format!("http://name:s3cret@{server}"), second]).await?;
        let [warning] = &warnings(&log)[..] else { panic!("{}", log.written()) };
        assert!(warning.contains(&server) && !warning.contains("s3cret"), "{warning}");

        // The list of members is read again in the background.
        let session = after_list(slice::from_ref(&server), async { Ok(session) }).await?;
        assert_eq!(warnings(&log).len(), 1);
        session.close().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_short_command_warns_of_such_an_endpoint_also_if_it_is_quiet() -> TestResult {
    let (etcd, nobody) = (Etcd::start().await?, Port::reserve()?);
    let endpoints = format!("{},{}", etcd.endpoints()[0], nobody.address);
    let mut lock = tenure(&endpoints, &["lock", "--quiet", "--dial-timeout=60s", "name", "--", "true"]);
    let ended = soon("it ends", lock.output()).await?;
    assert!(ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains(WARNING), "{ended:?}");
    Ok(())
}

/// The header of a reply shows that several members have founded it.
#[tokio::test]
async fn a_cluster_is_asked_nothing() -> TestResult {
    on(Etcd::cluster(3), async |world: &World| {
        let session = connect(&world.etcd.endpoints()).await?;
        assert_eq!(world.metric("grpc_server_started_total", "LeaseTimeToLive").await, 0.0);
        Ok(session.close().await?)
    })
    .await
}

async fn is_silent(world: &World) -> TestResult {
    let (log, _listening) = Log::of_thread();
    let members = world.etcd.endpoints();
    let session = after_list(&members, connect(&members)).await?;
    assert_eq!(warnings(&log), [""; 0]);
    Ok(session.close().await?)
}

#[tokio::test]
async fn one_endpoint_gets_no_warning() -> TestResult {
    on_etcd(is_silent).await
}

#[tokio::test]
async fn a_cluster_gets_no_warning() -> TestResult {
    on(Etcd::cluster(3), is_silent).await
}

/// With `--advertise-client-url`, each lists itself as the only member, but without a cluster id.
#[tokio::test]
async fn two_grpc_proxies_get_no_warning() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let etcd = Etcd::start().await?;
    let members = etcd.endpoints();
    let proxies = [GrpcProxy::start(&members, etcd.dir()).await?, GrpcProxy::start(&members, etcd.dir()).await?];
    // These show when the list has passed. The proxy of etcd 3.4 has no metrics of its own.
    let fronts = [Mesh::start(&proxies[0].endpoint).await?, Mesh::start(&proxies[1].endpoint).await?];
    for front in &fronts {
        front.advertise(slice::from_ref(&front.endpoint));
    }
    let session = connect(&fronts.each_ref().map(|front| front.endpoint.clone())).await?;
    until("the session asks for the members", async || fronts.iter().any(Mesh::has_advertised)).await;
    assert_eq!(session.client().member_list().await?.members().len(), 1);
    assert_eq!(warnings(&log), [""; 0]);
    Ok(session.close().await?)
}
