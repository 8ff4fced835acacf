//! How long opening a session may take. Its steps share the time: the connect options, the look-up, the login, and the
//! lease.
//!
//! Each try for the lease has 5 s for its two writes, or half of the TTL if that is less. So a TTL above the default
//! does not help on a slow etcd. Further tries help if writes take about 2 s.

use std::time::Duration;

use tokio::time::Instant;

use crate::transport::CALL_TIMEOUT;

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

    /// Returns the instant from which the limit counts for a step that begins now. After a step that has succeeded
    /// late, the next one still gets as much time as without patience.
    pub(crate) fn next_step(self) -> Instant {
        let most_spent = self.limit.unwrap_or_default().saturating_sub(CALL_TIMEOUT);
        Instant::now() - self.since.elapsed().min(most_spent)
    }
}
