//! Checks the watches by reads, because etcd can lose an event while its stream passes every test.
//!
//! 1. A *round* begins once per TTL, by the clock. Silence would be no sign: other keys can keep a watch busy.
//! 2. It sends [`REQUESTS_PER_ROUND`] at most. The next round goes on where it has stopped, so all get their turn.
//! 3. It is left out while the [`poll`](super::poll) reads instead. As for that, etcd must have acknowledged a renewal
//!    in the last half of a TTL, and the lease must be safe.
//! 4. It is also left out if the session's last call was late. Sessions that opened together check together, and would
//!    add to the backlog of an overloaded etcd. A distant etcd is always late, so at most [`MAX_LATE_ROUNDS`] in a row
//!    are left out for that reason.
//! 5. A request that fails is dropped. No caller hears of it, and it takes nothing from the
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

const MAX_LATE_ROUNDS: u32 = 3;

/// A round begins so long before a whole number of TTLs has passed. A user's test on a paused clock acts at round
/// times, and a check must not use up the fault that it prepares then.
const ROUND_LEAD: Duration = Duration::from_millis(263);

pub(super) async fn run(core: &Arc<Core>) {
    let mut rounds = interval_at(Instant::now() + core.ttl.saturating_sub(ROUND_LEAD), core.ttl);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut next = WatcherPosition::default();
    let mut late_rounds = 0;
    loop {
        rounds.tick().await;
        let Some(obstacle) = obstacle(core, late_rounds) else {
            late_rounds = 0;
            next = send_round(core, next);
            continue;
        };
        late_rounds += u32::from(obstacle == RoundObstacle::LateCall);
        // One watcher is that of the session key, which has no check.
        if core.watches.watchers().len() > 1 {
            tracing::debug!(target: "tenure::check", reason = obstacle.as_str(), "a round of checks is left out");
        }
    }
}

/// Why a round is left out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RoundObstacle {
    NoRenewal,
    Trouble,
    NoWatch,
    LateCall,
}

impl RoundObstacle {
    fn as_str(self) -> &'static str {
        match self {
            Self::NoRenewal => "etcd has acknowledged no recent renewal",
            Self::Trouble => "the session is in an outage, in a recovery or in jeopardy",
            Self::NoWatch => "no watch has started",
            Self::LateCall => "the last call was late",
        }
    }
}

/// Since the last round that was sent, `late_rounds` were left out after a late call.
fn obstacle(core: &Core, late_rounds: u32) -> Option<RoundObstacle> {
    let is_renewed = core.present_lease().is_some_and(|lease| Moment::now().since(lease.sent()) < lease.ttl / 2);
    if !is_renewed {
        Some(RoundObstacle::NoRenewal)
    } else if !core.is_untroubled() {
        Some(RoundObstacle::Trouble)
    } else if !core.watches.has_started() {
        Some(RoundObstacle::NoWatch)
    } else if core.budget.was_last_call_late() && late_rounds < MAX_LATE_ROUNDS {
        Some(RoundObstacle::LateCall)
    } else {
        None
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
