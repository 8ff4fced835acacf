//! What becomes of the link in use when its member fails.
//!
//! 1. The link stays in use if its member serves the overdue kinds before another member does: it was only slow.
//! 2. If another member does clearly better, that one takes over the crate's requests and watches.
//! 3. If nobody serves them, moving does not help. The link stays in use as long as its member answers anything.
//! 4. The user's streams stay where they are. They end when their member is dead: it fails a check that the new one
//!    passes. Otherwise the user would wait on a silent stream, and the leases that it renews would expire.

use std::sync::Arc;

use tokio::time::{Instant, sleep};
use tonic::Status;

use super::search::search;
use crate::error::after_service;
use crate::transport::connection::link::Link;
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::discovery::names::Names;
use crate::transport::discovery::route::Route;
use crate::transport::times::{CALL_TIMEOUT, SILENCE_THRESHOLD};
use crate::transport::warnings;

/// A connection that receives so many bytes during a check is busy with a large reply. The check waits behind that
/// reply, so each download would otherwise end the user's watches.
const BUSY_BYTES: usize = 4_096;

impl Route {
    /// Returns the link to use from now on. `old` is the one in use so far.
    pub(crate) async fn find(&self, given: &Arc<[String]>, old: Option<&Link>) -> Result<Link, Status> {
        let Some(old) = old else { return search(self, given, None).await };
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
            found = search(self, given, Some(old)) => found,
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
pub(crate) async fn is_dead(old: &Link, new: &Link) -> bool {
    // During an election, no member can.
    if new.check(&[RequestKind::Read]).await.is_err() {
        return false;
    }
    old.keep_token(new.token().as_ref());
    let before = old.health.unanswered().received();
    // A member that serves no read applies no writes, and so its watches are silent.
    let kinds = [RequestKind::Read, RequestKind::Watch, RequestKind::Renewal];
    let is_worse = old.is_worse(new, &kinds, SILENCE_THRESHOLD).await.unwrap_or(false);
    // After a GOAWAY, a connection takes no check, but serves its streams.
    is_worse && !old.health.is_over() && old.health.unanswered().received().wrapping_sub(before) < BUSY_BYTES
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
    tracing::debug!(target: "tenure::reach::failover", member = names.of_link(old), "another member of etcd takes over");
}
