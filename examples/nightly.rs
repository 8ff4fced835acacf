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
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

fn main() -> anyhow::Result<()> {
    let _log = init_log(); // the schedule logs the errors of `report`
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let endpoints = std::env::var("ETCD_ENDPOINTS").unwrap_or("localhost:2379".into());
    let session = tenure::Session::connect(endpoints).await?;
    let day = Duration::from_secs(24 * 60 * 60);
    let ran = session.once("report").claim_every(day)?.run(shutdown()?, report).await;
    let closed = session.close().await;
    Ok(ran.and(closed)?)
}

async fn report(slot: Arc<ScheduledSlot>) -> anyhow::Result<()> {
    tracing::info!("sending the report of {}, fenced by {}", slot.id(), slot.token());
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
