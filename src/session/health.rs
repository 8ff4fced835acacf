//! The state of a session's lease.

use tokio::sync::watch;

use crate::clock::Deadline;
use crate::error::Loss;
use crate::telemetry::Counted;

/// The state of a session's lease, which [`Session::health`](crate::Session::health) reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// etcd acknowledges the renewals.
    ///
    /// This does not show that you still lead. A term whose [`ending`](crate::Leadership::ending) has fired in jeopardy
    /// ends, although the session is safe again.
    Safe,
    /// etcd has acknowledged no renewal for two thirds of the TTL. The session still holds its locks. They are lost at
    /// this deadline, unless a renewal succeeds before.
    Jeopardy(Deadline),
    /// The lease is lost, with all locks. The session requests a new one, and is `Safe` again when it has it. After
    /// [`Loss::Closed`] it does not.
    Lost(Loss),
}

impl Health {
    /// Returns whether etcd acknowledges the renewals.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        matches!(self, Self::Safe)
    }
}

/// Shows the health of a session in the metrics, until the session is closed.
pub(super) async fn report(mut health: watch::Receiver<Health>) {
    loop {
        let label = match *health.borrow_and_update() {
            Health::Safe => "safe",
            Health::Jeopardy(_) => "jeopardy",
            Health::Lost(Loss::Closed) => return,
            Health::Lost(_) => "lost",
        };
        let _counted = Counted::session(label);
        if health.changed().await.is_err() {
            return;
        }
    }
}
