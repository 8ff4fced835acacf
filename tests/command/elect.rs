//! `tenure elect` with priorities, as a sidecar, and behind HAProxy.

use std::process::Stdio;
use std::time::Duration;

use tenure::testing::Port;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cli::code;
use super::operations::{blocks, read};
use crate::common::command::{Running, tenure};
use crate::common::web_proxy::{LISTEN, Program, WebProxy};
use crate::common::{TestResult, World, equals, get, on_etcd, soon, until};

/// Starts `tenure elect`, and returns when it is in the queue.
async fn candidate(world: &World, args: &[&str]) -> TestResult<Running> {
    let before = world.keys("office/").await.len();
    let running = Running::start(tenure(world, &[&["elect", "--ttl=120s", "office", "value"], args].concat()))?;
    until("it stands", async || world.keys("office/").await.len() > before).await;
    Ok(running)
}

async fn stop(mut running: Running) -> TestResult {
    running.signal("-TERM").await?;
    running.child.wait().await?;
    Ok(())
}

async fn answers(address: &str, status: &str) -> bool {
    get(address, "/").await.is_ok_and(|reply| reply.split(' ').nth(1) == Some(status))
}

#[tokio::test]
async fn a_leader_that_is_told_to_end_passes_the_canary_over() -> TestResult {
    on_etcd(async |world: &World| {
        let mut first = candidate(world, &["--priority=10"]).await?;
        first.line().await?;
        let canary = candidate(world, &["--priority=0"]).await?;
        let mut third = candidate(world, &["--priority=10"]).await?;
        equals("the ranks", 2, async || world.keys("~session/rank/office/").await.len()).await;
        stop(first).await?;
        // The canary would lead for six minutes.
        assert!(third.line().await?.starts_with("held office"));
        stop(canary).await?;
        stop(third).await
    })
    .await
}

/// Otherwise two preferred candidates whose commands fail at once would keep a healthy standby from leading.
#[tokio::test]
async fn a_leader_whose_command_fails_passes_nobody_over() -> TestResult {
    on_etcd(async |world: &World| {
        let mut first = candidate(world, &["--priority=10", "--", "sh", "-c", "echo leads; exec sleep 600"]).await?;
        first.says("leads").await?;
        let mut standby = candidate(world, &["--priority=0"]).await?;
        let third = candidate(world, &["--priority=10"]).await?;
        equals("the ranks", 2, async || world.keys("~session/rank/office/").await.len()).await;
        first.signal("-USR1").await?;
        assert!(standby.line().await?.starts_with("held office"));
        first.child.wait().await?;
        stop(third).await?;
        stop(standby).await
    })
    .await
}

#[tokio::test]
async fn a_standby_ends_its_command_for_a_higher_priority() -> TestResult {
    on_etcd(async |world: &World| {
        let command = ["--priority=0", "--min-term=50ms", "--", "sh", "-c", "echo leads; exec sleep 600"];
        let mut standby = candidate(world, &command).await?;
        standby.says("leads").await?;
        let mut main = Running::start(tenure(world, &["elect", "--priority=1", "--min-term=50ms", "office", "main"]))?;
        standby.ends_with(143).await?;
        assert!(main.line().await?.starts_with("held office"));
        stop(main).await
    })
    .await
}

