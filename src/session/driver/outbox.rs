//! Collects the requests that a busy session makes at the same moment, so that they can share a transaction.
//!
//! No request waits for an answer, a timer or a certain thread. If the session has no call on its way, a request goes
//! at once. Otherwise it lets the tasks run that are ready: one reply often wakes many of them, and each makes its next
//! request.

use std::mem::take;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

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
            self.run_on_worker(Self::send_collected);
            // This puts it behind the tasks that are ready. After `yield_now`, it would wait for a thread that may be
            // blocked.
            share_woken_task();
        }
    }

    fn send_collected(self: &Arc<Self>) {
        let outbox = &self.driver.outbox;
        let requests = take(&mut *lock(&outbox.collected));
        for batch in Batch::pack(requests, outbox.limit.load(Relaxed)) {
            self.launch(batch);
        }
    }

    /// Runs `step` between two tasks of the user's runtime. If its only worker has not come to that within a tick, the
    /// spare thread runs the step.
    pub(super) fn run_on_worker(self: &Arc<Self>, step: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let core = self.clone();
        let step = Arc::new(Mutex::new(Some(step)));
        let run_once = move || {
            let step = lock(&step).take();
            if let Some(step) = step {
                step(&core);
            }
        };
        let run_late = run_once.clone();
        self.spawn_behind_caller(async move { run_once() });
        if self.spare.is_some() {
            self.spawn(async move {
                sleep(TICK_INTERVAL).await;
                run_late();
            });
        }
    }
}
