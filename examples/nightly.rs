//! A job that one of several replicas runs each night, at midnight UTC. If the last night's run is missing, it runs at
//! once. If it fails, another replica tries again.
//!
//! ```text
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example nightly
//! ```

use std::sync::Arc;
use std::time::Duration;

use tenure::ScheduledSlot;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Prints the errors of `report`. Unlike `fmt::init()`, this subscriber does not panic on a full disk.
    let filter: Targets = std::env::var("RUST_LOG").unwrap_or("info".into()).parse()?;
    tracing_subscriber::registry().with(fmt::layer().log_internal_errors(false)).with(filter).init();

    let endpoints = std::env::var("ETCD_ENDPOINTS").unwrap_or("localhost:2379".into());
    let session = tenure::Session::connect(endpoints).await?;
    let day = Duration::from_secs(24 * 60 * 60);
    let ran = session.once("report").claim_every(day)?.run(shutdown()?, report).await;
    let closed = session.close().await;
    Ok(ran.and(closed)?)
}

async fn report(slot: Arc<ScheduledSlot>) -> anyhow::Result<()> {
    println!("sending the report of {}, fenced by {}", slot.id(), slot.token());
    Ok(())
}

/// Fires on Ctrl-C and on SIGTERM.
fn shutdown() -> std::io::Result<CancellationToken> {
    let shutdown = CancellationToken::new();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let mut signal = signal(kind)?;
        let shutdown = shutdown.clone();
        tokio::spawn(async move { signal.recv().await.map(|()| shutdown.cancel()) });
    }
    Ok(shutdown)
}
