//! Since when the reads of a queue fail, so that the owner can warn of a queue that stands still.
//!
//! 1. The queue counts, and not a place, because timed waiters come and go.
//! 2. Only reads count that a place waits for. A [check](super::check) is small, and can be answered while these fail.
//! 3. The count begins anew with an answered read, with a grant, and when no place waits or holds.

use super::{Context, Queue};
use crate::clock::Moment;
use crate::engine::messages::{Op, Request, RequestId};

#[derive(Clone, Copy, Default)]
pub(super) struct FailingReads {
    /// The failures of the requests up to this one do not count.
    forgiven: RequestId,
    since: Option<Moment>,
}

impl Op {
    /// Returns whether it is a read without which a queue stands still.
    pub(super) fn is_awaited_read(&self) -> bool {
        matches!(self, Self::List(_) | Self::ListPart(..) | Self::Probe(_) | Self::ListOwn(_) | Self::CheckKind)
    }
}

impl Queue {
    pub(in crate::engine) fn failed(&mut self, request: &Request, at: Moment) -> Option<Moment> {
        let FailingReads { forgiven, since } = &mut self.waits.failing_reads;
        if !request.op.is_awaited_read() || request.id <= *forgiven {
            return None;
        }
        Some(*since.get_or_insert(at))
    }

    pub(super) fn forgive_failed_reads(&mut self, context: &Context) {
        self.waits.failing_reads = FailingReads { forgiven: context.last_id, since: None };
    }
}
