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

/// What tokio shows of the turns of a worker. A task that asks for a turn may wait behind thousands of others.
#[derive(Clone, Copy)]
struct WorkerFigures {
    /// tokio updates it only after every 61 turns.
    busy: Duration,
    /// Others can add to these two, but only the worker takes from them.
    queued: usize,
    alive: usize,
}

impl WorkerFigures {
    fn of(runtime: &Handle) -> Self {
        let metrics = runtime.metrics();
        Self {
            busy: metrics.worker_total_busy_duration(0),
            queued: metrics.global_queue_depth(),
            alive: metrics.num_alive_tasks(),
        }
    }

    fn show_turn_since(self, earlier: Self) -> bool {
        self.busy > earlier.busy || self.queued < earlier.queued || self.alive < earlier.alive
    }
}

/// Returns whether the worker runs `probe` or any other task within `limit`.
async fn takes_turn(runtime: &Handle, probe: &mut JoinHandle<()>, limit: Duration) -> bool {
    let earlier = WorkerFigures::of(runtime);
    timeout(limit, probe).await.is_ok() || WorkerFigures::of(runtime).show_turn_since(earlier)
}

/// Keeps the rules above. Completes if the runtime is shut down while its worker hangs.
pub(super) async fn watch_worker(core: &Arc<Core>, ttl: Duration) {
    let interval = ttl / CHECKS_PER_TTL;
    loop {
        sleep(interval).await;
        let mut probe = core.runtime.spawn(async {});
        let mut checks = 0;
        while !takes_turn(&core.runtime, &mut probe, interval).await {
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
