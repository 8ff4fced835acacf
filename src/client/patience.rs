//! How long opening a session may take. Its steps share the time: the connect options, the look-up, the login, and the
//! lease.
//!
//! Each try for the lease has 5 s for its two writes, or half of the TTL if that is less. So a TTL above the default
//! does not help on a slow etcd. Further tries help if writes take about 2 s.

use std::time::Duration;

use tokio::time::Instant;

use super::overtime::OVERTIME;
use crate::transport::{CALL_TIMEOUT, RETRY_INTERVAL};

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

/// For how long a step is tried.
#[derive(Clone, Copy)]
pub(crate) struct StepLimit {
    pub(crate) begun: Instant,
    pub(crate) length: Duration,
}

impl StepLimit {
    pub(crate) fn left(self) -> Duration {
        self.length.saturating_sub(self.begun.elapsed())
    }

    /// Returns the time for a try that begins now. It is `wanted`, unless the overtime ends before that.
    pub(crate) fn for_try(self, wanted: Duration) -> Duration {
        wanted.min(self.length.saturating_add(OVERTIME).saturating_sub(self.begun.elapsed()))
    }

    /// Returns the pause before the next try, or `None` after the limit. It is `delay`, or lasts until the limit.
    ///
    /// For up to a [`RETRY_INTERVAL`] after a failed search, the transport only repeats its error. So no try comes that
    /// shortly before the last one.
    pub(crate) fn pause(self, delay: Duration) -> Option<Duration> {
        match self.left() {
            Duration::ZERO => None,
            left if delay + RETRY_INTERVAL < left => Some(delay),
            left => Some(left.max(RETRY_INTERVAL)),
        }
    }
}
