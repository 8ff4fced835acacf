//! The renewals of a session find the end of an outage for all of its requests. So those can back off for long, and
//! still go on at once.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::backoff::Delays;
use crate::clock::Moment;

/// Whether the last renewal has failed. Receivers are woken only by the end of an outage.
#[derive(Clone, Default)]
pub(crate) struct Outage(watch::Sender<OutageState>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OutageState {
    #[default]
    Never,
    Lasts,
    Ended(Moment),
}

impl Outage {
    pub(crate) fn begin(&self) {
        self.0.send_if_modified(|state| {
            *state = OutageState::Lasts;
            false
        });
    }

    pub(crate) fn end(&self) {
        self.0.send_if_modified(|state| {
            let ends = *state == OutageState::Lasts;
            if ends {
                *state = OutageState::Ended(Moment::now());
            }
            ends
        });
    }

    pub(crate) fn lasts(&self) -> bool {
        *self.0.borrow() == OutageState::Lasts
    }

    /// Returns the last moment at which there was an outage.
    pub(crate) fn last_moment(&self) -> Option<Moment> {
        match *self.0.borrow() {
            OutageState::Never => None,
            OutageState::Lasts => Some(Moment::now()),
            OutageState::Ended(at) => Some(at),
        }
    }

    /// Waits for `delay`, or until an outage ends. Returns whether one has ended. Cancel safe.
    pub(crate) async fn pause(&self, delay: Duration) -> bool {
        timeout(delay, self.0.subscribe().changed()).await.is_ok()
    }

    /// Does the same with the next of the `delays`, which begin anew after an outage. Cancel safe.
    pub(crate) async fn back_off(&self, delays: &mut Delays) {
        let has_ended = self.pause(delays.next()).await;
        if has_ended {
            delays.reset();
        }
    }
}
