//! The reasons to think that a login is lost. That it is slow is none, and other writes overtake it while etcd checks the password.
//!
//! 1. Its member is replaced.
//! 2. etcd has a new leader. A follower says nothing for 7 s if it has passed the login on to the old one.
//! 3. A proxy spreads the requests, and may have given the login to a member that hangs.
//!
//! Many logins can cause an election, or make a member look as if it hangs. So 2 counts only for the first attempt, and 3 needs
//! evidence after the first.

use etcd_client::Txn;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::link::Link;
use super::request_kind::RequestKind;
use super::times::{CALL_TIMEOUT, SILENCE_THRESHOLD};

/// Twice round three members.
const SPREAD_SAMPLES: usize = 6;

/// Travels with one attempt to log in.
#[derive(Clone)]
pub(super) struct LoginDoubt {
    pub(super) is_copy: bool,
    pub(super) raised: CancellationToken,
}

impl LoginDoubt {
    /// Watches the link that has just taken the attempt.
    pub(super) async fn raise_if_lost(self, link: &Link) {
        tokio::select! {
            () = link.health.replaced.cancelled() => {}
            true = self.is_lost_beyond(link) => {}
            () = keep_checking(link) => {}
        }
        self.raised.cancel();
    }

    /// Looks for the reasons 2 and 3.
    async fn is_lost_beyond(&self, link: &Link) -> bool {
        // Most logins end before that, and no election does.
        sleep(SILENCE_THRESHOLD).await;

        // The samples show whether several members answer, and whether one hangs.
        let asked = Instant::now();
        let mut samples: FuturesUnordered<_> = (0..SPREAD_SAMPLES).map(|_| raft_term(link)).collect();
        let first_term = samples.next().await.flatten();
        let limit = 2 * asked.elapsed() + SILENCE_THRESHOLD;
        let all_answer = timeout(limit, samples.all(async |term| term.is_some())).await == Ok(true);
        if link.health.spread.is_seen() {
            sleep_until(asked + SILENCE_THRESHOLD).await;
            return !self.is_copy || !all_answer;
        }

        while !self.is_copy && asked.elapsed() < CALL_TIMEOUT {
            sleep(SILENCE_THRESHOLD).await;
            if raft_term(link).await > first_term {
                return true;
            }
        }
        false
    }
}

/// Causes a health check now and then, for ever. A client that waits for its token may send nothing else.
async fn keep_checking(link: &Link) {
    loop {
        sleep(CALL_TIMEOUT).await;
        link.health.ask(RequestKind::Write);
    }
}

/// Each member answers an empty transaction by itself, and without a login.
async fn raft_term(link: &Link) -> Option<u64> {
    let header = link.client(None).await.ok()?.txn(Txn::new()).await.ok()?.take_header()?;
    link.health.read_header(&header.0);
    Some(header.raft_term())
}