#[tokio::test]
async fn flags_that_would_have_no_effect_are_refused() -> TestResult {
    on_etcd(async |world: &World| {
        for flags in [&["--stay", "--", "true"][..], &["--stay", "--try"], &["--min-term=1s"], &["--priority=-1"]] {
            assert_eq!(code(world, &[&["elect", "office", "value"], flags].concat()).await?.0, Some(2), "{flags:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "long"]
async fn a_sidecar_stays_through_an_outage_at_its_start_and_one_in_its_term() -> TestResult {
    on_etcd(async |world: &World| {
        let port = Port::reserve()?;
        let check = port.address.to_string();
        world.etcd.stop(0).await?;
        let args = ["elect", "--stay", "--ttl=3s", "--check", &check, "office", "value"];
        let mut sidecar = Running::start(tenure(world, &args))?;
        until("it follows", async || answers(&check, "503").await).await;
        // One that begins later has given up.
        assert_eq!(code(world, &["elect", "office", "value"]).await?.0, Some(69));
        world.etcd.restart(0).await?;
        until("it leads", async || answers(&check, "200").await).await;

        world.etcd.stop(0).await?;
        while !sidecar.line().await?.starts_with("lost office") {}
        until("it follows", async || answers(&check, "503").await).await;
        world.etcd.restart(0).await?;
        until("it leads again", async || answers(&check, "200").await).await;
        stop(sidecar).await
    })
    .await
}

/// Passes connections on to etcd while it has a route. Otherwise it answers 404, as an ingress does.
async fn gateway(listener: TcpListener, etcd: String, has_route: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        let (etcd, mut has_route) = (etcd.clone(), has_route.clone());
        connections.spawn(async move {
            let routes = *has_route.borrow_and_update();
            let serve = async {
                if routes {
                    copy_bidirectional(&mut client, &mut TcpStream::connect(etcd).await.ok()?).await.ok()?;
                    return None;
                }
                let mut connection = h2::server::handshake(client).await.ok()?;
                while let Some(Ok((_, mut respond))) = connection.accept().await {
                    let _ = respond.send_response(http::Response::builder().status(404).body(()).ok()?, true);
                }
                Some(())
            };
            tokio::select! {
                _ = serve => {}
                _ = has_route.changed() => {}
            }
        });
    }
}

#[tokio::test]
async fn a_sidecar_does_not_spin_behind_a_gateway_without_a_route() -> TestResult {
    on_etcd(async |world: &World| {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let endpoints = format!("--endpoints={}", listener.local_addr()?);
        let (route, has_route) = watch::channel(true);
        let gateway = tokio::spawn(gateway(listener, world.etcd.endpoints().remove(0), has_route));
        let mut command = tenure(world, &["elect", "--stay", "--ttl=3s", &endpoints, "office", "value"]);
        command.stderr(Stdio::piped());
        let mut sidecar = Running::start(command)?;
        let mut notes = BufReader::new(sidecar.child.stderr.take().ok_or("it is piped")?).lines();
        sidecar.line().await?;
        route.send(false)?;
        while !sidecar.line().await?.starts_with("lost office") {}
        soon("it says why", notes.next_line()).await?;
        let mut count = 0;
        while let Ok(Ok(Some(note))) = timeout(Duration::from_secs(1), notes.next_line()).await {
            count += 1;
            assert!(count < 20, "{note}");
        }
        route.send(true)?;
        while !sidecar.line().await?.starts_with("held office") {}
        stop(sidecar).await?;
        gateway.abort();
        Ok(())
    })
    .await
}

/// A program that knows nothing of elections. It answers each byte with its number.
async fn service(listener: TcpListener, number: u8) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        connections.spawn(async move {
            while client.read_u8().await.is_ok() {
                let _ = client.write_u8(number).await;
            }
        });
    }
}

/// A client of that program, which keeps its connection until that fails.
struct Caller<'a> {
    address: &'a str,
    connection: Option<TcpStream>,
}

impl<'a> Caller<'a> {
    fn new(address: &'a str) -> Self {
        Self { address, connection: None }
    }

    async fn ask(&mut self) -> Option<u8> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => TcpStream::connect(self.address).await.ok()?,
        };
        connection.write_u8(0).await.ok()?;
        let number = connection.read_u8().await.ok()?;
        self.connection = Some(connection);
        Some(number)
    }
}

/// HAProxy with the lines of the page, before the programs 7 and 8. Each has a sidecar, and that of 7 leads.
struct Routing {
    proxy: WebProxy,
    sidecars: Vec<(u8, Running)>,
    _services: JoinSet<()>,
    _ports: [Port; 2],
}

