//! `--timeout`: one limit for connecting and for waiting.

use std::time::Duration;

use tokio::time::Instant;

use crate::overtime;

/// The time that etcd has to answer, even if the user has set a shorter limit.
pub(super) const LEAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long after the limit etcd may still answer. A session's last try to open ends first, and names the reason.
const OVERTIME: Duration = overtime::OVERTIME.saturating_add(Duration::from_millis(50));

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

    /// Returns when the limit ends, if it ever does.
    pub(super) fn end(self) -> Option<Instant> {
        self.begun.checked_add(self.length?)
    }

    /// Returns how long to wait from now on.
    pub(super) fn remaining(self) -> Option<Duration> {
        self.length.map(|length| length.saturating_sub(self.begun.elapsed()))
    }

    /// Returns how long etcd may take to answer. Only a request that begins shortly before the limit, or after it, gets
    /// some of the overtime.
    pub(super) fn for_answer(self) -> Duration {
        let least = self.with_overtime().min(OVERTIME);
        self.with_overtime().saturating_sub(OVERTIME).max(least)
    }

    /// Returns how long a call may take that has this limit itself. All calls together get the overtime once, and
    /// before it a second at least, even if the limit is shorter.
    pub(super) fn with_overtime(self) -> Duration {
        let Some(length) = self.length else { return Duration::MAX };
        length.max(LEAST_ANSWER_TIMEOUT).saturating_add(OVERTIME).saturating_sub(self.begun.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_late_request_gets_what_is_left_of_the_overtime() {
        for (elapsed, for_answer, with_overtime) in [(0, 3000, 3450), (2900, 450, 550), (3300, 150, 150), (4000, 0, 0)]
        {
            let limit = TimeLimit::from_now(Some(Duration::from_secs(3)));
            tokio::time::advance(Duration::from_millis(elapsed)).await;
            assert_eq!(limit.for_answer().as_millis(), for_answer, "after {elapsed} ms");
            assert_eq!(limit.with_overtime().as_millis(), with_overtime, "after {elapsed} ms");
        }
    }
}
