//! Behind each proxy that the guide prints, locks outlast what the guide promises for the default TTL.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tenure::etcd_client::Client;
use tenure::testing::{Etcd, Port};
use tenure::{Guard, Session, SessionBuilder};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::common::proxy::{self, Link};
use crate::common::web_proxy::{GuideBlock, Program, WebProxy};
use crate::common::{TestResult, opened, soon, until};

const SECOND: Duration = Duration::from_secs(1);
const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// The proxies give out the members in turn. If many sessions dial at once, chance can lead one to a member that hangs
/// again and again.
const HOLDERS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Reload,
    RestartAtOnce,
    RestartInTurn,
    /// If the leader hangs, the election takes a part of the TTL. It is then chance whether a session reaches another
    /// member in time, because a balancer can choose the same one again.
    FollowerHangs,
}

/// The proxy of one block, and the holders behind it.
struct Way {
    block: GuideBlock,
    proxy: WebProxy,
    holders: Vec<Holder>,
}

struct Holder {
    session: Session,
    guard: Guard,
}

impl Holder {
    async fn behind(proxy: &WebProxy, name: String) -> tenure::Result<Self> {
        let session = opened(|| SessionBuilder::connect(&proxy.endpoint)).await?;
        let guard = session.mutex(name).lock().await?;
        Ok(Self { session, guard })
    }

    /// Waits until etcd acknowledges a renewal that was sent after `moment`. Returns `false` if the hold ends first.
    async fn outlasts(&self, moment: Instant) -> bool {
        let is_renewed = || Instant::now() + self.session.deadline().remaining() > moment + DEFAULT_TTL;
        until("the hold is renewed or ends", async || is_renewed() || !self.guard.is_valid()).await;
        self.guard.is_valid()
    }
}

impl Fault {
    /// Returns the moment until which the holds are in danger.
    async fn cause(self, etcd: &Etcd, ways: &mut [Way]) -> TestResult<Instant> {
        match self {
            Self::Reload => {
                try_join_all(ways.iter_mut().map(|way| way.proxy.reload())).await?;
            }
            Self::RestartAtOnce => {
                for member in 0..3 {
                    etcd.kill(member)?;
                }
                // The election follows. Together they take as long as an ordinary restart.
                sleep(SECOND).await;
                try_join_all((0..3).map(|member| etcd.restart(member))).await?;
            }
            Self::RestartInTurn => {
                for member in 0..3 {
                    etcd.stop(member).await?;
                    etcd.restart(member).await?;
                }
            }
            Self::FollowerHangs => {
                // After a restart in turn, the last member has no sessions.
                etcd.pause(usize::from(etcd.leader().await? == 0))?;
                return Ok(Instant::now() + DEFAULT_TTL / 2);
            }
        }
        Ok(Instant::now())
    }
}

fn blocks() -> Vec<GuideBlock> {
    [Program::Haproxy, Program::Nginx].into_iter().flat_map(Program::guide_blocks).collect()
}

/// Returns whether etcd answers a new client at this endpoint.
async fn answers(endpoint: &str) -> bool {
    let read = async { Client::connect([endpoint], None).await?.get("key", None).await };
    soon("an answer or an error", read).await.is_ok()
}

/// The blocks share one cluster, and so the time of its faults.
#[tokio::test]
#[ignore = "long, and measures time"]
async fn no_hold_ends_behind_the_proxies_of_the_guide() -> TestResult {
    let blocks = blocks();
    if blocks.is_empty() {
        return Ok(());
    }
    let _machine = crate::half_of_the_machine().await;
    let etcd = Etcd::cluster(3).await?;
    let mut ways = Vec::new();
    for block in blocks {
        let proxy = block.start(&etcd.endpoints()).await?;
        let holders = (0..HOLDERS).map(|number| Holder::behind(&proxy, format!("{}, {number}", block.name)));
        let holders = try_join_all(holders).await?;
        ways.push(Way { block, proxy, holders });
    }

    for fault in [Fault::Reload, Fault::RestartAtOnce, Fault::RestartInTurn, Fault::FollowerHangs] {
        let over = fault.cause(&etcd, &mut ways).await?;
        let mut ended = BTreeMap::new();
        // The guide says that a member that hangs can cost locks behind `grpc_pass`.
        let is_exempt = |way: &Way| matches!(fault, Fault::FollowerHangs) && way.block.spreads_requests();
        for way in ways.iter().filter(|way| !is_exempt(way)) {
            let outlasted = join_all(way.holders.iter().map(|holder| holder.outlasts(over))).await;
            ended.insert(&way.block.name, outlasted.iter().filter(|has_outlasted| !**has_outlasted).count());
        }
        assert!(ended.values().all(|ended| *ended == 0), "{fault:?} has ended holds, of {HOLDERS} each: {ended:?}");
    }
    Ok(())
}

/// A proxy's delay adds to each outage. Near the longest outage that a lock survives, a slow election would end holds
/// behind any proxy, so this test measures the delay itself. By default, HAProxy needs two checks that are 2 s apart.
#[tokio::test]
#[ignore = "measures time"]
async fn the_proxies_of_the_guide_take_members_back_at_once() -> TestResult {
    let _machine = crate::half_of_the_machine().await;
    let etcd = Etcd::start().await?;
    let ports = [Port::reserve()?, Port::reserve()?, Port::reserve()?];
    let members = ports.each_ref().map(|port| port.address.to_string());
    let blocks = blocks();
    let proxies = try_join_all(blocks.iter().map(|block| block.start(&members))).await?;
    // A new HAProxy has checked all members after 2 s. nginx learns only from requests.
    sleep(3 * SECOND).await;
    for proxy in &proxies {
        assert!(!answers(&proxy.endpoint).await);
    }

    // HAProxy checks the members in turn. By default, it has just checked this one.
    let listener = TcpListener::bind(ports[1].address).await?.into_std()?;
    tokio::spawn(proxy::serve(listener, etcd.endpoints()[0].parse()?, |_| ready(Link::new())));
    let begun = Instant::now();
    let delays = join_all(blocks.iter().zip(&proxies).map(async |(block, proxy)| {
        until("etcd answers", async || answers(&proxy.endpoint).await).await;
        (&block.name, begun.elapsed())
    }))
    .await;
    assert!(delays.iter().all(|(_, delay)| *delay < 3 * SECOND / 2), "etcd answers again after {delays:?}");
    Ok(())
}
