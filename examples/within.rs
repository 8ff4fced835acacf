//! Work under a lock that has to be free within three seconds. The program fails if the lock is not free, if it is
//! lost, if etcd does not answer in time, or if the work fails.
//!
//! ```text
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example within
//! ```

use std::time::Duration;

use anyhow::Context;
use tokio::time::{Instant, timeout, timeout_at};
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

fn main() -> anyhow::Result<()> {
    let _log = init_log();
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let end = Instant::now() + Duration::from_secs(3); // for connecting, too
    let endpoints = std::env::var("ETCD_ENDPOINTS").unwrap_or("localhost:2379".into());
    let session = timeout_at(end, tenure::Session::connect(endpoints)).await.context("etcd does not answer")??;
    let ran = session.mutex("jobs/reindex").try_with_for(end - Instant::now(), async |_guard| reindex().await).await;
    let _ = timeout(Duration::from_millis(500), session.close()).await; // without an answer, the lease expires
    ran? // the error of the lock, then that of the work
}

async fn reindex() -> anyhow::Result<()> {
    tracing::info!("reindexing");
    Ok(())
}

/// Logs to stdout. Unlike `println!` and `fmt::init()`, this neither waits for a reader nor panics on a full disk.
struct Log(Option<WorkerGuard>);

fn init_log() -> Log {
    let parsed = std::env::var("RUST_LOG").unwrap_or("info".into()).parse::<Targets>();
    let filter = parsed.as_ref().cloned().unwrap_or(Targets::new().with_default(tracing::Level::INFO));
    let (writer, guard) = tracing_appender::non_blocking(std::io::stdout());
    tracing_subscriber::registry().with(fmt::layer().with_writer(writer)).with(filter).init();
    if let Err(error) = parsed {
        tracing::warn!(%error, "RUST_LOG is invalid, so the level is info");
    }
    Log(Some(guard))
}

impl Drop for Log {
    // Dropping the guard writes the last lines, and can block for ever.
    fn drop(&mut self) {
        let guard = self.0.take();
        let (writing, written) = std::sync::mpsc::channel::<()>();
        std::thread::spawn(move || drop((guard, writing)));
        let _ = written.recv_timeout(Duration::from_secs(1));
    }
}
