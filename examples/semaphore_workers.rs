//! Ten workers share a machine that has room for three. Most jobs need one place, some need two.
//!
//! A job that needs two places is not overtaken by small jobs that came later.
//!
//! ```text
//! cargo run --example semaphore_workers
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example semaphore_workers    # with an etcd that runs already
//! ```

mod common;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::ensure;
use tenure::{Error, Semaphore, Session};
use tokio::task::JoinSet;

const PLACES: u32 = 3;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let session = Session::connect(&etcd.endpoints).await?;
    let machine = session.semaphore("examples/machine", PLACES);
    // Hold one place all the time, so that the semaphore stays in use.
    let first = machine.acquire().await?;

    // Another service believes that there are only two places. It gets an error.
    match session.semaphore("examples/machine", 2).acquire().await {
        Err(error @ Error::CapacityMismatch { .. }) => println!("refused: {error}"),
        other => anyhow::bail!("two numbers for one machine: {other:?}"),
    }

    let busy = Arc::new(AtomicU32::new(1));
    let mut workers = JoinSet::new();
    for worker in 1..=10 {
        let places = if worker % 4 == 0 { 2 } else { 1 };
        workers.spawn(work(worker, places, machine.clone(), busy.clone()));
    }
    while let Some(finished) = workers.join_next().await {
        finished??;
    }
    first.unlock().await?;
    session.close().await?;
    Ok(())
}

/// Counts places as free again, also if the work is dropped.
struct InUse {
    busy: Arc<AtomicU32>,
    places: u32,
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.busy.fetch_sub(self.places, Ordering::SeqCst);
    }
}

async fn work(worker: u32, places: u32, machine: Semaphore, busy: Arc<AtomicU32>) -> anyhow::Result<()> {
    let guard = machine.acquire_many(places).await?;
    // If the place is lost, `run` drops the work, because somebody else may use the place.
    let now = guard
        .run(async {
            let now = busy.fetch_add(places, Ordering::SeqCst) + places;
            let _in_use = InUse { busy, places };
            tokio::time::sleep(Duration::from_millis(20)).await;
            now
        })
        .await?;
    println!("worker {worker} took {places}: {now} of {PLACES} in use");
    ensure!(now <= PLACES, "more than there are");
    guard.unlock().await?;
    Ok(())
}
