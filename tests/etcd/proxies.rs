//! Behind real nginx and HAProxy, work goes on.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use crate::common::mesh::{ENVOY, Fate, Mesh};
use crate::common::proxy::{self, Link, Mode};
use crate::common::web_proxy::Program::{self, Haproxy, Nginx};
use crate::common::web_proxy::{GuideBlock, LISTEN, WebProxy};
use crate::common::{LONG, TestResult, World, equals, get, soon, until};
use futures_util::future::try_join_all;
use tenure::etcd_client::{AlarmAction, AlarmType, Client, Txn, TxnOp};
use tenure::testing::{Etcd, FakeEtcd, Port};
use tenure::{Error, Session, SessionBuilder};
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt as _;

async fn open(endpoints: &[String]) -> tenure::Result<Session> {
    SessionBuilder::connect(endpoints).ttl(LONG).open().await
}

async fn locks(session: &Session, name: &str) -> tenure::Result<()> {
    soon("a lock", session.mutex(name).lock()).await?.unlock().await
}

async fn follower(etcd: &Etcd) -> TestResult<usize> {
    Ok((etcd.leader().await? + 1) % 3)
}

/// Each session chooses one of the three proxies at random. Of 12, hardly ever none chooses that of the dead member.
async fn survives_a_member(program: Program) -> TestResult {
    if program.is_missing() {
        return Ok(());
    }
    let etcd = Etcd::cluster(3).await?;
    let proxies = try_join_all(etcd.endpoints().iter().map(|member| program.before(member))).await?;
    let endpoints: Vec<_> = proxies.iter().map(|proxy| proxy.endpoint.clone()).collect();
    let mut holders = Vec::new();
    for number in 0..12 {
        let session = open(&endpoints).await?;
        holders.push((session.mutex(format!("held-{number}")).lock().await?, session));
    }
    etcd.kill(follower(&etcd).await?)?;
    for (guard, session) in holders {
        guard.verify().await?;
        locks(&session, "name").await?;
        session.close().await?;
        let newcomer = open(&endpoints).await?;
        locks(&newcomer, "name").await?;
        newcomer.close().await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_member_dies_behind_nginx() -> TestResult {
    survives_a_member(Nginx).await
}

#[tokio::test]
async fn a_member_dies_behind_haproxy() -> TestResult {
    survives_a_member(Haproxy).await
}

#[tokio::test]
async fn a_proxy_without_a_member_is_named() -> TestResult {
    if Nginx.is_missing() || Haproxy.is_missing() {
        return Ok(());
    }
    let nobody = Port::reserve()?;
    let member = nobody.address.to_string();
    let nginx = Nginx.before(&member).await?;
    let haproxy = Haproxy.before(&member).await?;
    let mesh = Mesh::start(&member).await?;
    mesh.follow(|_| Some((ENVOY, Fate::Dropped)));
    let said = async |endpoint: &str| {
        let said = Session::connect(endpoint).await.expect_err("no etcd is there").to_string();
        assert!(said.starts_with(&format!("etcd at {endpoint}: the proxy cannot reach etcd (")), "{said}");
    };
    tokio::join!(said(&nginx.endpoint), said(&haproxy.endpoint), said(&mesh.endpoint));

    let client = Client::connect([&nginx.endpoint], Some(tenure::connect_options())).await?;
    let said = Session::open(client).await.expect_err("no etcd is there").to_string();
    assert!(said.starts_with("etcd: the proxy cannot reach etcd ("), "{said}");
    Ok(())
}

/// The balancer gives two of three connections to the member that hangs.
#[tokio::test]
async fn a_balanced_address_is_dialled_again_while_it_is_silent() -> TestResult {
    if Haproxy.is_missing() {
        return Ok(());
    }
    let etcd = Etcd::cluster(3).await?;
    let hangs = follower(&etcd).await?;
    let (silent, serving) = (&etcd.endpoints()[hangs], &etcd.endpoints()[(hangs + 1) % 3]);
    let balancer = Haproxy
        .start(&format!(
            "listen etcd\n mode tcp\n bind {LISTEN}\n balance roundrobin\n timeout connect 1s\n timeout client 1m\n \
             timeout server 1m\n server a {silent}\n server b {silent}\n server c {serving}\n"
        ))
        .await?;
    etcd.pause(hangs)?;
    for _ in 0..3 {
        let session = Session::connect(&balancer.endpoint).await?;
        locks(&session, "name").await?;
        session.close().await?;
    }
    Ok(())
}

/// The balancer gives its first four connections to a member that hangs. It listens at both addresses, or only at one,
/// as it may at `localhost`.
#[tokio::test]
async fn a_balancer_with_two_addresses_is_dialled_again_while_it_is_silent() -> TestResult {
    let etcd = Etcd::start().await?;
    for listeners in [2, 1] {
        let ports = [Port::reserve()?, Port::reserve()?];
        let connections = Arc::new(AtomicUsize::new(0));
        let choose = move |_| {
            let link = Link::new();
            link.set(if connections.fetch_add(1, SeqCst) < 4 { Mode::Freeze } else { Mode::Pass });
            std::future::ready(link)
        };
        for port in &ports[..listeners] {
            let listener = tokio::net::TcpListener::bind(port.address).await?.into_std()?;
            tokio::spawn(proxy::serve(listener, etcd.endpoints()[0].parse()?, choose.clone()));
        }
        let endpoints = ports.each_ref().map(|port| port.address.to_string());
        tenure::connect_client(endpoints, || Ok(tenure::connect_options())).await?.get("key", None).await?;
    }
    Ok(())
}

async fn nginx_with(setting: &str, member: &str) -> TestResult<WebProxy> {
    let server = format!("server {{ listen {LISTEN} http2; {setting}; location / {{ grpc_pass grpc://{member}; }} }}");
    Ok(Nginx.start(&server).await?)
}

/// nginx ends a connection with GOAWAY after so many requests, and does not process the later ones.
#[tokio::test]
async fn writes_that_http2_has_refused_are_sent_again() -> TestResult {
    if Nginx.is_missing() {
        return Ok(());
    }
    const WRITES: i64 = 40;
    let etcd = Etcd::start().await?;
    let nginx = nginx_with("keepalive_requests 25", &etcd.endpoints()[0]).await?;
    let session = open(std::slice::from_ref(&nginx.endpoint)).await?;
    let guard = session.mutex("name").lock().await?;
    let write = async |writer: usize| -> TestResult {
        let key = format!("data/{writer}");
        for _ in 0..WRITES {
            guard.txn(Txn::new().and_then([TxnOp::put(&*key, "", None)])).await?;
        }
        assert_eq!(etcd.client().await?.get(key, None).await?.kvs()[0].version(), WRITES);
        Ok(())
    };
    try_join_all((0..8).map(write)).await?;
    Ok(session.close().await?)
}

#[tokio::test]
async fn a_write_whose_reply_haproxy_has_lost_is_not_sent_again() -> TestResult {
    if Haproxy.is_missing() {
        return Ok(());
    }
    let world = World::on(Etcd::start().await?).await?;
    let detour = world.detour()?;
    let haproxy = Haproxy.before(&detour.endpoint).await?;
    let session = open(std::slice::from_ref(&haproxy.endpoint)).await?;
    let guard = session.mutex("name").lock().await?;
    detour.link.set(Mode::FreezeAnswers);
    let cut = async {
        until("etcd has the write", async || !world.keys("data").await.is_empty()).await;
        detour.link.reset().await;
    };
    let (outcome, ()) = tokio::join!(guard.txn(Txn::new().and_then([TxnOp::put("data", "", None)])), cut);
    assert_eq!(world.client().get("data", None).await?.kvs()[0].version(), 1);
    assert_matches!(outcome, Err(Error::Unknown));
    Ok(session.close().await?)
}

/// If the pauses grew, each would last a second or more from the eighth on. The quickest of several rounds counts,
/// because the machine may be busy.
#[tokio::test]
async fn a_stream_that_nginx_cuts_while_it_is_idle_is_opened_again_at_once() -> TestResult {
    if Nginx.is_missing() {
        return Ok(());
    }
    let world = World::on(Etcd::start().await?).await?;
    let nginx = nginx_with("grpc_read_timeout 300ms", &world.etcd.endpoints()[0]).await?;
    let session = open(std::slice::from_ref(&nginx.endpoint)).await?;
    let streams = async || world.metric("grpc_server_started_total", "grpc_method=\"Watch\"").await;
    until("the stream was cut often", async || streams().await >= 9.0).await;
    let is_quick = async || {
        let begun = Instant::now();
        let before = streams().await;
        until("two more streams", async || streams().await >= before + 2.0).await;
        begun.elapsed() < Duration::from_secs(1)
    };
    until("a stream follows another without a pause", is_quick).await;
    Ok(session.close().await?)
}

#[tokio::test(start_paused = true)]
async fn an_observer_whose_streams_are_cut_again_and_again_stays_quick() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(LONG).await?;
    let mut observations = session.election("name").observe().await?;
    observations.next().await.ok_or("nobody leads")??;
    let watches = etcd.watches();
    for _ in 0..20 {
        sleep(Duration::from_secs(1)).await;
        etcd.kill();
        etcd.restart();
        sleep(Duration::from_millis(50)).await;
        assert_eq!(etcd.watches(), watches);
    }
    Ok(session.close().await?)
}

/// If all renewals followed each GOAWAY, they would use up the requests of the next connection, without end.
#[tokio::test]
async fn many_sessions_of_one_client_do_not_go_from_goaway_to_goaway() -> TestResult {
    const SESSIONS: u32 = 50;
    if Nginx.is_missing() {
        return Ok(());
    }
    let world = World::start().await?;
    let location = format!("location / {{ grpc_pass grpc://{}; }}", world.etcd.endpoints()[0]);
    let nginx = Nginx.start(&format!("server {{ listen {LISTEN} http2; keepalive_requests 40; {location} }}")).await?;
    let client = tenure::connect_client(&nginx.endpoint, || Ok(tenure::connect_options())).await?;
    let mut sessions = Vec::new();
    for _ in 0..SESSIONS {
        let session = Session::builder(client.clone()).ttl(LONG).patience(LONG).open().await?;
        locks(&session, "name").await?;
        sessions.push(session);
        let streams = world.metric("grpc_server_started_total", "LeaseKeepAlive").await;
        assert!(streams < f64::from(5 * SESSIONS), "{} sessions have opened {streams} renewal streams", sessions.len());
    }
    try_join_all(sessions.iter().map(Session::close)).await?;
    Ok(())
}

/// Runs a configuration of the guide, with the addresses of a real cluster.
async fn follows_the_guide(block: GuideBlock) -> TestResult {
    let world = World::on(Etcd::cluster(3).await?).await?;
    let proxy = block.start(&world.etcd.endpoints()).await?;
    let endpoints = [proxy.endpoint.clone()];
    let holder = open(&endpoints).await?;
    let waiter = open(&endpoints).await?;
    let guard = holder.mutex("name").lock().await?;
    let mut ticket = waiter.mutex("name").enqueue().await?;

    world.etcd.kill((world.etcd.leader().await? + 1) % 3)?;
    guard.verify().await?;
    guard.unlock().await?;
    soon("the hand-off", ticket.granted()).await?.unlock().await?;
    holder.close().await?;
    waiter.close().await?;
    equals("keys", Vec::new(), async || world.keys("").await).await;
    Ok(())
}

#[tokio::test]
async fn the_guides_configurations_of_nginx_work() -> TestResult {
    try_join_all(Nginx.guide_blocks().into_iter().map(follows_the_guide)).await?;
    Ok(())
}

#[tokio::test]
async fn the_guides_configuration_of_haproxy_works() -> TestResult {
    try_join_all(Haproxy.guide_blocks().into_iter().map(follows_the_guide)).await?;
    Ok(())
}

/// All members raise the alarm, and still serve holders and waiters.
#[tokio::test]
async fn the_guides_check_for_haproxy_passes_while_the_database_is_full() -> TestResult {
    let page = include_str!("../../docs/guide/connecting.md");
    let path = page.lines().find_map(|line| line.trim().strip_prefix("option httpchk GET ")).ok_or("it has a check")?;
    let etcd = Etcd::start().await?;
    etcd.client().await?.alarm(AlarmAction::Activate, AlarmType::Nospace, None).await?;
    let answer = get(&etcd.endpoints()[0], path).await?;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(())
}

/// The connection is well, and every third request on it hangs. Only a copy of the request gets round that.
#[tokio::test]
async fn requests_are_hedged_behind_a_proxy_that_spreads_them() -> TestResult {
    if Nginx.is_missing() {
        return Ok(());
    }
    let world = World::on(Etcd::start().await?).await?;
    let ways = [world.detour()?, world.detour()?, world.detour()?];
    let servers = ways.each_ref().map(|way| format!("server {};", way.endpoint)).concat();
    let server = format!("server {{ listen {LISTEN} http2; location / {{ grpc_pass grpc://etcd; }} }}");
    let nginx = Nginx.start(&format!("upstream etcd {{ {servers} }} {server}")).await?;
    ways[1].link.set(Mode::Freeze);
    let session = open(std::slice::from_ref(&nginx.endpoint)).await?;
    for _ in 0..6 {
        assert!(session.election("name").leader().await?.is_none());
    }
    Ok(())
}

/// HAProxy adds no header, and etcd names no member in a refusal.
#[tokio::test]
async fn a_login_gets_round_a_frozen_member_behind_a_proxy_that_spreads_requests() -> TestResult {
    if Haproxy.is_missing() {
        return Ok(());
    }
    let world = World::on(Etcd::cluster(3).await?).await?;
    crate::common::enable_auth(&world).await?;
    let frozen = follower(&world.etcd).await?;
    // The first request is a health check, and the second one the login.
    let members = [frozen + 2, frozen, frozen + 1].map(|member| world.etcd.endpoints().remove(member % 3));
    let servers = members.map(|member| format!(" server {member} {member} proto h2\n")).concat();
    let limits = "timeout connect 1s\n timeout client 1m\n timeout server 1m";
    let listener = format!("listen etcd\n mode http\n balance roundrobin\n bind {LISTEN} proto h2\n {limits}\n");
    let haproxy = Haproxy.start(&(listener + &servers)).await?;
    world.etcd.pause(frozen)?;
    tenure::connect_client(&haproxy.endpoint, || Ok(tenure::connect_options().with_user("user", "user"))).await?;
    Ok(())
}
