//! One call of `lock`, `read`, `acquire` or `campaign`, until it has a guard or gives up.
//!
//! A claim has one place at a time. If that is lost, it takes a new one at the back. Its spans, warnings and metrics
//! are recorded here, in the caller's future.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::view::{PlaceView, Progress, Status};
use crate::engine::messages::{Cause, End, LockRequest};
use crate::error::{Error, Result};
use crate::name::{Key, Revision};
use crate::owner::lease_beside_value;
use crate::session::handle::Session;
use crate::telemetry::{Holding, Waiting};
use crate::token::FencingToken;

/// The least time that a hedged request gets for its answer.
const LEAST_HEDGE_TIMEOUT: Duration = Duration::from_millis(100);

/// Dropping it gives its place up.
pub(crate) struct Claim {
    session: Session,
    lock_request: Arc<LockRequest>,
    place: Option<Arc<PlaceView>>,
    /// The lease under which it has last been in the queue, until it has reported that loss.
    lost: Option<i64>,
    /// It has found the lock taken, and one of the keys before it may have no lease.
    pub(crate) has_met_stray: bool,
    waiting: Waiting,
}

/// What has become of tries that were to hold together.
pub(crate) enum Together {
    /// The first so many hold. The others were not tried.
    Granted(Vec<Claim>),
    /// Somebody else is in the way of the one with this index, and of none before it.
    Taken(usize),
    /// Only single tries can tell: etcd refuses the transaction, or a key is in the way that may not count or may
    /// have no lease.
    Undecided,
}

impl Claim {
    /// Makes no request.
    pub(crate) fn new(session: &Session, lock_request: Arc<LockRequest>) -> Self {
        let waiting = Waiting::new(lock_request.rule.kind, lock_request.name.as_str(), session.identity());
        let place = session.core().take_over(&lock_request);
        let claim = Self { session: session.clone(), lock_request, place, lost: None, has_met_stray: false, waiting };
        if let Some(place) = &claim.place {
            claim.waiting.under(&place.key);
        }
        claim
    }

    /// Tries several names in one transaction, and fails after `limit`.
    pub(crate) async fn try_together(
        session: &Session,
        lock_requests: &[Arc<LockRequest>],
        limit: Duration,
    ) -> Result<Together> {
        let core = session.core();
        let Some(Ok(lease)) = core.lease().now_or_never() else { return Ok(Together::Undecided) };
        let mut claims: Vec<_> =
            lock_requests.iter().map(|lock_request| Self::new(session, lock_request.clone())).collect();
        let places = core.try_together(&lease, lock_requests);
        claims.truncate(places.len());
        for (claim, place) in claims.iter_mut().zip(&places) {
            claim.place = Some(place.clone());
        }
        for (claim, place) in claims.iter().zip(&places) {
            claim.waiting.under(&place.key);
        }
        try_join_all(claims.iter_mut().map(|claim| claim.reach_within(Progress::Granted, limit))).await?;
        if !claims.is_empty() && claims.iter().all(|claim| claim.has_reached(Progress::Granted)) {
            return Ok(Together::Granted(claims));
        }
        let taken = places.iter().position(|place| matches!(place.status().ended, Some((End::NotFree, _))));
        Ok(taken.filter(|taken| !claims[*taken].has_met_stray).map_or(Together::Undecided, Together::Taken))
    }

    pub(crate) fn place(&self) -> Option<&Arc<PlaceView>> {
        self.place.as_ref()
    }

    pub(crate) fn has_reached(&self, goal: Progress) -> bool {
        self.place.as_ref().is_some_and(|place| place.stands() && place.status().progress >= goal)
    }

    /// Waits until it has come so far. Returns `false` if it is a try, and the lock is not free. Cancel safe.
    pub(crate) async fn reach(&mut self, goal: Progress) -> Result<bool> {
        loop {
            while self.place.is_none() {
                // Boxed, because every waiter would carry this future.
                Box::pin(self.take_place()).await?;
            }
            self.wait(goal).await;
            if self.has_reached(goal) {
                return Ok(true);
            }
            let place = self.place.clone().expect("it has taken a place");
            self.session.core().check_lease();
            let Status { ended: Some((end, _)), created, .. } = *place.status() else { continue };
            if end == End::NotFree {
                place.wait(Status::has_left).await;
            }
            self.place = None;
            match end {
                End::NotFree | End::Declined => return Ok(false),
                End::Refused => return Err(place.status().take_error().unwrap_or(Error::Unknown)),
                End::KeyGone | End::LeaseLost | End::Released => self.lost = created.map(|_| place.lease.id),
            }
        }
    }

