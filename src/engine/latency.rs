//! How long etcd takes to answer, and so when a request is late. All times are [ticks](super::messages::TICK_INTERVAL).
//!
//! No fixed time would do. If all of etcd is slow, hedges have to wait for long, or they cause each other. If one member
//! hangs, they have to come soon, or its requests take all in-flight permits.

use super::messages::RequestId;

/// Ticks are coarse, so an answer that takes 1 ms can count as one tick, and one that takes 49 ms as none.
const MARGIN: u64 = 2;

/// A request is late after 1 s of ticks, even if the last answer has waited out a stall.
const LONGEST_WAIT: u64 = 20;

/// How far away etcd is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Distance {
    Near,
    /// Each request keeps its permit for long. Beside a member that hangs, the session cannot afford a late hedge.
    Far,
}

/// The time that the newest answered request has taken.
#[derive(Default)]
pub(super) struct AnswerTime {
    request: RequestId,
    ticks: u64,
}

impl AnswerTime {
    /// Ignores an answer that a later request has overtaken. It shows only that one member is slow.
    pub(super) fn note_answer(&mut self, request: RequestId, ticks: u64) {
        if request > self.request {
            *self = Self { request, ticks };
        }
    }

    /// Allows for two round trips, because the requests of a batch that is split need these.
    pub(super) fn is_late(&self, age: u64) -> bool {
        age >= LONGEST_WAIT.min(2 * self.ticks + MARGIN)
    }
}
