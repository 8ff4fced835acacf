//! A service with one leader among its replicas. `/ready` returns 200 while the session's lease is safe, also in
//! followers: if only the leader were ready, a rolling update would wait for ever.
//!
//! ```text
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example ready 127.0.0.1:8080
//! ```

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

fn main() -> anyhow::Result<()> {
    let _log = init_log();
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let listener = TcpListener::bind(std::env::args().nth(1).unwrap_or("127.0.0.1:8080".into())).await?;
    let address = listener.local_addr()?.to_string();
    let endpoints = std::env::var("ETCD_ENDPOINTS").unwrap_or("localhost:2379".into());
    let session = tenure::Session::connect(endpoints).await?;

    let health = session.health();
    let ready = async move || if health.get().is_safe() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    tokio::spawn(axum::serve(listener, Router::new().route("/ready", get(ready))).into_future());

    // A write can fail in an outage of etcd. That ends the term, and the replica campaigns again.
    let work = async |term| {
        if let Err(error) = lead(term).await {
            tracing::warn!("the term has failed: {error:#}");
        }
    };
    let led = session.election("scheduler").run(address, shutdown()?, work).await;
    let closed = session.close().await;
    Ok(led.and(closed)?)
}

/// The work of one term. It is dropped when the term ends, but threads and tasks that it has spawned go on.
async fn lead(term: Arc<tenure::Leadership>) -> anyhow::Result<()> {
    tracing::info!("leading with token {}", term.token());
    std::future::pending().await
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
