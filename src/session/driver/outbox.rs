//! Collects the requests that a busy session makes at the same moment, so that they can share a transaction.
//!
//! No request waits for an answer, a timer or a certain thread. If the session has no call on its way, a request goes
//! at once. Otherwise it lets the tasks run that are ready: one reply often wakes many of them, and each makes its next
//! request.

use std::mem::take;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use crate::engine::batch::Batch;
use crate::engine::messages::{Request, TICK_INTERVAL};
use crate::session::core::Core;
use crate::sync::lock;
use crate::workers::share_woken_task;

/// For so long, the spare thread leaves a step to a worker that is late already.
const LATE_WORKER_TIMEOUT: Duration = Duration::from_millis(1);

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
            self.launch_collected(batch);
        }
    }

    /// Runs `step` between two tasks of the user's runtime. If its only worker has not come to that within a tick, the
    /// spare thread runs the step.
    pub(super) fn run_on_worker(self: &Arc<Self>, step: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let for_worker = Arc::new(Mutex::new(Some(step)));
        let for_spare = for_worker.clone();
        let core = self.clone();
        self.spawn_behind_caller(async move {
            let Some(step) = lock(&for_worker).take() else {
                core.driver.outbox.missed_steps.fetch_sub(1, Relaxed);
                return;
            };
            step(&core);
        });
        if self.spare.is_none() {
            return;
        }
        let core = self.clone();
        self.spawn(async move {
            let missed_steps = &core.driver.outbox.missed_steps;
            sleep(if missed_steps.load(Relaxed) > 0 { LATE_WORKER_TIMEOUT } else { TICK_INTERVAL }).await;
            let Some(step) = lock(&for_spare).take() else { return };
            missed_steps.fetch_add(1, Relaxed);
            step(&core);
        });
    }
}
