//! Prints the crate's warnings that etcd cannot be reached, may be no cluster, refuses the session or was rewound, that
//! data slows a lock down, that a release, the reads of a queue or the lease directory fail, that a name repeats its
//! namespace, or that slots are missed or given up. For everything else the command has words of its own.

use std::fmt::Debug;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::output::Output;

/// Runs `work`, and prints warnings meanwhile. The session's thread only sends them, and never waits for the output.
pub(crate) async fn beside<T>(output: Output, work: impl Future<Output = T>) -> T {
    let (sender, mut warnings) = unbounded_channel();
    let wanted = Targets::new()
        .with_target("tenure::transport::warnings", Level::INFO)
        .with_target("tenure::client::kv", Level::WARN)
        .with_target("tenure::client::data_below", Level::WARN)
        .with_target("tenure::session::lease::dir", Level::WARN)
        .with_target("tenure::session::refused", Level::WARN)
        .with_target("tenure::session::release", Level::WARN)
        .with_target("tenure::session::standstill", Level::WARN)
        .with_target("tenure::namespace", Level::WARN)
        .with_target("tenure::once", Level::ERROR)
        .with_target("tenure::once::publish", Level::WARN);
    tracing_subscriber::registry().with(Forward(sender)).with(wanted).init();
    tokio::pin!(work);
    loop {
        tokio::select! {
            biased;
            Some(warning) = warnings.recv() => output.note(warning),
            done = &mut work => return done,
        }
    }
}

struct Forward(UnboundedSender<String>);

impl<S: Subscriber> Layer<S> for Forward {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut parts = Vec::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            parts.push(if field.name() == "message" { format!("{value:?}") } else { format!("{field} {value:?}") });
        });
        // The command may have ended.
        let _ = self.0.send(parts.join(", "));
    }
}
