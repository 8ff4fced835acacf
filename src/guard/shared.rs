//! Several guards of one hold, and the release by the last of them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::{Guard, Hold, Writes};
use crate::engine::messages::HandOff;
use crate::error::Loss;
use crate::session::Session;
use crate::sync::lock;

impl Hold {
    /// Counts one guard less. Returns whether it was the last.
    pub(super) fn loses_guard(&self) -> bool {
        let counted =
            self.guards.try_update(Ordering::AcqRel, Ordering::Acquire, |guards: usize| guards.checked_sub(1));
        counted == Ok(1)
    }

    /// Counts one write more that may arrive at etcd. Returns false if the hold was released: the write must not begin,
    /// because the next holder may not have waited for the deletion of the key.
    pub(super) fn begin_write(&self) -> bool {
        let Writes::Open(count) = &mut *lock(&self.writes) else { return false };
        *count += 1;
        true
    }

    /// Counts one write less: its outcome is known.
    pub(super) fn end_write(&self) {
        if let Writes::Open(count) = &mut *lock(&self.writes) {
            *count -= 1;
        }
    }

    /// Returns whether the hold was released so that the next holder need not wait for the deletion of the key.
    pub(super) fn was_handed_over(&self) -> bool {
        self.place.lock_request.rule.hands_over() && matches!(*lock(&self.writes), Writes::Closed(HandOff::AtOnce))
    }

    /// Lets no write begin any more, and returns when the next holder may begin.
    fn close_writes(&self) -> HandOff {
        let mut writes = lock(&self.writes);
        let hand_off = match *writes {
            Writes::Open(0) => HandOff::AtOnce,
            Writes::Open(_) => HandOff::AfterDeletion,
            Writes::Closed(hand_off) => hand_off,
        };
        *writes = Writes::Closed(hand_off);
        hand_off
    }

    /// Ends the hold, and has its key deleted.
    pub(super) fn leave(&self, session: &Session) {
        let Self { place, holding, .. } = self;
        session.core().release(place, self.close_writes());
        let loss = place.loss().unwrap_or(Loss::Deleted);
        holding.ended(Some(loss).filter(|loss| *loss != Loss::Released));
    }
}

/// Can end a hold that still has guards.
pub(crate) struct Ending(Arc<Hold>, Session);

impl Ending {
    pub(crate) fn of(guard: &Guard) -> Self {
        Self(guard.hold.clone(), guard.session.clone())
    }

    /// Releases the hold in the background. Its guards then report it as released.
    pub(crate) fn abandon(self) {
        let Self(hold, session) = self;
        if hold.guards.swap(0, Ordering::AcqRel) > 0 {
            hold.leave(&session);
        }
    }

    /// Does the same, with a warning, if the hold is a term that has passed its frozen deadline.
    pub(crate) fn abandon_if_expired(self) {
        if self.0.place.loss() == Some(Loss::Expired) {
            let name = self.0.place.lock_request.name.as_str();
            tracing::warn!(name, token = %self.0.token, "a term has ended at its deadline: renewals failed after `ending` was called");
            self.abandon();
        }
    }
}

/// The last hold of a re-entrant owner, while it has guards.
#[derive(Debug, Default)]
pub(crate) struct LastHold(Weak<Hold>);

impl LastHold {
    pub(crate) fn of(guard: &Guard) -> Self {
        Self(Arc::downgrade(&guard.hold))
    }

    /// Returns one more guard of this hold, if it is still held.
    pub(crate) fn share(&self, session: &Session) -> Option<Guard> {
        let hold = self.0.upgrade().filter(|hold| hold.place.stands())?;
        let counted = |guards| if guards == 0 { None } else { Some(guards + 1) };
        hold.guards.try_update(Ordering::AcqRel, Ordering::Acquire, counted).ok()?;
        Some(Guard::on(hold, session.clone()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::testing::FakeEtcd;

    /// The last guard is dropped on another thread, and has not released yet.
    #[tokio::test]
    async fn a_hold_without_guards_is_not_shared() {
        let session = FakeEtcd::new().session(Duration::from_secs(120)).await.unwrap();
        let guard = session.mutex("name").lock().await.unwrap();
        assert!(guard.hold.loses_guard());
        assert!(LastHold::of(&guard).share(&session).is_none());
    }
}
