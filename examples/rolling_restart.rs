//! Three replicas are restarted one after the other. A leader first transfers to the replica with the newest data.
//! Otherwise a replica could lead that has just started, and still has to read everything.
//!
//! Each replica registers a key that says how many entries it has read. Before its restart, the leader reads these
//! keys, and names the best replica as its successor. If that fails, it resigns, and the next candidate leads.
//!
//! ```text
//! cargo run --example rolling_restart
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example rolling_restart    # with an etcd that runs already
//! ```

mod common;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use tenure::etcd_client::{Client, Txn, TxnOp, TxnOpResponse};
use tenure::{Election, Leadership, Registration, Session, SessionBuilder, connect_options};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The replicas, and how slowly each one reads. The next candidate is the slowest.
const REPLICAS: [(&str, u64); 3] = [("api-1", 2), ("api-2", 20), ("api-3", 4)];

const ENTRIES: &str = "examples/entries";

const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let mut client = tenure::connect_client(&etcd.endpoints, || Ok(connect_options())).await?;
    client.put(ENTRIES, "0", None).await?;

    let mut running = Vec::new();
    for (name, slow) in REPLICAS {
        running.push(Replica::start(&etcd.endpoints, name, slow).await?);
    }
    for place in 0..REPLICAS.len() {
        // Until there is something to read, and somebody has.
        while read(&mut client, &running[place].read).await? < 200 {
            sleep(POLL_INTERVAL).await;
        }
        let (name, slow) = REPLICAS[place];
        println!("{name} is restarted");
        running.remove(place).stop(&mut client).await?;
        running.insert(place, Replica::start(&etcd.endpoints, name, slow).await?);
    }

    let entries = read(&mut client, ENTRIES).await?;
    for replica in running {
        replica.shutdown.cancel();
        replica.running.await??;
        replica.session.close().await?;
    }
    client.delete(ENTRIES, None).await?;
    println!("{entries} entries, three restarts");
    Ok(())
}

/// A replica in service.
struct Replica {
    session: Session,
    election: Election,
    /// The key that says how many entries it has read.
    read: String,
    shutdown: CancellationToken,
    running: JoinHandle<tenure::Result<()>>,
}

impl Replica {
    async fn start(endpoints: &[String], name: &str, slow: u64) -> anyhow::Result<Self> {
        let session = SessionBuilder::connect(endpoints).identity(name).ttl(Duration::from_secs(5)).open().await?;
        let election = session.election("examples/rolling");
        let shutdown = CancellationToken::new();
        let read = format!("examples/read/{name}");
        let published = session.register(&read, "0").await?;
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(follow(session.client(), published, slow)));
        let name = name.to_owned();
        let work = move |term| lead(name.clone(), term);
        let run = election.clone().run(session.identity().to_owned(), shutdown.clone(), work);
        let running = tokio::spawn(run);
        Ok(Self { session, election, read, shutdown, running })
    }

    /// Stops this replica. If it leads, it first transfers to the best of the others.
    async fn stop(self, client: &mut Client) -> anyhow::Result<()> {
        if let Some(term) = self.election.term() {
            let (successor, entries) = self.freshest(client).await?;
            match term.transfer_to(&successor).await {
                Ok(()) => {
                    let leader = self.election.leader().await?.context("somebody leads")?;
                    ensure!(leader.value() == successor.as_bytes(), "somebody else leads: {leader:?}");
                    println!("handed over to {successor}, which has read {entries}");
                }
                Err(error) => println!("could not hand over to {successor}, so the next candidate leads: {error}"),
            }
        }
        self.shutdown.cancel();
        self.running.await??;
        self.session.close().await?;
        Ok(())
    }

    /// Returns the other candidate that has read most, and how much it has read.
    async fn freshest(&self, client: &mut Client) -> anyhow::Result<(String, u64)> {
        let mut freshest = None;
        for candidate in self.election.candidates().await? {
            let name = candidate.identity();
            if name == self.session.identity() {
                continue;
            }
            let entries = read(client, &format!("examples/read/{name}")).await?;
            println!("  {name} has read {entries}");
            freshest = freshest.max(Some((entries, name.to_owned())));
        }
        let (entries, name) = freshest.context("there is no other candidate")?;
        Ok((name, entries))
    }
}

/// The work of one term: it continues to write where the last leader stopped.
async fn lead(name: String, term: Arc<Leadership>) {
    println!("{name} leads with token {}", term.token());
    let written = async {
        let reply = term.txn(Txn::new().and_then([TxnOp::get(ENTRIES, None)])).await?;
        let found = reply.op_responses().into_iter().find_map(|op| match op {
            TxnOpResponse::Get(mut found) => found.take_kvs().pop(),
            _ => None,
        });
        let mut entries: u64 = found.context("there are no entries")?.value_str()?.parse()?;
        loop {
            entries += 10;
            // etcd refuses this if another one leads.
            term.txn(Txn::new().and_then([TxnOp::put(ENTRIES, entries.to_string(), None)])).await?;
            sleep(POLL_INTERVAL).await;
        }
    };
    let written: anyhow::Result<()> = written.await;
    // Only an error leads here. After a transfer or a loss, the work is dropped.
    println!("{name} gives up its term: {written:?}");
}

/// Reads what the leader writes, bit by bit, and publishes how much it has read.
async fn follow(mut client: Client, published: Registration, slow: u64) {
    let mut has_read = 0;
    loop {
        let step = async {
            let entries = read(&mut client, ENTRIES).await?;
            has_read += entries.saturating_sub(has_read).div_ceil(slow);
            anyhow::Ok(published.update(has_read.to_string()).await?)
        };
        // Nobody awaits this task. If it returned in an outage, the replica would stop reading without a word.
        if let Err(error) = step.await {
            eprintln!("cannot follow the leader: {error}");
            sleep(Duration::from_secs(1)).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn read(client: &mut Client, key: &str) -> anyhow::Result<u64> {
    let found = client.get(key, None).await?;
    found.kvs().first().map_or(Ok(0), |kv| Ok(kv.value_str()?.parse()?))
}
