//! A sharded indexer: replicas divide twelve partitions among themselves, and the shares move as they come and go.
//!
//! Three replicas start as processes. One is killed, another one starts, and one is stopped for longer than its lease
//! lives and then goes on. Every replica writes what it has indexed, fenced by the token of the partition. The example
//! checks that each partition always has an owner again, and that no late write of a former owner gets through.
//!
//! ```text
//! cargo run --example partitions
//! ```

#[path = "../common/mod.rs"]
mod common;
mod replica;

use std::collections::BTreeMap;
use std::env;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tenure::etcd_client::{DeleteOptions, GetOptions, KeyValue, WatchOptions};
use tenure::{Partitions, Session, connect_options};
use tokio::process::{Child, ChildStdin, Command};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use replica::{COUNT, INDEXED, NAME, TTL};

/// Far more than a busy machine needs.
const SETTLING_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    if let Some(name) = env::args().nth(1) {
        return replica::run(&name).await;
    }
    let etcd = common::etcd().await?;
    let session = Session::connect(&etcd.endpoints).await?;
    let partitions = session.partitions(NAME, COUNT);
    let checker = check_writes(&etcd.endpoints).await?;

    println!("Three replicas start.");
    let start = |name: &str| Replica::start(name, &etcd.endpoints);
    let mut one = start("idx-1")?;
    let mut two = start("idx-2")?;
    let mut three = start("idx-3")?;
    settle(&partitions, &["idx-1", "idx-2", "idx-3"]).await?;

    println!("idx-1 is killed. Its lease expires within {} s, then the others have its share.", TTL.as_secs());
    one.signal(Signal::KILL)?;
    one.child.wait().await?;
    settle(&partitions, &["idx-2", "idx-3"]).await?;

    println!("idx-4 starts, and gets its share at once.");
    let mut four = start("idx-4")?;
    settle(&partitions, &["idx-2", "idx-3", "idx-4"]).await?;

    println!("idx-2 is frozen for longer than its lease lives.");
    two.signal(Signal::STOP)?;
    settle(&partitions, &["idx-3", "idx-4"]).await?;
    println!("It wakes up, and gets a share again. etcd refuses whatever it still writes for its old one.");
    two.signal(Signal::CONT)?;
    settle(&partitions, &["idx-2", "idx-3", "idx-4"]).await?;

    println!("All are asked to stop.");
    for replica in [&mut two, &mut three, &mut four] {
        replica.signal(Signal::TERM)?;
        ensure!(replica.child.wait().await?.success(), "{} failed", replica.name);
    }
    ensure!(!checker.is_finished(), "a write of a former owner got through: {:?}", checker.await);
    checker.abort();
    session.client().delete(INDEXED, Some(DeleteOptions::new().with_prefix())).await?;
    session.close().await?;
    println!("No partition had two owners, and no late write got through.");
    Ok(())
}

/// Waits until these replicas have even shares, and prints them.
async fn settle(partitions: &Partitions, names: &[&str]) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        let assignment = partitions.assignment().await?;
        let mut shares: BTreeMap<String, Vec<u32>> = names.iter().map(|name| ((*name).to_owned(), vec![])).collect();
        for partition in assignment.iter().filter(|partition| partition.next().is_none()) {
            if let Some(holder) = partition.holder() {
                shares.entry(holder.identity().to_owned()).or_default().push(partition.index());
            }
        }
        let total: usize = shares.values().map(Vec::len).sum();
        let even = shares.len() == names.len() && shares.values().all(|share| share.len() == total / names.len());
        if total == COUNT as usize && even {
            for (name, share) in shares {
                println!("    {name}  {share:?}");
            }
            println!("    after {:.1} s", begun.elapsed().as_secs_f64());
            return Ok(());
        }
        ensure!(begun.elapsed() < SETTLING_TIMEOUT, "the shares are {shares:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Ends if a partition is written with a smaller token than before.
async fn check_writes(endpoints: &[String]) -> anyhow::Result<JoinHandle<anyhow::Result<()>>> {
    let mut client = tenure::connect_client(endpoints, || Ok(connect_options())).await?;
    client.get(INDEXED, Some(GetOptions::new().with_prefix())).await?;
    let mut written = client.watch(INDEXED, Some(WatchOptions::new().with_prefix())).await?;
    Ok(tokio::spawn(async move {
        let mut newest: BTreeMap<Vec<u8>, i64> = BTreeMap::new();
        while let Some(response) = written.message().await? {
            for kv in response.events().iter().filter_map(|event| event.kv()) {
                let Some(token) = token(kv) else { continue };
                let newest = newest.entry(kv.key().to_owned()).or_default();
                ensure!(token >= *newest, "{:?} after token {newest}", kv.value_str());
                *newest = token;
            }
        }
        anyhow::bail!("the watch has ended")
    }))
}

fn token(kv: &KeyValue) -> Option<i64> {
    kv.value_str().ok()?.rsplit(' ').next()?.parse().ok()
}

/// A process that ends with this one.
struct Replica {
    name: String,
    child: Child,
    /// Closed, it would end the process.
    _stdin: Option<ChildStdin>,
}

impl Replica {
    fn start(name: &str, endpoints: &[String]) -> anyhow::Result<Self> {
        let mut child = Command::new(env::current_exe()?)
            .arg(name)
            .env("ETCD_ENDPOINTS", endpoints.join(","))
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdin = child.stdin.take();
        Ok(Self { name: name.to_owned(), child, _stdin: stdin })
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.with_context(|| format!("{} has ended", self.name))?, signal)?)
    }
}
