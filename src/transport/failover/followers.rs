//! Which renewal streams follow the other requests to a new connection.
//!
//! 1. A few streams follow each move. The others stay, so that they do not fill the new connection.
//! 2. Those follow, too, once their member renews in a term of Raft that is past. A leader whose disk hangs goes on
//!    acknowledging renewals after it was replaced, while the new leader lets the leases expire.
//!    The price: they also leave a member that only lags, and can then fill the streams that a proxy allows.
//! 3. Each stream goes by its own replies, because a proxy may give each one to another member.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::slowness::SHORTEST_COMPARISON_PAUSE;
use crate::sync::lock;
use crate::transport::connection::route_facts::RouteFacts;
use crate::transport::times::ELECTION_TIMEOUT;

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

/// The term of Raft in the last renewal on the connection in use, and since when that has been the term. It is not the
/// highest one, because a restore begins the terms anew.
#[derive(Debug, Default)]
pub(crate) struct TermInUse(Option<(u64, Instant)>);

impl Followers {
    /// Completes when a stream that renews `lease` here is to follow the other requests.
    ///
    /// Streams that were opened shortly before the move may have filled this connection, and would fill the next one,
    /// too. So such a stream follows only if no other session has.
    pub(crate) async fn until_renewals_move(&self, lease: i64, outdated: &CancellationToken, facts: &RouteFacts) {
        let opened = Instant::now();
        self.left.cancelled().await;
        let most = if opened.elapsed() < SHORTEST_COMPARISON_PAUSE { 1 } else { MOST_FOLLOWERS };
        until_transfers_end(facts).await;
        let follows = self.try_follow(lease, most);
        if !follows {
            outdated.cancelled().await;
        }
    }

    /// Notes the `term` in the reply to a renewal on this connection. Cancels the stream's token `outdated` if the
    /// connection is left, and that term is past.
    pub(crate) fn note_term(&self, term: u64, outdated: &CancellationToken, in_use: &mut TermInUse) {
        if !self.left.is_cancelled() {
            in_use.note(term, Instant::now());
        } else if in_use.has_superseded(term, Instant::now()) {
            outdated.cancel();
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

impl TermInUse {
    fn note(&mut self, term: u64, now: Instant) {
        if self.0.is_none_or(|(known, _)| known != term) {
            self.0 = Some((term, now));
        }
    }

    /// Returns whether `term` is past. etcd fills a reply's header before it renews, so a renewal that has waited for
    /// an election shows the old term on a healthy member, too.
    fn has_superseded(&self, term: u64, now: Instant) -> bool {
        self.0.is_some_and(|(known, since)| term < known && since + ELECTION_TIMEOUT < now)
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
        let outdated = CancellationToken::new();
        let facts = RouteFacts::default();
        followers.left.cancel();
        let follows =
            [1, 2, 1, 2].map(|lease| followers.until_renewals_move(lease, &outdated, &facts).now_or_never().is_some());
        assert_eq!(follows, [true, false, true, false]);
    }
}
