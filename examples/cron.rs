//! Three replicas of a service have the same schedule: a report is due every half second. Each report is sent by one of
//! them. The first try fails, and another replica takes over.
//!
//! ```text
//! cargo run --example cron
//! ```

mod common;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use tenure::{ScheduledSlot, SessionBuilder};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

const PERIOD: Duration = Duration::from_millis(500);
const REPORTS: usize = 4;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Unlike `fmt::init()`, this subscriber does not panic on a full disk.
    let filter: Targets = std::env::var("RUST_LOG").unwrap_or("info".into()).parse()?;
    tracing_subscriber::registry().with(fmt::layer().log_internal_errors(false)).with(filter).init();

    let etcd = common::etcd().await?;
    let shutdown = &CancellationToken::new();
    let has_failed = &Cell::new(false);
    let sent = &RefCell::new(Vec::new());

    let replica = async |name| {
        let session = SessionBuilder::connect(&etcd.endpoints).identity(name).open().await?;
        let report = |slot: Arc<ScheduledSlot>| async move {
            anyhow::ensure!(has_failed.replace(true), "{name} cannot reach the mail server");
            println!("{name} sends the report of {}", humantime::format_rfc3339_millis(slot.due()));
            sent.borrow_mut().push(slot.due());
            if sent.borrow().len() == REPORTS {
                shutdown.cancel();
            }
            Ok(())
        };
        session.once("examples/report").claim_every(PERIOD)?.run(shutdown.clone(), report).await?;
        session.close().await
    };
    tokio::try_join!(replica("api-1"), replica("api-2"), replica("api-3"))?;
    anyhow::ensure!(sent.take().is_sorted_by(|earlier, later| earlier < later), "a report was sent twice");
    Ok(())
}
