//! The reasons to think that a login is lost. That it is slow is none, and other writes overtake it while etcd checks
//! the password.
//!
//! 1. The member is not busy, and the link in use serves a write promptly. That counts once the member is replaced, or
//!    after the time limit of a call. A member that is busy with passwords answers a probe, but late.
//! 2. etcd has a new leader. A follower says nothing for 7 s if it has passed the login on to the old one.
//! 3. A proxy spreads the requests, and may have given the login to a member that hangs.
//!
//! Many logins can cause an election, or make a member look as if it hangs. So 2 counts only for the first attempt, and
//! 3 needs evidence after the first.

use etcd_client::Txn;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::transport::connection::caller::{Origin, SPREAD_SAMPLES};
use crate::transport::connection::limits::LinkLimits;
use crate::transport::connection::link::Link;
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::links::Links;
use crate::transport::times::{CALL_TIMEOUT, HEAD_START, RETRY_INTERVAL, SILENCE_THRESHOLD};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginAttempt {
    First,
    Copy,
}

impl LoginAttempt {
    /// Completes when there is a reason. `link` has just taken the attempt.
    pub(crate) async fn until_doubted(self, mut link: Link, links: &Links) {
        let sent = Instant::now();
        // Most logins end before that, and no election does.
        sleep(SILENCE_THRESHOLD).await;
        // A probe counts however late its answer is.
        link.limits = LinkLimits::default();
        tokio::select! {
            () = self.probe_until_doubted(&link, links, sent) => {}
            true = self.may_hang_behind_proxy(&link) => {}
        }
    }

    /// Waits for reason 1 or 2.
    async fn probe_until_doubted(self, link: &Link, links: &Links, sent: Instant) {
        let mut first_term = None;
        loop {
            // The member may hang. The longer the login has taken, the more time it gets.
            let asked = Instant::now();
            let hangs = async {
                sleep(sent.elapsed() / 2).await;
                while !is_overtaken(link, links, sent).await {
                    sleep(HEAD_START).await;
                }
            };
            let term = tokio::select! {
                biased;
                term = probe(link) => term,
                () = hangs => return,
            };

            // It has answered, with a new term or as an idle member does.
            first_term = first_term.or(term);
            let has_new_leader = self == Self::First && sent.elapsed() < CALL_TIMEOUT && term > first_term;
            let is_idle = asked.elapsed() < SILENCE_THRESHOLD;
            if has_new_leader || is_idle && is_overtaken(link, links, sent).await {
                return;
            }
            sleep(RETRY_INTERVAL.max(sent.elapsed() / 10)).await;
        }
    }

    /// Looks for reason 3. The probes show whether several members answer, and whether one hangs.
    async fn may_hang_behind_proxy(self, link: &Link) -> bool {
        let asked = Instant::now();
        let mut probes: FuturesUnordered<_> = (0..SPREAD_SAMPLES).map(|_| probe(link)).collect();
        probes.next().await;
        let all_answer = timeout(2 * asked.elapsed() + SILENCE_THRESHOLD, probes.count()).await.is_ok();
        sleep_until(asked + SILENCE_THRESHOLD).await;
        link.health.facts.is_spread() && (self == Self::First || !all_answer)
    }
}

/// Returns whether the link in use serves a write promptly, and clearly sooner than `link` if that is another one.
async fn is_overtaken(link: &Link, links: &Links, sent: Instant) -> bool {
    const WRITE: &[RequestKind] = &[RequestKind::Write];
    if !link.health.replaced.is_cancelled() && sent.elapsed() < CALL_TIMEOUT {
        return false;
    }
    let Ok(in_use) = links.link_for(RequestKind::Write, Origin::Crate).await else { return false };
    // If the check takes long, this begins a search. A client that waits for its token sends nothing else.
    in_use.health.on_request(RequestKind::Write);
    if in_use.is(link) {
        return matches!(timeout(SILENCE_THRESHOLD, in_use.check(WRITE)).await, Ok(Ok(())));
    }

    // A distant member never answers within the threshold. So the longer `link` is silent, the longer another may take.
    // With a quarter instead of an eighth, busy members get copies.
    let silence = || link.health.unanswered().silence(Instant::now());
    let asked = Instant::now();
    let Ok(Ok(())) = timeout(SILENCE_THRESHOLD.max(silence() / 8), in_use.check(WRITE)).await else { return false };

    // A comparison takes three more round trips. It shows nothing new if `link` has been silent for that long.
    if silence() > 3 * asked.elapsed() + SILENCE_THRESHOLD {
        return true;
    }
    link.is_worse(&in_use, WRITE, SILENCE_THRESHOLD).await.unwrap_or(false)
}

/// Returns the Raft term. Each member answers an empty transaction by itself, and without a login.
async fn probe(link: &Link) -> Option<u64> {
    let header = link.client(None).await.ok()?.txn(Txn::new()).await.ok()?.take_header()?;
    link.health.read_header(RequestKind::Read, &header.0);
    Some(header.raft_term())
}
