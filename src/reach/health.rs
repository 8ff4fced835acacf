//! Whether a member still answers on a connection.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use tonic::body::Body;

/// A member may owe an answer for this long, and for three times the longest that it took lately.
const SILENCE: Duration = Duration::from_millis(500);

/// Answers that take longer do not make the connection more patient: the member was frozen then.
const SLOWEST: Duration = Duration::from_secs(1);

/// Times are counted from here, in microseconds.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// What is known of a connection from the messages that passed.
#[derive(Debug, Default)]
pub(super) struct LinkHealth {
    /// The connection is closed, or its member cannot serve.
    over: AtomicBool,
    /// The member has lost its leader.
    leaderless: AtomicBool,
    /// When the oldest message left since the last answer, or 0.
    asked: AtomicU64,
    /// The longest time to an answer. It shrinks with each answer.
    slowest: AtomicU64,
}

impl LinkHealth {
    /// Notes that a message leaves.
    pub(super) fn ask(&self) {
        let _ = self.asked.compare_exchange(0, now(), Relaxed, Relaxed);
    }

    /// Notes an answer to any message.
    pub(super) fn hear(&self) {
        let asked = self.asked.swap(0, Relaxed);
        if asked > 0 {
            let slowest = self.slowest.load(Relaxed);
            let took = now().saturating_sub(asked).min(micros(SLOWEST));
            self.slowest.store(took.max(slowest - slowest / 64), Relaxed);
        }
    }

    /// Counts each message of a response as an answer.
    pub(super) fn listen(self: &Arc<Self>, body: Body) -> Body {
        let health = self.clone();
        Body::new(body.map_frame(move |frame| {
            health.hear();
            frame
        }))
    }

    pub(super) fn end(&self) {
        self.over.store(true, Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.load(Relaxed)
    }

    pub(super) fn set_leaderless(&self, leaderless: bool) {
        self.leaderless.store(leaderless, Relaxed);
    }

    pub(super) fn is_leaderless(&self) -> bool {
        self.leaderless.load(Relaxed)
    }

    /// Whether the next request may take this connection.
    pub(super) fn is_fit(&self) -> bool {
        let asked = self.asked.load(Relaxed);
        let owed = if asked == 0 { 0 } else { now().saturating_sub(asked) };
        !self.is_over() && !self.is_leaderless() && owed < micros(SILENCE) + 3 * self.slowest.load(Relaxed)
    }
}

fn now() -> u64 {
    micros(START.elapsed()) + 1
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
