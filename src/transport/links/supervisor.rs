//! The tasks that find a link, look after it while it is in use, and check it while the user has streams there.

use std::future::ready;
use std::sync::{Arc, Weak};

use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::{Current, Failed, Found, Links, SearchOutcome, SharedLinks};
use crate::sync::lock;
use crate::transport::connection::caller::Origin;
use crate::transport::connection::link::Link;
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::connection::status_class::most_telling;
use crate::transport::discovery::route::Route;
use crate::transport::failover::decision;
use crate::transport::failover::dial::Trouble;
use crate::transport::login::hanging::HangingToken;
use crate::transport::times::{CALL_TIMEOUT, RETRY_INTERVAL};

impl Links {
    /// Searches in a task of its own, because a caller with a short limit gives up before the search ends. The last
    /// search has failed for the `earlier` reason, if it has.
    pub(super) fn search(
        &self,
        endpoints: Arc<[String]>,
        old: Option<Arc<Found>>,
        earlier: Option<Status>,
    ) -> SearchOutcome {
        let supervisor = Supervisor {
            links: Arc::downgrade(&self.0),
            route: self.0.route.clone(),
            hanging_token: self.0.hanging_token.clone(),
            endpoints,
        };
        let search = self.runtime().spawn(async move {
            let found = supervisor.route.find(&supervisor.endpoints, old.as_ref().map(|old| &old.link)).await;
            let link = found.map_err(|status| Failed::new(most_telling(status, earlier), old.clone()))?;
            if let Some(old) = old {
                if old.link.is(&link) {
                    return Ok(Found::clone(&old));
                }
                supervisor.note_move(&old.link, Trouble::Failure);
            }
            Ok(supervisor.tend(link))
        });
        let ended = |_| Err(Failed::new(Status::unknown("the runtime of the connection has shut down"), None));
        async move { search.await.unwrap_or_else(ended) }.boxed().shared()
    }
}

/// What these tasks need. It does not keep the links alive.
#[derive(Clone)]
struct Supervisor {
    links: Weak<SharedLinks>,
    route: Arc<Route>,
    hanging_token: Arc<HangingToken>,
    endpoints: Arc<[String]>,
}

impl Supervisor {
    /// Looks after `link` for as long as it is in use.
    fn tend(self, link: Link) -> Found {
        let tended = link.clone();
        let tending = tokio::spawn(async move {
            let overdue = Notify::new();
            tokio::select! {
                () = self.route.follow(&tended) => {}
                () = self.supervise(&tended, &overdue) => {}
                () = self.hanging_token.look_for(&tended, &overdue) => {}
                () = self.leave_if_slow(&tended) => {}
            }
        });
        let leaves = link.health.followers.left.clone().drop_guard();
        Found { link, _leaves: leaves.into(), _tending: AbortOnDropHandle::new(tending).into() }
    }

    /// Notes that another link takes the place of `old`.
    fn note_move(&self, old: &Link, left_for: Trouble) {
        lock(&self.route.comparison_pause).on_move(Instant::now());
        tokio::spawn(Self::supervise_streams(self.links.clone(), old.clone(), left_for));
    }

    /// Compares the member behind `link` with another one when it is slow. A move ends this task.
    async fn leave_if_slow(&self, link: &Link) {
        loop {
            link.health.until_slow().await;
            let Some(faster) = self.route.find_faster(&self.endpoints, link).await else { continue };
            // A search that is under way decides first. If that takes long, the comparison is out of date.
            let moving = async {
                while let Err(search) = self.try_move(link, &faster) {
                    let _ = search.await;
                }
            };
            let _ = timeout(CALL_TIMEOUT, moving).await;
        }
    }

    /// Puts `faster` in the place of `slow`, if that is still in use. Fails with the search that is under way, if one is.
    fn try_move(&self, slow: &Link, faster: &Link) -> Result<(), SearchOutcome> {
        let Some(links) = self.links.upgrade() else { return Ok(()) };
        let mut current = lock(&links.current);
        let Current { outcome, .. } = current.as_mut().expect("a search has found the slow link");
        match outcome.peek() {
            None => return Err(outcome.clone()),
            Some(Ok(found)) if found.link.is(slow) => {}
            Some(_) => return Ok(()),
        }
        *outcome = ready(Ok(self.clone().tend(faster.clone()))).boxed().shared();
        drop(current);
        self.note_move(slow, Trouble::Slowness);
        self.route.replace_slow(slow);
        Ok(())
    }

    /// Begins searches while something is overdue on `link`. No request may come to do that: a stream only waits. A
    /// search that finds another link ends this task.
    async fn supervise(&self, link: &Link, overdue: &Notify) {
        while !link.health.is_over() {
            link.health.until_overdue().await;
            overdue.notify_one();
            if let Some(links) = self.links.upgrade() {
                Links(links).newest_search();
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Checks the member of a link that is not in use any more, for as long as the user has streams there.
    async fn supervise_streams(links: Weak<SharedLinks>, old: Link, left_for: Trouble) {
        let checking = async {
            while let Some(links) = links.upgrade().filter(|_| !old.health.is_over()) {
                let new = Links(links).link_for(RequestKind::Read, Origin::User).await;
                if let Ok(new) = new
                    && decision::is_dead(&old, &new, left_for).await
                {
                    old.health.is_dead.send_replace(true);
                    return;
                }
                decision::until_next_check(&old, left_for).await;
            }
        };
        tokio::select! {
            biased;
            () = old.health.is_dead.closed() => {}
            () = checking => {}
        }
    }
}
