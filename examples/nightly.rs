//! A job that one of several replicas runs each night, at midnight UTC. If it fails, another replica tries again.
//!
//! A schedule skips a night on which all tries fail, or no replica runs. So the job keeps a cursor, the last finished
//! day, and the next run does every day since then.
//!
//! ```text
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example nightly
//! ```

use std::sync::Arc;
use std::time::Duration;
use std::time::UNIX_EPOCH;

use tenure::ScheduledSlot;
use tenure::etcd_client::{Client, Txn, TxnOp};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

const DAY: Duration = Duration::from_hours(24);

/// The last finished day, counted from 1970. Not below `report/`, where it would stand in the job's queue.
const CURSOR: &str = "report-cursor";

fn main() -> anyhow::Result<()> {
    let _log = init_log(); // the schedule logs the errors of `report`
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let endpoints = std::env::var("ETCD_ENDPOINTS").unwrap_or("localhost:2379".into());
    let session = tenure::Session::connect(endpoints).await?;
    let schedule = session.once("report").claim_every(DAY)?;
    let ran = schedule.run(shutdown()?, |slot| catch_up(session.client(), slot)).await;
    let closed = session.close().await;
    Ok(ran.and(closed)?)
}

async fn catch_up(mut client: Client, slot: Arc<ScheduledSlot>) -> anyhow::Result<()> {
    let today = slot.due().duration_since(UNIX_EPOCH)?.as_secs() / DAY.as_secs();
    let finish = |day: u64| slot.txn(Txn::new().and_then([TxnOp::put(CURSOR, day.to_string(), None)]));
    let finished = match client.get(CURSOR, None).await?.kvs().first() {
        Some(cursor) => cursor.value_str()?.parse()?,
        // The first slot writes it before the work. Otherwise a failure would lose this day.
        None => finish(today - 1).await.map(|_| today - 1)?,
    };
    // A clock that was ahead has moved it. Without this error, each night until then would do nothing, and succeed.
    anyhow::ensure!(
        finished <= today + 1,
        "the cursor is at day {finished}, but today is day {today}: \
         set the key {CURSOR} to the last day that was really reported"
    );
    for day in finished + 1..=today {
        report(day, &slot).await?;
        finish(day).await?;
    }
    Ok(())
}

/// After a crash, a day can come twice. So use it as an idempotency key.
async fn report(day: u64, slot: &ScheduledSlot) -> anyhow::Result<()> {
    tracing::info!("sending the report of day {day}, fenced by {}", slot.token());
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
