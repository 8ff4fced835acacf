//! Which renewal streams follow the other requests to a new connection.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::slowness::SHORTEST_COMPARISON_PAUSE;
use crate::sync::lock;
use crate::transport::connection::route_facts::RouteFacts;

/// A large value that has travelled so shortly before a move may have caused it.
const RECENT_TRANSFER_THRESHOLD: Duration = Duration::from_secs(2);

/// After such a move, the renewals follow when no large value has travelled for so long.
const PAUSE_AFTER_TRANSFERS: Duration = Duration::from_secs(30);

/// The renewals of so many sessions follow a move. One notices a hang for all sessions of a client, but it may close.
/// Many would use up the streams or requests that a proxy allows a connection, and so cause the next move.
const MOST_FOLLOWERS: usize = 8;

/// The renewal streams of one connection.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    /// No new request takes this connection, for whatever reason.
    pub(crate) left: CancellationToken,
    /// The leases whose renewals have followed the other requests since then.
    leases: Mutex<BTreeSet<i64>>,
}

impl Followers {
    /// Completes when a stream that renews `lease` here is to follow the other requests. Only the first few do.
    ///
    /// Streams that were opened shortly before the move may have filled this connection, and would fill the next one,
    /// too. So such a stream follows only if no other session has.
    pub(crate) async fn until_renewals_move(&self, lease: i64, facts: &RouteFacts) {
        let opened = Instant::now();
        self.left.cancelled().await;
        let most = if opened.elapsed() < SHORTEST_COMPARISON_PAUSE { 1 } else { MOST_FOLLOWERS };
        until_transfers_end(facts).await;
        let follows = self.try_follow(lease, most);
        if !follows {
            pending().await
        }
    }

    /// Returns whether `lease` has a place among the first `most` followers. Its streams share that place, because one
    /// that stayed could overtake the others.
    fn try_follow(&self, lease: i64, most: usize) -> bool {
        let mut followers = lock(&self.leases);
        if followers.len() < most {
            followers.insert(lease);
        }
        followers.contains(&lease)
    }
}

/// Renewals do not follow large values: they would be overdue behind each one, and each time the session would move
/// again.
async fn until_transfers_end(facts: &RouteFacts) {
    let last_transfer = |within| facts.transfers().last(Instant::now()).filter(|last| last.elapsed() < within);
    if last_transfer(RECENT_TRANSFER_THRESHOLD).is_none() {
        return;
    }
    while let Some(last) = last_transfer(PAUSE_AFTER_TRANSFERS) {
        sleep_until(last + PAUSE_AFTER_TRANSFERS).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// A session has several streams while answers are late.
    #[tokio::test(start_paused = true)]
    async fn the_streams_of_one_lease_follow_together() {
        let followers = Followers::default();
        let facts = RouteFacts::default();
        followers.left.cancel();
        let follows = [1, 2, 1, 2].map(|lease| followers.until_renewals_move(lease, &facts).now_or_never().is_some());
        assert_eq!(follows, [true, false, true, false]);
    }
}
