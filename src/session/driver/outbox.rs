//! Collects the requests that a busy session makes at the same moment, so that they can share a transaction.
//!
//! No request waits for an answer, a timer or a certain thread. If the session has no call on its way, a request goes
//! at once. Otherwise it lets the tasks run that are ready: one reply often wakes many of them, and each makes its next
//! request.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::sleep;

use crate::engine::batch::Batch;
use crate::engine::messages::{Request, TICK_INTERVAL};
use crate::session::core::Core;
use crate::sync::lock;
use crate::workers::share_woken_task;

impl Core {
    pub(super) fn post(self: &Arc<Self>, request: Arc<Request>) {
        let outbox = &self.driver.outbox;
        // Tries in one batch would hold all or none.
        if request.operations().is_none() || request.is_try() || outbox.calls.load(Relaxed) == 0 {
            return self.launch(Batch::of(request));
        }
        let mut collected = lock(&outbox.collected);
        collected.push(request);
        let is_first = collected.len() == 1;
        drop(collected);
        if is_first {
            self.spawn_behind_caller(self.clone().send_collected());
            // This puts it behind the tasks that are ready. After `yield_now`, it would wait for a thread that may be
            // blocked.
            share_woken_task();
            if self.spare.is_some() {
                self.spawn(self.clone().send_if_blocked());
            }
        }
    }

    async fn send_collected(self: Arc<Self>) {
        for batch in self.take_collected() {
            // A reply on the spare thread would wake its callers one by one, and their next batches would be tiny.
            self.spawn_behind_caller(self.begin_call(batch));
        }
    }

    /// Sends the requests if the caller blocks the only worker.
    async fn send_if_blocked(self: Arc<Self>) {
        sleep(TICK_INTERVAL).await;
        for batch in self.take_collected() {
            self.launch(batch);
        }
    }

    fn take_collected(&self) -> Vec<Batch> {
        let outbox = &self.driver.outbox;
        let requests = take(&mut *lock(&outbox.collected));
        Batch::pack(requests, outbox.limit.load(Relaxed))
    }
}
