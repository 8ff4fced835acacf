//! Whether the member behind a connection still serves. [`Unanswered`] has the rule; this applies it as time passes.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::request_kind::RequestKind;
use super::status_class::StatusClass;
use super::unanswered::{SILENCE, Unanswered};
use super::warnings;
use crate::error::explain;
use crate::sync::lock;

/// What is known of a connection from the messages that passed.
#[derive(Debug, Default)]
pub(super) struct LinkHealth {
    /// The connection is closed, or takes no further request.
    over: AtomicBool,
    unanswered: Mutex<Unanswered>,
    /// A wait for an answer has begun.
    asked: Notify,
    answered: Notify,
    /// Another member serves what this one has failed to. The watches on this connection end.
    pub(super) replaced: CancellationToken,
}

impl LinkHealth {
    /// Notes that a message leaves.
    pub(super) fn ask(&self, kind: RequestKind) {
        let begins_wait = self.unanswered().ask(kind, Instant::now());
        if begins_wait {
            self.asked.notify_one();
        }
    }

    /// Notes an answer of etcd.
    pub(super) fn hear(&self, kind: RequestKind) {
        let mut unanswered = self.unanswered();
        let was_reported = unanswered.is_reported();
        unanswered.hear(kind, Instant::now());
        let is_back = was_reported && !unanswered.is_reported();
        drop(unanswered);
        self.answered.notify_waiters();
        if is_back {
            warnings::way_is_back();
        }
    }

    /// Notes the error with which a request has ended.
    pub(super) fn judge(&self, kind: RequestKind, status: &Status) {
        match StatusClass::of(status) {
            StatusClass::Serves => self.hear(kind),
            StatusClass::Unavailable | StatusClass::Refuses => self.refuse(kind, status),
            StatusClass::Foreign | StatusClass::Broken => {}
        }
    }

    pub(super) fn refuse(&self, kind: RequestKind, status: &Status) {
        let refusal = explain(&status.clone().into());
        self.unanswered().refuse(kind, refusal, Instant::now());
        self.asked.notify_one();
    }

    pub(super) fn end(&self) {
        self.over.store(true, Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.load(Relaxed)
    }

    /// Returns whether the next request may take this connection.
    pub(super) fn is_fit(&self) -> bool {
        !self.is_over() && self.unanswered().due().is_none_or(|due| Instant::now() < due)
    }

    /// Completes when a kind of request is overdue.
    pub(super) async fn until_overdue(&self) {
        loop {
            let now = Instant::now();
            let due = self.unanswered().due();
            match due {
                None => self.asked.notified().await,
                Some(due) if due <= now => return,
                // Another kind may be asked for meanwhile, and be due earlier.
                Some(due) => sleep_until(due.min(now + SILENCE)).await,
            }
        }
    }

    /// Completes when the connection is fit again.
    pub(super) async fn until_fit(&self) {
        self.until(|| self.is_fit()).await;
    }

    /// Completes when a request of this kind may take the connection, although others may not.
    pub(super) async fn until_fit_for(&self, kind: RequestKind) {
        self.until(|| !self.is_over() && self.unanswered().admits(kind, Instant::now())).await;
    }

    /// Completes when the connection may only be slow: something is overdue, and nothing of that was refused.
    pub(super) async fn until_only_silent(&self) {
        self.until(|| !self.is_over() && self.unanswered().silent_since(Instant::now()).is_some()).await;
    }

    async fn until(&self, holds: impl Fn() -> bool) {
        loop {
            let answered = self.answered.notified();
            if holds() {
                return;
            }
            answered.await;
        }
    }

    pub(super) fn unanswered(&self) -> MutexGuard<'_, Unanswered> {
        lock(&self.unanswered)
    }
}