    /// Does the same, and fails after `limit`. A member may hang, so it hedges its request. The first hedge goes after
    /// half of the time that is left, and each further one after a quarter. No pause exceeds that share of a call's
    /// limit. A busy engine may postpone a hedge.
    pub(crate) async fn reach_within(&mut self, goal: Progress, limit: Duration) -> Result<bool> {
        let Some(until) = Instant::now().checked_add(limit) else { return self.reach(goal).await };
        let mut share = 2;
        loop {
            let now = Instant::now();
            let left = until.saturating_duration_since(now).min(self.session.core().call_limit);
            let pause = LEAST_HEDGE_TIMEOUT.max(left / share);
            share = 4;
            let next = if left < pause + LEAST_HEDGE_TIMEOUT { until } else { now + pause };
            match (timeout_at(next, self.reach(goal)).await, &self.place) {
                (Ok(reached), _) => return reached,
                (Err(_), None) if next == until => {
                    return Err(Error::from_message(Code::Unavailable, "the session could not get a lease in time"));
                }
                (Err(_), Some(place)) if next == until => {
                    return Err(place.status().take_error().unwrap_or(Error::Unknown));
                }
                (Err(_), Some(place)) if self.session.core().budget.caller.can_hedge() => {
                    let core = self.session.core();
                    let distance = core.budget.distance();
                    core.report_under(Some(&place.lease), |running| {
                        running.engine.hurry(place.id, &place.key, distance)
                    });
                }
                (Err(_), _) => {}
            }
        }
    }

    /// Waits until its present place has come so far, or has ended. Cancel safe.
    pub(crate) async fn wait(&mut self, goal: Progress) {
        let is_over = |status: &Status| status.progress >= goal || status.ended.is_some();
        while let Some(place) = &self.place {
            let has_news = |status: &Status| is_over(status) || status.ahead.is_some() || status.has_stray();
            place.wait(has_news).await;
            let mut status = place.status();
            let is_over = is_over(&status);
            let ahead = take(&mut status.ahead);
            let stray = status.take_stray();
            self.has_met_stray |= status.has_met_stray;
            drop(status);
            if let Some(ahead) = ahead {
                self.waiting.behind(ahead);
            }
            if let Some(stray) = stray {
                self.warn_of(stray);
            }
            if is_over {
                return;
            }
        }
    }

    /// Leaves a place that was granted to a guard.
    pub(crate) fn into_hold(mut self) -> (Session, Arc<PlaceView>, FencingToken, Holding) {
        let place = self.place.clone().expect("it was granted");
        let Status { created, cause, .. } = *place.status();
        let key = String::from_utf8_lossy(&place.key);
        let token = FencingToken(created.expect("a holder has a key"));
        // If a subscriber or a recorder panics here, the claim still gives the place up.
        if let Some(cause) = cause {
            self.waiting.handed_over(match cause {
                Cause::Memory => "memory",
                Cause::Receipt => "receipt",
                Cause::Event => "event",
                Cause::List => "list",
            });
        }
        let holding = self.waiting.granted(self.lock_request.name.as_str(), self.session.identity(), &key, token);
        // The session has something to lose again.
        self.session.core().recovery.end();
        self.place = None;
        (self.session.clone(), place, token, holding)
    }

    /// Returns whether it had to wait, or did not get the lock.
    pub(crate) fn met_others(&self) -> bool {
        self.place.as_ref().is_none_or(|place| place.status().cause.is_some())
    }

    async fn take_place(&mut self) -> Result<()> {
        let lease = self.session.core().lease_or_refusal().await?;
        if let Some(lost) = self.lost.take() {
            self.waiting.again(self.lock_request.name.as_str(), lost, lease.id);
        }
        self.place = self.session.core().acquire(&lease, &self.lock_request);
        if let Some(place) = &self.place {
            self.waiting.under(&place.key);
        }
        Ok(())
    }

    /// The whole queue waits until somebody deletes a key without a lease. Lists without values do not tell every
    /// lease.
    fn warn_of(&self, (key, created): (Key, Revision)) {
        let core = self.session.core().clone();
        let name = self.lock_request.name.clone();
        let waiting = self.waiting.clone();
        self.session.core().runtime.spawn(async move {
            let key = &*key;
            let read = core.closing.run_until_cancelled(core.read(|mut kv| async move { kv.get(key, None).await }));
            if let Some(Ok(found)) = read.await
                && found.kvs().iter().any(|kv| kv.create_revision() == created && lease_beside_value(kv) == 0)
            {
                waiting.for_ever(name.as_str(), key);
            }
        });
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(place) = &self.place {
            self.session.core().give_up(place);
        }
    }
}
