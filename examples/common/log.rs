//! The log of the examples that are services. It is no part of `mod.rs`, so that the demo builds without a subscriber.

use tracing_subscriber::{filter::Targets, fmt, prelude::*};

/// Logs to stdout. Unlike `println!` and `fmt::init()`, this subscriber does not panic on a full disk.
pub(crate) fn init() {
    let parsed = std::env::var("RUST_LOG").unwrap_or("info".into()).parse::<Targets>();
    let filter = parsed.as_ref().cloned().unwrap_or(Targets::new().with_default(tracing::Level::INFO));
    tracing_subscriber::registry().with(fmt::layer().log_internal_errors(false)).with(filter).init();
    if let Err(error) = parsed {
        tracing::warn!(%error, "RUST_LOG is invalid, so the level is info");
    }
}
