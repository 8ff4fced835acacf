//! What becomes of the link in use when its member fails.
//!
//! 1. The link stays in use if its member serves the overdue kinds before another member does: it was only slow.
//! 2. If another member serves them first, and much faster, that one takes over, also the watches.
//! 3. If nobody serves them, moving does not help. The link stays in use as long as its member answers anything.

use std::sync::Arc;

use tokio::time::Instant;
use tonic::Status;

use super::link::Link;
use super::request_kind::RequestKind;
use super::route::Route;
use super::search::{Best, search};
use super::warnings;

impl Route {
    /// Returns the link to use from now on. `old` is the one in use so far.
    pub(super) async fn find(&self, given: &Arc<[String]>, old: Option<&Link>) -> Result<Link, Status> {
        let Some(old) = old else {
            let (Best::Serves(link) | Best::Reads(link)) = search(self, given, None, &[]).await?;
            return Ok(link);
        };
        let begun = Instant::now();
        let overdue = old.health.unanswered().overdue(begun);
        let is_alive = || !old.health.is_over() && old.health.unanswered().has_answered_since(begun);
        // A connection that has ended says nothing about the kinds that were on their way.
        let failing = if old.health.is_over() { &[][..] } else { &overdue };
        let link = match search(self, given, Some(old), failing).await {
            Ok(Best::Serves(link)) => link,
            Ok(Best::Reads(link)) => put_up_with(link),
            Err(_) if is_alive() => put_up_with(old.clone()),
            Err(status) => {
                if old.health.is_over() {
                    old.health.refuse(RequestKind::Read, &status);
                }
                complain(old);
                return Err(status);
            }
        };
        if !link.is(old) && !overdue.is_empty() {
            replace(old);
        }
        Ok(link)
    }
}

fn put_up_with(link: Link) -> Link {
    link.health.unanswered().excuse(Instant::now());
    complain(&link);
    link
}

fn complain(link: &Link) {
    let complaint = link.health.unanswered().complain(Instant::now());
    if let Some(complaint) = complaint {
        warnings::no_way(&link.name(), &complaint);
    }
}

fn replace(old: &Link) {
    old.health.replaced.cancel();
    let was_reported = old.health.unanswered().is_reported();
    if was_reported {
        warnings::way_is_back();
    }
    tracing::debug!(target: "tenure::reach::failover", member = old.name(), "another member of etcd takes over");
}
