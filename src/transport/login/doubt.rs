//! The reasons to think that a login is lost. That it is slow is none, and other writes overtake it while etcd checks
//! the password.
//!
//! 1. Its member is replaced, and fails a write that the new one serves promptly. While all members are busy with
//!    passwords, they replace each other by chance.
//! 2. etcd has a new leader. A follower says nothing for 7 s if it has passed the login on to the old one.
//! 3. A proxy spreads the requests, and may have given the login to a member that hangs.
//!
//! Many logins can cause an election, or make a member look as if it hangs. So 2 counts only for the first attempt, and
//! 3 needs evidence after the first.

use etcd_client::Txn;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::transport::connection::caller::Origin;
use crate::transport::connection::link::Link;
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::links::Links;
use crate::transport::times::{CALL_TIMEOUT, SILENCE_THRESHOLD};

/// Twice round three members.
const SPREAD_SAMPLES: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginAttempt {
    First,
    Copy,
}

impl LoginAttempt {
    /// Completes when there is a reason. `link` has just taken the attempt.
    pub(crate) async fn until_doubted(self, link: Link, links: &Links) {
        tokio::select! {
            () = until_outdone(&link, links) => {}
            true = self.is_lost_beyond(&link) => {}
            () = keep_checking(&link) => {}
        }
    }

    /// Looks for the reasons 2 and 3.
    async fn is_lost_beyond(self, link: &Link) -> bool {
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
            return self == Self::First || !all_answer;
        }

        while self == Self::First && asked.elapsed() < CALL_TIMEOUT {
            sleep(SILENCE_THRESHOLD).await;
            if raft_term(link).await.zip(first_term).is_some_and(|(now, first)| now > first) {
                return true;
            }
        }
        false
    }
}

/// Waits for reason 1. The longer the login has taken, the more time its member gets.
async fn until_outdone(old: &Link, links: &Links) {
    const WRITE: &[RequestKind] = &[RequestKind::Write];
    let sent = Instant::now();
    old.health.replaced.cancelled().await;
    loop {
        if let Ok(new) = links.link_for(RequestKind::Write, Origin::Crate).await
            && let Ok(Ok(())) = timeout(SILENCE_THRESHOLD, new.check(WRITE)).await
            && let Ok(true) = old.is_worse(&new, WRITE, sent.elapsed() / 2).await
        {
            return;
        }
        sleep(sent.elapsed() / 4).await;
    }
}

/// Causes a health check now and then, for ever. A client that waits for its token may send nothing else.
async fn keep_checking(link: &Link) {
    loop {
        sleep(CALL_TIMEOUT).await;
        link.health.on_request(RequestKind::Write);
    }
}

/// Each member answers an empty transaction by itself, and without a login.
async fn raft_term(link: &Link) -> Option<u64> {
    let header = link.client(None).await.ok()?.txn(Txn::new()).await.ok()?.take_header()?;
    link.health.read_header(&header.0);
    Some(header.raft_term())
}
