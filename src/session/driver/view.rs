//! Where the caller of a place reads what the engine has said about it, without the engine's mutex.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::clock::{Deadline, Moment, nap};
use crate::engine::messages::{Cause, Deletion, End, LockRequest, PlaceEvent, PlaceId};
use crate::error::{Error, Loss};
use crate::name::{Key, Revision};
use crate::session::direct::handover::{DELETION_TIMEOUT, SealedKey};
use crate::session::lease::{Lease, times};
use crate::sync::lock;

/// How often a guard asks why its key is gone. The reason is known after the next renewal, or after half a second.
const REASON_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct PlaceView {
    pub(crate) id: PlaceId,
    pub(crate) key: Key,
    pub(crate) lock_request: Arc<LockRequest>,
    pub(crate) lease: Arc<Lease>,
    pub(crate) taken: Instant,
    pub(crate) status: Mutex<Status>,
    pub(crate) changed: Notify,
}

/// How far a place has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    #[default]
    Asked,
    Queued,
    /// The lock is not free.
    Behind,
    Granted,
}

/// Who has a place.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum PlaceOwner {
    /// A call or a ticket that has not returned a guard yet. Nobody works under it, even if it is granted.
    #[default]
    Waiter,
    /// The user's code has its guard.
    Caller,
}

/// The sum of all [events](PlaceEvent) about a place.
#[derive(Default)]
pub(crate) struct Status {
    pub(crate) progress: Progress,
    pub(crate) owner: PlaceOwner,
    /// The create revision of its key: the fencing token.
    pub(crate) created: Option<Revision>,
    pub(crate) ended: Option<(End, Moment)>,
    pub(crate) deletion: Option<Deletion>,
    pub(crate) is_forgotten: bool,
    /// Boxed, because few of thousands of waiters have any.
    pub(crate) setbacks: Option<Box<Setbacks>>,
    pub(crate) ahead: Option<u32>,
    pub(crate) has_met_stray: bool,
    /// The lock was free at the create revision of its key.
    pub(crate) has_found_free: bool,
    pub(crate) cause: Option<Cause>,
    /// For direct hand-over: the secret of its key.
    pub(crate) sealed: Option<Box<SealedKey>>,
    pub(crate) has_sent_receipt: bool,
    pub(crate) resignation: Resignation,
    /// Its holder has called `revocation_requested`, and so decides itself what follows a request.
    pub(crate) heeds_requests: bool,
}

/// What has gone wrong for a place.
#[derive(Default)]
pub(crate) struct Setbacks {
    /// Why its last request has failed, or why it is refused.
    pub(crate) error: Option<Error>,
    /// Since when etcd refuses to delete its key.
    pub(crate) refused: Option<Instant>,
    /// Since when the deletion of its key fails for a reason that may pass.
    pub(crate) failing: Option<Instant>,
    /// A key before it that may have no lease, with its create revision.
    pub(crate) stray: Option<(Key, Revision)>,
    /// When the last renewal that counts for its hold was sent, if [later ones do not](PlaceView::ignore_renewals).
    last_renewal: Option<Moment>,
}

/// Whether a leader deletes its key with a transaction of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Resignation {
    #[default]
    None,
    /// The request was sent, and the hold has ended. If the key disappears, the reply to this request says why.
    Sent,
    Done,
}

impl Status {
    pub(crate) fn hear(&mut self, event: PlaceEvent) {
        match event {
            PlaceEvent::Entered { created, ahead } => {
                self.created = Some(created);
                self.take_error();
                self.ahead = ahead.and_then(|ahead| ahead.try_into().ok());
            }
            PlaceEvent::Queued => self.progress = self.progress.max(Progress::Queued),
            PlaceEvent::MetStray => self.has_met_stray = true,
            PlaceEvent::Behind => self.progress = self.progress.max(Progress::Behind),
            PlaceEvent::Stray(key, created) => self.setbacks_mut().stray = Some((key, created)),
            PlaceEvent::FoundFree => self.has_found_free = true,
            PlaceEvent::Granted(cause) => {
                self.progress = Progress::Granted;
                self.cause = self.cause.or(cause);
            }
            // A guard that exists goes on. A new one has to wait.
            PlaceEvent::Doubted => self.progress = Progress::Queued,
            PlaceEvent::Error(error) => self.setbacks_mut().error = Some(error),
            PlaceEvent::HandedOver => {
                let sealed = self.sealed.take();
                if let Some(sealed) = sealed
                    && let Some(created) = self.created
                {
                    // Nobody may find the guard valid once the receipt is on its way.
                    self.ended = Some((End::Released, Moment::now()));
                    self.has_sent_receipt = true;
                    sealed.release(created);
                }
            }
            PlaceEvent::Ended(end) => {
                // The first reason counts.
                self.ended.get_or_insert((end, Moment::now()));
                // This forgets the questions about its key.
                self.sealed = None;
            }
            // By then, whoever got the receipt may have deleted the key.
            PlaceEvent::Left(_)
                if self.has_sent_receipt
                    && self.ended.is_some_and(|(_, at)| Moment::now().since(at) >= DELETION_TIMEOUT) =>
            {
                self.deletion = Some(Deletion::Confirmed);
            }
            PlaceEvent::Left(deletion) => {
                self.deletion = self.deletion.or(Some(deletion));
                if let Some(setbacks) = &mut self.setbacks {
                    setbacks.refused = None;
                }
            }
            PlaceEvent::Forgotten => self.is_forgotten = true,
        }
    }

