//! Ends a connection whose ping has no answer in time, unless a login is on its way there, or its sessions recover.
//!
//! An overloaded etcd answers pings late, too. To end the connection then would waste its work.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::transport::failover::health::LinkHealth;

/// While a request is open, hyper pings after a silence of `interval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PingTimes {
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
}

pub(crate) struct PingTimer {
    times: PingTimes,
    timer: Pin<Box<Sleep>>,
    has_pinged: bool,
}

impl PingTimer {
    pub(crate) fn new(times: PingTimes) -> Self {
        Self { times, timer: Box::pin(sleep(times.interval)), has_pinged: false }
    }

    /// Any bytes count as an answer.
    pub(crate) fn on_bytes(&mut self) {
        self.restart(Instant::now());
    }

    fn restart(&mut self, silent_since: Instant) {
        self.has_pinged = false;
        self.timer.as_mut().reset(silent_since + self.times.interval);
    }

    /// The timeout counts from the ping, which is late if the process was paused.
    pub(crate) fn poll_timeout(&mut self, health: &LinkHealth, cx: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            // hyper puts its ping off whenever somebody reads a message, however long ago that has arrived.
            let last_read = health.unanswered().last_answer();
            if let Some(read) = last_read.filter(|read| read.elapsed() < self.times.interval) {
                self.restart(read);
                continue;
            }
            if self.has_pinged && !waits_longer(health) {
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "operation timed out"));
            }
            self.has_pinged = !health.open_requests.is_empty();
            self.timer.set(sleep(self.times.timeout));
        }
    }
}

/// A recovery does not keep the user's streams on a connection that seems dead.
fn waits_longer(health: &LinkHealth) -> bool {
    let has_users_streams = !health.is_dead.is_closed();
    !health.open_logins.is_empty() || health.facts.recoveries.all_last() && !has_users_streams
}
