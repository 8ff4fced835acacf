//! Work under a lock that has to be free within three seconds. The program fails if the lock is not free, if it is
//! lost, if etcd does not answer in time, or if the work fails.
//!
//! ```text
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example within
//! ```

use std::time::Duration;

use anyhow::Context;
use tokio::time::{Instant, timeout, timeout_at};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let end = Instant::now() + Duration::from_secs(3); // for connecting, too
    let endpoints = std::env::var("ETCD_ENDPOINTS").unwrap_or("localhost:2379".into());
    let session = timeout_at(end, tenure::Session::connect(endpoints)).await.context("etcd does not answer")??;
    let ran = session.mutex("jobs/reindex").try_with_for(end - Instant::now(), async |_guard| reindex().await).await;
    let _ = timeout(Duration::from_millis(500), session.close()).await; // without an answer, the lease expires
    ran?.transpose()?.context("the lock was not free within three seconds") // errors of the lock, then of the work
}

async fn reindex() -> anyhow::Result<()> {
    println!("reindexing");
    Ok(())
}
