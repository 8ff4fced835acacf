//! Warns of a queue whose reads fail while the lease is renewed. Its keys block others, and a caller without a time
//! limit would never hear of that.

use std::sync::Arc;

use super::state::RunningEngine;
use crate::clock::Moment;
use crate::engine::messages::Request;
use crate::session::core::Core;

impl Core {
    /// Accounts for a request that has failed. Warns if the reads of its queue have failed for one TTL without an
    /// outage, and once in a TTL at most.
    pub(super) fn warn_of_standstill(self: &Arc<Self>, request: &Request, cause: &str) {
        let now = Moment::now();
        let outage = self.outage.last_moment();
        let is_due = self.report(|RunningEngine { engine, lease, warned, .. }| {
            let Some(since) = engine.failed(request, now) else { return false };
            let is_due = [Some(since), outage, *warned].into_iter().flatten().all(|at| now.since(at) >= lease.ttl);
            if is_due {
                *warned = Some(now);
            }
            is_due
        });
        if is_due == Some(true) {
            tracing::warn!(
                target: "tenure::session::standstill",
                name = request.name.as_str(),
                cause,
                "a queue stands still: its reads fail while the lease is renewed"
            );
        }
    }
}
