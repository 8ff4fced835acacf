//! How long opening a session may take. Its steps share the time: the connect options, the look-up, the login, and the lease.

use std::time::Duration;

use tokio::time::Instant;

/// What a step still gets after one that has succeeded late: as much as without patience.
const LEAST: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// Without it, each step has a short limit of its own.
    pub(crate) limit: Option<Duration>,
    since: Instant,
}

impl Patience {
    pub(crate) fn begin(limit: Option<Duration>) -> Self {
        Self { limit, since: Instant::now() }
    }

    /// Returns the instant from which the limit counts for a step that begins now.
    pub(crate) fn next_step(self) -> Instant {
        let most_spent = self.limit.unwrap_or_default().saturating_sub(LEAST);
        Instant::now() - self.since.elapsed().min(most_spent)
    }
}
