//! Since when the reads of a queue fail, so that the owner can warn of a queue that stands still.
//!
//! 1. The queue counts, and not a place, because timed waiters come and go.
//! 2. Only reads count that a place waits for. A [check](super::check) is small, and can be answered while these fail.
//! 3. The count begins anew with an answered read, with a grant, and when no place needs a read.

use crate::clock::Moment;
use crate::engine::messages::{Op, Request, RequestId};

#[derive(Clone, Copy, Default)]
pub(super) struct FailingReads {
    /// The failures of the requests up to this one do not count.
    forgiven: RequestId,
    since: Option<Moment>,
}

impl FailingReads {
    /// Notes when a request has failed. If it counts, returns since when the reads have failed.
    pub(super) fn note(&mut self, request: &Request, at: Moment) -> Option<Moment> {
        let is_read =
            matches!(request.op, Op::List(_) | Op::ListPart(..) | Op::Probe(_) | Op::ListOwn(_) | Op::CheckKind);
        if !is_read || request.id <= self.forgiven {
            return None;
        }
        Some(*self.since.get_or_insert(at))
    }

    pub(super) fn forgive(&mut self, last_sent: RequestId) {
        *self = Self { forgiven: last_sent, since: None };
    }
}
