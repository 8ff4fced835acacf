//! `--timeout`: one limit for connecting and for waiting.

use std::time::Duration;

use tokio::time::Instant;

/// The time that etcd has to answer, even if the user has set a shorter limit.
pub(super) const LEAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct TimeLimit {
    /// `None` if the user has set no limit.
    pub(super) length: Option<Duration>,
    begun: Instant,
}

impl TimeLimit {
    pub(super) fn from_now(length: Option<Duration>) -> Self {
        Self { length, begun: Instant::now() }
    }

    /// Returns how long to wait from now on.
    pub(super) fn remaining(self) -> Option<Duration> {
        self.length.map(|length| length.saturating_sub(self.begun.elapsed()))
    }

    /// Returns how long etcd may take to answer: in all a second at least, even if the limit is shorter.
    pub(super) fn for_answer(self) -> Duration {
        self.length
            .map_or(Duration::MAX, |length| length.max(LEAST_ANSWER_TIMEOUT).saturating_sub(self.begun.elapsed()))
    }
}
