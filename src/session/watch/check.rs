//! Checks the watches by reads, because etcd can lose an event while its stream passes every test.
//!
//! 1. A *round* begins once per TTL, by the clock. Silence would be no sign: other keys can keep a watch busy.
//! 2. It sends [`REQUESTS_PER_ROUND`] at most. The next round goes on where it has stopped, so all get their turn.
//! 3. It is left out while the [`poll`](super::poll) reads instead. As for that, etcd must have acknowledged a renewal
//!    in the last half of a TTL, and the lease must be safe.
//! 4. A request that fails is dropped. No caller hears of it, and it takes nothing from the
//!    [budget](crate::client::budget).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::WatcherPosition;
use crate::clock::Moment;
use crate::engine::messages::CheckProgress;
use crate::error::{CallError, Verdict};
use crate::session::core::Core;

const REQUESTS_PER_ROUND: usize = 32;

/// A round begins so long before a whole number of TTLs has passed. A user's test on a paused clock acts at round
/// times, and a check must not use up the fault that it prepares then.
const ROUND_LEAD: Duration = Duration::from_millis(263);

pub(super) async fn run(core: &Arc<Core>) {
    let mut rounds = interval_at(Instant::now() + core.ttl.saturating_sub(ROUND_LEAD), core.ttl);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut next = WatcherPosition::default();
    loop {
        rounds.tick().await;
        let is_renewed = core.present_lease().is_some_and(|lease| Moment::now().since(lease.sent()) < lease.ttl / 2);
        if is_renewed && core.is_untroubled() && core.watches.has_started() {
            next = send_round(core, next);
        }
    }
}

/// Gives each watcher its turn, from the `first` on. Returns where the next round begins.
fn send_round(core: &Core, first: WatcherPosition) -> WatcherPosition {
    let mut left = REQUESTS_PER_ROUND;
    let mut watchers = core.watches.watchers();
    let earlier = watchers.partition_point(|(position, ..)| *position < first);
    watchers.rotate_left(earlier);
    for (position, scope, watcher) in watchers {
        loop {
            if left == 0 {
                return position;
            }
            let progress = watcher.clone().check(&position.key, scope);
            left -= usize::from(progress != CheckProgress::NotDue);
            if progress != CheckProgress::SentOneOfMore {
                break;
            }
        }
    }
    first
}

impl Core {
    /// Logs why a check has failed. If its token has expired, logs in for the next check.
    pub(in crate::session) async fn prepare_next_check(&self, error: &CallError) {
        tracing::debug!(target: "tenure::check", %error, "a check failed");
        if error.verdict() == Verdict::Reauthenticate {
            let _ = self.reauthenticate().await;
        }
    }
}
