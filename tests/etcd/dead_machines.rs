//! etcd's machine is gone, and no packet says so. Each test drops packets in a network namespace of its own, which
//! needs root and iproute2.

use std::future::ready;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use tenure::etcd_client::Client;
use tenure::testing::Etcd;
use tenure::{Health, Session, SessionBuilder};
use tokio::time::Instant;

use crate::common::proxy::{self, Link, Mode};
use crate::common::{LONG, TestResult, skip, soon, until};

const SECOND: Duration = Duration::from_secs(1);

/// The lease ends before a ping could end the connection.
const TTL: Duration = Duration::from_secs(6);

/// Lets later rules come before the one for local addresses.
const PREPARE: &str = "ip link set lo up && ip rule add pref 100 lookup local && ip rule del pref 0";

/// Starts the present test again in new namespaces, and awaits `test` there.
async fn in_namespaces(test: impl Future<Output = TestResult>) -> TestResult {
    const INSIDE: &str = "TENURE_TEST_IN_NAMESPACES";
    if env::var_os(INSIDE).is_some() {
        return test.await;
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "sh", "-c", &format!(r#"{PREPARE} && exec "$@""#), "sh"]);
        command
    };
    if !unshare().arg("true").output().is_ok_and(|ran| ran.status.success()) {
        skip("to drop packets needs Linux, root and iproute2");
        return Ok(());
    }
    let thread = thread::current();
    let arguments = ["--exact", thread.name().unwrap(), "--include-ignored"];
    let ran = unshare().arg(env::current_exe()?).args(arguments).env(INSIDE, "1").output()?;
    let said = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success() && said.contains(" 1 passed"), "{said}");
    Ok(())
}

fn sh(script: &str) -> String {
    let ran = Command::new("sh").args(["-c", script]).output().unwrap();
    assert!(ran.status.success(), "{script}: {ran:?}");
    String::from_utf8(ran.stdout).unwrap()
}

fn drop_packets_from(at: SocketAddr) {
    sh(&format!("ip rule add pref 10 from {} ipproto tcp sport {} blackhole", at.ip(), at.port()));
}

async fn until_lost(session: &Session) -> TestResult {
    soon("the lease is lost", session.health().wait_for(|health| matches!(health, Health::Lost(_)))).await?;
    Ok(())
}

async fn holds_within(session: &Session, limit: Duration) -> TestResult {
    let begun = Instant::now();
    drop(soon("it holds", session.mutex("name").lock()).await?);
    assert!(begun.elapsed() < limit, "it has taken {:?}", begun.elapsed());
    Ok(())
}

/// tonic tries to connect for each request in its queue, and its time limit does not count the wait there.
#[tokio::test]
#[ignore = "long, and measures time"]
async fn the_users_requests_do_not_queue_behind_probes() -> TestResult {
    in_namespaces(async {
        let etcd = Etcd::start().await?;
        let mut client = Client::connect(etcd.endpoints(), Some(tenure::connect_options())).await?;
        let session = Session::builder(client.clone()).patience(LONG).open().await?;
        drop_packets_from(etcd.endpoints()[0].parse()?);
        until_lost(&session).await?;

        let lost = Instant::now();
        while lost.elapsed() < 20 * SECOND {
            let asked = Instant::now();
            assert!(client.get("key", None).await.is_err());
            assert!(asked.elapsed() < 11 * SECOND, "it has taken {:?}", asked.elapsed());
        }
        Ok(())
    })
    .await
}

/// The kernel has acknowledged all requests, so only a keep-alive packet can get the RST.
#[tokio::test]
#[ignore = "long, and measures time"]
async fn a_session_notices_that_the_machine_of_a_hanging_etcd_was_reset() -> TestResult {
    in_namespaces(async {
        let etcd = Etcd::start().await?;
        let at: SocketAddr = etcd.endpoints()[0].parse()?;
        let session = SessionBuilder::connect(etcd.endpoints()).patience(LONG).open().await?;
        // Otherwise the address could be that of a balancer, which is dialled again and again.
        let listed = async || etcd.metric(0, "grpc_server_handled_total", r#"grpc_method="MemberList""#).await.unwrap();
        let before = listed().await;
        until("the session knows the member", async || listed().await > before).await;
        holds_within(&session, LONG).await?;
        etcd.pause(0)?;
        until_lost(&session).await?;
        let sent_ago = format!("ss -tniH state established dst {at} | grep -o 'lastsnd:[0-9]*' | cut -d: -f2");
        until("all requests and pings have left", async || {
            sh(&sent_ago).lines().map(|millis| millis.parse::<u64>().unwrap()).min() > Some(5_500)
        })
        .await;

        drop_packets_from(at);
        // A socket with unread data ends with one RST, which is lost.
        etcd.kill(0)?;
        sh("ip rule del pref 10");
        etcd.restart(0).await?;
        holds_within(&session, 7 * SECOND).await
    })
    .await
}

/// A session whose endpoint is a name. That leads to a proxy at first, which stands for etcd's old node.
struct Moving {
    etcd: Etcd,
    old: SocketAddr,
    link: Link,
    session: Session,
}

impl Moving {
    async fn start() -> TestResult<Self> {
        let etcd = Etcd::start().await?;
        let new: SocketAddr = etcd.endpoints()[0].parse()?;
        let old = SocketAddr::from(([127, 0, 0, 2], new.port()));
        let listener = TcpListener::bind(old)?;
        listener.set_nonblocking(true)?;
        let link = Link::new();
        let over = link.clone();
        tokio::spawn(proxy::serve(listener, new, move |_| ready(over.clone())));
        let hosts = etcd.dir().join("hosts");
        fs::write(&hosts, "127.0.0.2 etcd.test\n")?;
        sh(&format!("mount --bind '{}' /etc/hosts", hosts.display()));
        let session =
            SessionBuilder::connect(format!("etcd.test:{}", new.port())).ttl(TTL).patience(LONG).open().await?;
        Ok(Self { etcd, old, link, session })
    }

    async fn follows_the_name_within(&self, limit: Duration) -> TestResult {
        fs::write(self.etcd.dir().join("hosts"), "127.0.0.1 etcd.test\n")?;
        holds_within(&self.session, limit).await
    }
}

/// The old node's kernel still answers, so the search stays open for 30 s.
#[tokio::test]
#[ignore = "long, and measures time"]
async fn a_session_follows_the_name_of_a_node_that_hangs() -> TestResult {
    in_namespaces(async {
        let moving = Moving::start().await?;
        moving.link.set(Mode::Freeze);
        until_lost(&moving.session).await?;
        // Meanwhile a search of the recovery has begun.
        assert!(moving.session.client().get("key", None).await.is_err());
        moving.follows_the_name_within(10 * SECOND).await
    })
    .await
}

/// While a dead connection keeps a search open, the name is looked up only every 5 s.
#[tokio::test]
#[ignore = "long, and measures time"]
async fn a_session_gives_up_a_dead_node_and_follows_its_name() -> TestResult {
    in_namespaces(async {
        let moving = Moving::start().await?;
        let old = moving.old;
        drop_packets_from(old);
        let died = Instant::now();
        until("the connection has ended", async || sh(&format!("ss -tnH state established dst {old}")).is_empty())
            .await;
        assert!((TTL..16 * SECOND).contains(&died.elapsed()), "it has taken {:?}", died.elapsed());
        moving.follows_the_name_within(5 * SECOND).await
    })
    .await
}
