//! Etcds that never formed a cluster each grant the same lock. The connection warns of a lone member.

use std::process::Stdio;
use std::slice;

use futures_util::future::join_all;
use tenure::testing::Etcd;
use tenure::{Session, SessionBuilder};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::settings::tenure;
use crate::common::grpc_proxy::GrpcProxy;
use crate::common::log::Log;
use crate::common::member::lists_told;
use crate::common::mesh::Mesh;
use crate::common::port::Port;
use crate::common::{LONG, TestResult, World, on, on_etcd, opened, soon, until};

pub(super) const WARNING: &str = "etcd has only one member, but there are several endpoints. If they lead to \
                                  separate clusters, a lock can have a holder in each";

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

#[tokio::test]
async fn lone_etcds_get_one_warning_that_names_the_member() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let (one, other) = tokio::try_join!(Etcd::start(), Etcd::start())?;
    let servers = [one.endpoints(), other.endpoints()].concat();
    let typed: Vec<_> = servers.iter().map(|server| format!("http://name:s3cret@{server}")).collect();
    let session = after_list(&servers, connect(&typed)).await?;
    let [warning] = &warnings(&log)[..] else { panic!("{}", log.written()) };
    assert!(servers.iter().any(|server| warning.contains(server)) && !warning.contains("s3cret"), "{warning}");

    // After a change of its endpoints, the client connects anew and reads the list again.
    let nobody = Port::reserve()?;
    let reconnect = async {
        session.client().add_endpoint(nobody.address.to_string()).await?;
        session.client().get("key", None).await?;
        Ok(session)
    };
    let session = after_list(&servers, reconnect).await?;
    assert_eq!(warnings(&log).len(), 1);
    Ok(session.close().await?)
}

#[tokio::test]
async fn lone_etcds_behind_relays_get_the_warning() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let (one, other) = tokio::try_join!(World::start(), World::start())?;
    let relays = [one.detour()?, other.detour()?];
    let endpoints = relays.each_ref().map(|relay| relay.endpoint.clone());
    let servers = [one.etcd.endpoints(), other.etcd.endpoints()].concat();
    let session = after_list(&servers, connect(&endpoints)).await?;
    assert_eq!(warnings(&log).len(), 1);
    Ok(session.close().await?)
}

#[tokio::test]
async fn the_command_warns_of_lone_etcds_also_if_it_is_quiet() -> TestResult {
    let (one, other) = tokio::try_join!(Etcd::start(), Etcd::start())?;
    let endpoints = [one.endpoints(), other.endpoints()].concat().join(",");
    let mut lock = tenure(&endpoints, &["lock", "--quiet", "--dial-timeout=60s", "name", "--", "cat"]);
    let mut lock = lock.stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut notes = BufReader::new(lock.stderr.take().ok_or("it is piped")?).lines();
    while !soon("the warning", notes.next_line()).await?.ok_or("it has ended")?.contains(WARNING) {}
    drop(lock.stdin.take());
    assert!(soon("it ends", lock.wait()).await?.success());
    Ok(())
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
