//! Four replicas make ids from the time, their own number and a counter. No id is made twice.
//!
//! ```text
//! cargo run --example numbers
//! ```

mod common;

use std::collections::HashSet;
use std::time::{Duration, UNIX_EPOCH};

use tenure::SessionBuilder;
use tokio::task::JoinSet;

const REPLICAS: usize = 4;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let replicas: JoinSet<_> = (1..=REPLICAS).map(|n| replica(format!("api-{n}"), etcd.endpoints.clone())).collect();
    let ids = replicas.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
    anyhow::ensure!(ids.iter().collect::<HashSet<_>>().len() == ids.len(), "an id was made twice");
    println!("{} ids, all different", ids.len());
    Ok(())
}

async fn replica(name: String, endpoints: Vec<String>) -> anyhow::Result<Vec<u64>> {
    let session = SessionBuilder::connect(endpoints).identity(&name).open().await?;
    // The clock of the number's last holder may have been ahead of ours, by less than this.
    let number = session.numbers("examples/node-id", 1024).cooldown(Duration::from_millis(100)).take().await?;
    println!("{name} has number {}", number.get());

    // For each batch, first read the clock and then check the number. So the number was ours at that time.
    let millis = u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
    anyhow::ensure!(number.is_valid(), "{name} has lost its number");
    let ids = (0..4096).map(|counter| millis << 22 | u64::from(number.get()) << 12 | counter).collect();

    number.unlock().await?;
    session.close().await?;
    Ok(ids)
}