    pub(crate) fn setbacks_mut(&mut self) -> &mut Setbacks {
        self.setbacks.get_or_insert_default()
    }

    pub(crate) fn take_error(&mut self) -> Option<Error> {
        self.setbacks.as_mut()?.error.take()
    }

    pub(crate) fn has_stray(&self) -> bool {
        self.setbacks.as_ref().is_some_and(|setbacks| setbacks.stray.is_some())
    }

    pub(crate) fn take_stray(&mut self) -> Option<(Key, Revision)> {
        self.setbacks.as_mut()?.stray.take()
    }

    fn last_renewal(&self) -> Option<Moment> {
        self.setbacks.as_ref()?.last_renewal
    }

    /// Returns whether etcd has confirmed that the owner has deleted the key: by a release, or by a resignation.
    pub(crate) fn is_release_confirmed(&self) -> bool {
        let has_resigned = matches!((self.ended, self.resignation), (Some((End::KeyGone, _)), Resignation::Done));
        has_resigned || self.deletion == Some(Deletion::Confirmed)
    }

    /// Returns whether the key is deleted, never existed, or is left to a lease that has ended.
    pub(crate) fn has_left(&self) -> bool {
        self.deletion.is_some() || self.is_forgotten
    }
}

impl PlaceView {
    pub(crate) fn status(&self) -> MutexGuard<'_, Status> {
        lock(&self.status)
    }

    /// Waits until the status is as wanted. Cancel safe.
    pub(crate) async fn wait(&self, is_wanted: impl Fn(&Status) -> bool) {
        loop {
            let changed = pin!(self.changed.notified());
            if is_wanted(&self.status()) {
                return;
            }
            changed.await;
        }
    }

    /// Returns whether the place still waits or holds, also by the clock.
    pub(crate) fn stands(&self) -> bool {
        let status = self.status();
        self.lease.loss().is_none()
            && matches!(*status, Status { ended: None, resignation: Resignation::None, .. })
            && !self.has_expired_alone(&status)
    }

    /// Returns the deadline of the hold. Once that has ended, it is in the past.
    pub(crate) fn deadline(&self) -> Deadline {
        let stands = self.stands();
        // Under the mutex, so that `ignore_renewals` takes back no deadline that somebody has seen.
        let status = self.status();
        let sent = status.last_renewal().unwrap_or_else(|| self.lease.sent());
        Deadline(if stands { times::deadline(sent, self.lease.ttl) } else { sent })
    }

    /// Lets the hold end at its present deadline, even if the lease is renewed. The caller releases it then.
    pub(crate) fn ignore_renewals(&self) {
        let mut status = self.status();
        status.setbacks_mut().last_renewal = Some(self.lease.sent());
    }

    /// Returns whether the hold has lasted until its deadline, and only a renewal that it ignores has saved the lease.
    fn has_expired_alone(&self, status: &Status) -> bool {
        let Some(sent) = status.last_renewal() else { return false };
        let lasted_until = status.ended.map_or_else(Moment::now, |(_, at)| at);
        self.lease.sent() > sent && lasted_until >= times::deadline(sent, self.lease.ttl)
    }

    /// Returns why a hold has ended. Returns `None` while it lasts, or while the reason for a missing key is unknown.
    pub(crate) fn loss(&self) -> Option<Loss> {
        let status = self.status();
        match (status.ended, status.resignation) {
            (_, Resignation::None) if self.has_expired_alone(&status) => Some(Loss::Expired),
            (Some((End::Released, _)), _) | (Some((End::KeyGone, _)), Resignation::Done) => Some(Loss::Released),
            (Some((End::KeyGone, since)), Resignation::None) => self.lease.explain(since),
            _ => self.lease.loss(),
        }
    }

    pub(crate) fn resigns(&self, resignation: Resignation) {
        self.status().resignation = resignation;
        self.changed.notify_waiters();
    }

    /// Completes when the hold has ended.
    pub(crate) async fn ended(&self) {
        self.until(|| (!self.stands()).then_some(())).await;
    }

    /// Completes when the reason for the end of the hold is known.
    pub(crate) async fn lost(&self) -> Loss {
        self.until(|| self.loss()).await
    }

    /// Asks `question` whenever it is polled, whenever something changes, and every 250 ms. The interval is needed
    /// because timers stop while the machine sleeps, and the clock does not. After the end of the hold, only the reason
    /// is missing, and the question is asked more often.
    pub(crate) async fn until<T>(&self, question: impl Fn() -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let pause = if self.stands() {
                self.deadline().remaining()
            } else {
                self.lease.deadline().remaining().min(REASON_POLL_INTERVAL)
            };
            let tick = nap(pause.max(Duration::from_millis(1)));
            let over = self.lease.loss().is_some();
            let mut something = pin!(async {
                tokio::select! {
                    () = changed => {}
                    () = tick => {}
                    () = self.lease.over(), if !over => {}
                }
            });
            let answer = poll_fn(|context| match question() {
                Some(answer) => Poll::Ready(Some(answer)),
                None => something.as_mut().poll(context).map(|()| None),
            });
            if let Some(answer) = answer.await {
                return answer;
            }
        }
    }
}