impl Routing {
    async fn start(world: &World) -> TestResult<Self> {
        let mut configuration = blocks(&read("docs/command.md"), "haproxy").concat().replace("0.0.0.0:8080", LISTEN);
        let ports = [Port::reserve()?, Port::reserve()?];
        let mut sidecars = Vec::new();
        let mut services = JoinSet::new();
        for (number, Port { address, .. }) in [7, 8].into_iter().zip(&ports) {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let server = format!("{} check port {}", listener.local_addr()?, address.port());
            configuration = configuration.replace(&format!("10.0.0.{number}:8080 check port 4040"), &server);
            services.spawn(service(listener, number));
            sidecars.push((number, candidate(world, &["--check", &address.to_string()]).await?));
        }
        let mut servers = configuration.lines().filter(|line| line.trim_start().starts_with("server "));
        assert!(servers.all(|line| line.contains(" 127.0.0.1:")) && configuration.contains(LISTEN), "{configuration}");
        let proxy = Program::Haproxy.start(&configuration).await?;
        Ok(Self { proxy, sidecars, _services: services, _ports: ports })
    }
}

/// Returns whether this program answers six new connections in a row.
async fn answers_alone(address: &str, number: u8) -> bool {
    for _ in 0..6 {
        if Caller::new(address).ask().await != Some(number) {
            return false;
        }
    }
    true
}

/// A program goes on serving after its sidecar's term, so HAProxy has to close the connections to it.
#[tokio::test]
async fn haproxy_with_the_lines_of_the_page_sends_all_requests_to_the_leader() -> TestResult {
    if Program::Haproxy.is_missing() {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        let routing = Routing::start(world).await?;
        let address = &routing.proxy.endpoint;
        let mut steady = Caller::new(address);
        for (number, leader) in routing.sidecars {
            until("only the leader answers", async || answers_alone(address, number).await).await;
            equals("who serves a client that keeps its connection", Some(number), async || steady.ask().await).await;
            stop(leader).await?;
        }
        Ok(())
    })
    .await
}

/// The old process keeps its connections, and checks no more. The new one begins with all servers as healthy.
#[tokio::test]
#[ignore = "long"]
async fn haproxy_with_the_lines_of_the_page_follows_the_leader_after_a_reload() -> TestResult {
    if Program::Haproxy.is_missing() {
        return Ok(());
    }
    on_etcd(async |world: &World| {
        let mut routing = Routing::start(world).await?;
        let address = &routing.proxy.endpoint.clone();
        let mut steady = Caller::new(address);
        for (number, leader) in routing.sidecars {
            until("only the leader answers", async || answers_alone(address, number).await).await;
            equals("who serves a client that keeps its connection", Some(number), async || steady.ask().await).await;
            // By default, the first check of the second server comes after half a second. The quickest of several
            // reloads counts, because the machine may be busy.
            until("the follower gets no connection soon after a reload", async || {
                routing.proxy.reload().await.expect("HAProxy starts");
                sleep(Duration::from_millis(100)).await;
                answers_alone(address, number).await
            })
            .await;
            stop(leader).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_candidate_says_that_it_is_behind_a_member_of_a_group() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let _member = session.group("name").join("").await?;
        let mut candidate = tenure(world, &["elect", "name", "here", "--dial-timeout=60s"]);
        candidate.stderr(Stdio::piped());
        let mut candidate = Running::start(candidate)?;
        let mut said = BufReader::new(candidate.child.stderr.take().unwrap()).lines();
        let expected = format!("name: waiting: held by {}; behind a member of a group", session.identity());
        while !soon("it tells", said.next_line()).await?.ok_or("it has ended")?.contains(&expected) {}
        session.close().await?;
        assert!(candidate.line().await?.starts_with("held"));
        candidate.signal("-TERM").await?;
        candidate.ends_with(0).await
    })
    .await
}
