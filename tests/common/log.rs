//! What the crate logs.

use std::io::Write;
use std::sync::{Arc, LazyLock, Mutex};

use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;

/// Everything that is logged while it is the writer of a subscriber.
#[derive(Clone)]
pub(crate) struct Log(pub(crate) Arc<Mutex<Vec<u8>>>);

/// While a process has only one subscriber, `tracing` asks the thread that first reaches an event whether anybody wants
/// it, and remembers the answer. That may be the thread of a test that does not listen. So this keeps a second one.
pub(crate) fn listen_beside_other_tests() {
    static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::new()));
    LazyLock::force(&SECOND);
}

impl Log {
    /// Collects what this thread logs, until the guard is dropped.
    pub(crate) fn of_thread() -> (Self, DefaultGuard) {
        let log = Self::default();
        let subscriber = tracing_subscriber::fmt().with_writer(log.clone()).finish();
        (log, tracing::subscriber::set_default(subscriber))
    }

    /// Does the same for the lines of one target alone, down to DEBUG.
    pub(crate) fn of_target(target: &str) -> (Self, DefaultGuard) {
        let log = Self::default();
        let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(log.clone());
        let wanted = Targets::new().with_target(target, Level::DEBUG);
        (log, tracing::subscriber::set_default(tracing_subscriber::registry().with(lines).with(wanted)))
    }

    pub(crate) fn written(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().unwrap()).into_owned()
    }
}

impl Default for Log {
    fn default() -> Self {
        listen_beside_other_tests();
        Self(Arc::default())
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}
