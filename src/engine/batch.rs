//! Lets the requests of several queues share one transaction. That costs etcd a fraction of the single requests.
//!
//! 1. A batch creates keys, or it deletes keys. So a deletion depends on no condition.
//! 2. It has at most one request of each queue. Two keys of one queue would get the same create revision, and so no
//!    order.
//! 3. It has the conditions of all its requests, and does nothing unless all are true. Then each request is sent alone.
//!    The same happens if etcd refuses the batch. So no request fails because of another.
//! 4. The condition of a try is false whenever its name is taken. So tries share a batch only with tries, which want
//!    all their names or none. Such a batch is never split.
//! 5. No write is in a nested transaction. Before 3.4.42, 3.5.28 and 3.6.9, etcd checks no permissions in a nested one.

use std::sync::Arc;

use etcd_client::{Txn, TxnOp, TxnOpResponse, TxnResponse};

use super::messages::{EnterMode, Failure, Op, Reply, Request};
use super::wire::{Branch, Call, Response};

/// Requests that go to etcd in one call. A single request is sent as it is.
#[derive(Debug)]
pub(crate) struct Batch {
    requests: Vec<Arc<Request>>,
}

/// What etcd has done with a batch.
#[derive(Debug)]
pub(crate) enum BatchReply {
    /// In the order of the requests.
    Each(Vec<Reply>),
    /// Each request has to be sent alone: a condition is false, or etcd refuses something.
    Split,
}

impl Request {
    /// Returns how many operations the request adds to a batch, or `None` if it is always sent alone.
    pub(crate) fn operations(&self) -> Option<usize> {
        match &self.op {
            // Each hedge has its own chance to miss a member that hangs.
            _ if self.is_hedge => None,
            Op::Enter { mode: EnterMode::WithoutList, .. } => Some(1),
            Op::Enter { .. } => Some(2),
            Op::Leave { keys, voids: false } => Some(keys.len()),
            _ => None,
        }
    }

    pub(crate) fn is_try(&self) -> bool {
        matches!(self.op, Op::Enter { mode: EnterMode::IfNoneAfter(_), .. })
    }

    fn can_share_with(&self, other: &Self) -> bool {
        match (&self.op, &other.op) {
            _ if self.operations().is_none() || other.operations().is_none() => false,
            _ if self.config.lease != other.config.lease => false,
            _ if self.is_try() != other.is_try() => false,
            (Op::Enter { .. }, Op::Enter { .. }) => self.session_key_revision == other.session_key_revision,
            (Op::Leave { .. }, Op::Leave { .. }) => true,
            _ => false,
        }
    }
}

impl Batch {
    pub(crate) fn of(request: Arc<Request>) -> Self {
        Self { requests: vec![request] }
    }

    /// Packs requests into batches with up to `limit` operations.
    pub(crate) fn pack(requests: Vec<Arc<Request>>, limit: usize) -> Vec<Self> {
        let mut batches: Vec<Self> = Vec::new();
        for request in requests {
            let newest_alike = batches.iter_mut().rev().find(|batch| batch.requests[0].can_share_with(&request));
            match newest_alike {
                Some(batch) if batch.can_take(&request, limit) => batch.requests.push(request),
                _ => batches.push(Self::of(request)),
            }
        }
        batches
    }

    fn can_take(&self, request: &Request, limit: usize) -> bool {
        let has_its_queue = self.requests.iter().any(|other| other.name.prefix() == request.name.prefix());
        !has_its_queue && request.operations().is_some_and(|more| self.operations() + more <= limit)
    }

    pub(crate) fn operations(&self) -> usize {
        self.requests.iter().filter_map(|request| request.operations()).sum()
    }

    pub(crate) fn deletes(&self) -> bool {
        matches!(self.requests[0].op, Op::Leave { .. })
    }

    fn tries(&self) -> bool {
        self.requests[0].is_try()
    }

    pub(crate) fn requests(&self) -> &[Arc<Request>] {
        &self.requests
    }

    pub(crate) fn encode(&self) -> Call {
        if let [only] = self.requests() {
            return only.encode();
        }
        let mut conditions = Vec::new();
        let mut then = Vec::new();
        for request in &self.requests {
            match &request.op {
                Op::Enter { key, value, mode } => {
                    if conditions.is_empty() {
                        conditions.push(request.session_key_is_unchanged());
                    }
                    conditions.extend(request.may_enter(key, *mode));
                    then.extend(request.list_and_put(key, value, *mode));
                }
                Op::Leave { keys, .. } => then.extend(keys.iter().map(|key| TxnOp::delete(key.to_vec(), None))),
                _ => unreachable!("{request:?} is sent alone"),
            }
        }
        let otherwise = self.requests.iter().filter(|request| request.is_try()).map(|request| request.list_holders());
        Call::Txn(Txn::new().when(conditions).and_then(then).or_else(otherwise.collect::<Vec<_>>()))
    }

    /// Returns `None` if the response is incomplete.
    pub(crate) fn decode(&self, response: &Response) -> Option<BatchReply> {
        match (self.requests(), response) {
            ([only], _) => Some(BatchReply::Each(vec![only.decode(response)?])),
            (_, Response::Txn(txn)) if txn.succeeded() => self.share_out(txn).map(BatchReply::Each),
            (_, Response::Txn(txn)) if self.tries() => self.decline(txn).map(BatchReply::Each),
            (_, Response::Txn(_)) => Some(BatchReply::Split),
            (_, Response::Get(_) | Response::Delete(_)) => None,
        }
    }

    /// Returns what a failure of the call means for the requests.
    pub(crate) fn fail(&self, failure: Failure) -> BatchReply {
        // If its database is full, etcd before 3.5.7 refuses every transaction. It still deletes single keys.
        let is_retryable_alone = failure == Failure::Never || failure == Failure::Full && self.deletes();
        let each = |reply: &dyn Fn() -> Reply| BatchReply::Each(self.requests.iter().map(|_| reply()).collect());
        if !is_retryable_alone || self.requests.len() == 1 {
            return each(&|| Reply::Failed(failure));
        }
        if self.tries() { each(&|| Reply::Declined(Vec::new())) } else { BatchReply::Split }
    }

    fn decline(&self, txn: &TxnResponse) -> Option<Vec<Reply>> {
        let at = txn.header()?.revision();
        let mut responses = txn.op_responses().into_iter();
        let decline = |request: &Arc<Request>| match responses.next()? {
            TxnOpResponse::Get(holders) => Some(Reply::Declined(request.listing(&holders, at).keys)),
            _ => None,
        };
        self.requests.iter().map(decline).collect()
    }

    fn share_out(&self, txn: &TxnResponse) -> Option<Vec<Reply>> {
        let at = txn.header()?.revision();
        let mut rest = txn.op_responses();
        let mut replies = Vec::with_capacity(self.requests.len());
        for request in self.requests.iter().rev() {
            let own = rest.split_off(rest.len().checked_sub(request.operations()?)?);
            replies.push(request.decode_txn(at, Branch::Then, own)?);
        }
        replies.reverse();
        Some(replies)
    }
}
