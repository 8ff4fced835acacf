//! What becomes of the link in use when its member fails, or is slow.
//!
//! 1. The link stays in use if its member serves the overdue kinds before another member does: the delay has passed.
//! 2. If another member does clearly better, that one takes over the crate's requests and watches.
//! 3. If nobody serves them, moving does not help. The link stays in use as long as its member answers anything.
//! 4. The user's streams stay where they are. They end when their member is dead: it fails a check that the new one
//!    passes. Otherwise the user would wait on a silent stream, and the leases that it renews would expire.
//! 5. A member whose writes stay late is [slow](super::slowness). It is compared with another one, while its link stays
//!    in use. It is left only if that one belongs to the same cluster, and writes promptly and clearly sooner.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::dial::Trouble;
use super::search::search;
use crate::error::after_service;
use crate::sync::lock;
use crate::transport::connection::link::Link;
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::discovery::names::Names;
use crate::transport::discovery::route::Route;
use crate::transport::times::{CALL_TIMEOUT, SILENCE_THRESHOLD};
use crate::transport::warnings;

/// A connection that receives so many bytes during a check is busy with a large reply. The check waits behind that
/// reply, so each download would otherwise end the user's watches.
const BUSY_BYTES: usize = 4_096;

/// A member that cannot show in this time that it is better is distant or busy itself.
const COMPARISON_TIMEOUT: Duration = Duration::from_millis(500);

/// The time for an answer of a member that was left as slow. It still serves, so less time would end the user's streams
/// there. More would report a later hang too late for a lease of 5 s.
const SLOW_MEMBER_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Route {
    /// Returns the link to use from now on. `old` is the one in use so far.
    pub(crate) async fn find(&self, given: &Arc<[String]>, old: Option<&Link>) -> Result<Link, Status> {
        let Some(old) = old else { return search(self, given, None, Trouble::Failure).await };
        let begun = Instant::now();
        let overdue = old.health.unanswered().overdue(begun);
        // A connection that has ended says nothing about the kinds that were on their way.
        self.members.note_failure(old.at, if old.health.is_over() { &[] } else { &overdue });
        let warning = async {
            loop {
                sleep(CALL_TIMEOUT).await;
                warn_if_cut_off(old, &self.names);
            }
        };
        let found = tokio::select! {
            biased;
            () = old.health.until_fit() => Ok(old.clone()),
            found = search(self, given, Some(old), Trouble::Failure) => found,
            never = warning => never,
        };
        let link = match found {
            Ok(link) => link,
            Err(status) => return stay(old, &self.names, status, begun),
        };
        self.members.note_success(link.at);
        if !link.is(old) && !overdue.is_empty() {
            replace(old, &self.names);
        }
        Ok(link)
    }

    /// Returns a link to a member that writes clearly sooner than the slow one behind `old`, if it is time to look.
    pub(crate) async fn find_faster(&self, given: &Arc<[String]>, old: &Link) -> Option<Link> {
        // Behind a proxy that spreads requests, one connection is faster only by chance.
        if self.facts.is_spread() || self.facts.recoveries.all_last() {
            return None;
        }
        let begun = Instant::now();
        let may_compare = lock(&self.comparison_pause).try_compare(begun);
        if !may_compare {
            return None;
        }
        let link = timeout(COMPARISON_TIMEOUT, search(self, given, Some(old), Trouble::Slowness)).await.ok()?.ok()?;
        let was_fair = self.facts.transfers().last(Instant::now()) < Some(begun);
        (was_fair && !link.health.has_same_member(&old.health)).then_some(link)
    }

    /// Lets the crate's requests and watches leave the slow member behind `old`.
    pub(crate) fn replace_slow(&self, old: &Link) {
        self.members.note_failure(old.at, &[RequestKind::Write]);
        replace(old, &self.names);
    }
}

/// Returns `old` if its member has answered anything in the search that was `begun` then, and has failed with `status`.
fn stay(old: &Link, names: &Names, status: Status, begun: Instant) -> Result<Link, Status> {
    if old.health.is_over() {
        old.health.refuse(RequestKind::Read, &status);
    }
    let is_alive = !old.health.is_over() && old.health.unanswered().has_answered_since(begun);
    if is_alive {
        old.health.unanswered().back_off(Instant::now());
    }
    warn_if_cut_off(old, names);
    if is_alive { Ok(old.clone()) } else { Err(after_service(status)) }
}

/// Returns whether the member behind `old` cannot serve streams, although that behind `new` can.
pub(crate) async fn is_dead(old: &Link, new: &Link, left_for: Trouble) -> bool {
    // During an election, no member can.
    if new.check(&[RequestKind::Read]).await.is_err() {
        return false;
    }
    old.keep_token(new.token().as_ref());
    let before = old.health.unanswered().received();
    // A member that serves no read applies no writes, and so its watches are silent.
    let kinds = [RequestKind::Read, RequestKind::Watch, RequestKind::Renewal];
    let margin = if left_for == Trouble::Slowness { SLOW_MEMBER_TIMEOUT } else { SILENCE_THRESHOLD };
    let is_worse = old.is_worse(new, &kinds, margin).await.unwrap_or(false);
    // After a GOAWAY, a connection takes no check, but serves its streams.
    is_worse && !old.health.is_over() && old.health.unanswered().received().wrapping_sub(before) < BUSY_BYTES
}

/// Completes when it is time to ask again whether the member behind `old` [is dead](is_dead).
pub(crate) async fn until_next_check(old: &Link, left_for: Trouble) {
    if left_for == Trouble::Failure {
        return sleep(CALL_TIMEOUT).await;
    }
    // Had the session stayed, it would notice a hang at once. But an abandoned write is overdue for ever.
    old.health.unanswered().back_off(Instant::now());
    let _ = timeout(CALL_TIMEOUT, old.health.until_overdue()).await;
}

fn warn_if_cut_off(link: &Link, names: &Names) {
    let complaint = link.health.unanswered().take_warning(Instant::now());
    if let Some(complaint) = complaint {
        warnings::no_way(&names.of_link(link), &complaint);
    }
}

fn replace(old: &Link, names: &Names) {
    old.health.replaced.cancel();
    let was_reported = old.health.unanswered().is_reported();
    if was_reported {
        warnings::way_is_back();
    }
    tracing::debug!(member = names.of_link(old), "another member of etcd takes over");
}
