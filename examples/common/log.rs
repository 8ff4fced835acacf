//! The log of the examples that are services. It is no part of `mod.rs`, so that the demo builds without a subscriber.

use std::time::Duration;

use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::{filter::Targets, fmt, prelude::*};

/// Logs to stdout. Unlike `println!` and `fmt::init()`, this neither waits for a reader nor panics on a full disk.
pub(crate) struct Log(Option<WorkerGuard>);

pub(crate) fn init_log() -> Log {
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
