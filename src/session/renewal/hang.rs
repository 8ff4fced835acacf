//! Watches the only worker of a runtime, while the spare thread renews the lease.
//!
//! 1. Only a hold keeps the lease of a worker that hangs. Otherwise the session's waiters would get locks under which
//!    nobody works, and keep them for ever.
//! 2. A worker hangs if it has taken no turn for a TTL. One that is only far behind takes turns.
//! 3. The TTL is counted in checks. So a process that was stopped as a whole does not seem to hang.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::error::Loss;
use crate::session::core::Core;
use crate::workers::spare::is_abandoned;

const CHECKS_PER_TTL: u32 = 6;

/// Asks whether a worker takes a turn.
struct WorkerProbe<'a> {
    runtime: &'a Handle,
    task: JoinHandle<()>,
    /// The task may wait behind thousands of others. tokio updates this figure after every 61 of them.
    busy: Duration,
}

impl<'a> WorkerProbe<'a> {
    fn of(runtime: &'a Handle) -> Self {
        Self { runtime, busy: runtime.metrics().worker_total_busy_duration(0), task: runtime.spawn(async {}) }
    }

    async fn is_answered_within(&mut self, limit: Duration) -> bool {
        let has_run = timeout(limit, &mut self.task).await.is_ok();
        has_run || self.runtime.metrics().worker_total_busy_duration(0) != self.busy
    }
}

/// Keeps the rules above. Completes if the runtime is shut down while its worker hangs.
pub(super) async fn watch_worker(core: &Arc<Core>, ttl: Duration) {
    let interval = ttl / CHECKS_PER_TTL;
    loop {
        sleep(interval).await;
        let mut probe = WorkerProbe::of(&core.runtime);
        let mut checks = 0;
        while !probe.is_answered_within(interval).await {
            if is_abandoned(&core.runtime) {
                return;
            }
            checks += 1;
            if checks == CHECKS_PER_TTL {
                core.worker_hangs.send_replace(true);
                tracing::warn!(
                    identity = &*core.identity,
                    ?ttl,
                    "a task has blocked the only worker for one TTL: until it runs again, the session keeps its lease only for a lock that it holds"
                );
            }
            if checks >= CHECKS_PER_TTL {
                end_lease_without_hold(core);
            }
        }
        core.worker_hangs.send_replace(false);
    }
}

fn end_lease_without_hold(core: &Arc<Core>) {
    if let Some(lease) = core.present_lease()
        && !core.has_hold()
    {
        lease.end(Loss::Expired);
        lease.revoke_when_unused();
    }
}
