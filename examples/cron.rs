//! Three replicas of a service have the same schedule: a report is due every half second. Each report is sent by one of
//! them. The first try fails, and another replica takes over.
//!
//! ```text
//! cargo run --example cron
//! ```

mod common;
#[path = "common/log.rs"]
mod log;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use tenure::{ScheduledSlot, SessionBuilder};
use tokio_util::sync::CancellationToken;

const PERIOD: Duration = Duration::from_millis(500);
const REPORTS: usize = 4;

fn main() -> anyhow::Result<()> {
    let _log = log::init_log();
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let shutdown = &CancellationToken::new();
    let has_failed = &Cell::new(false);
    let sent = &RefCell::new(Vec::new());

    let replica = async |name| {
        let session = SessionBuilder::connect(&etcd.endpoints).identity(name).open().await?;
        let report = |slot: Arc<ScheduledSlot>| async move {
            anyhow::ensure!(has_failed.replace(true), "{name} cannot reach the mail server");
            tracing::info!("{name} sends the report of {}", humantime::format_rfc3339_millis(slot.due()));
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
