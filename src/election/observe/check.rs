//! Finds an event that a busy watch has lost. The read after one TTL of silence never comes for such a watch.
//!
//! 1. A check reads at the observer's own revision. So an event that is still on its way is no difference.
//! 2. A check is due about one TTL after the first event that no read has confirmed. Later events do not put it off, and
//!    neither does a watch that resumes. If the watch has fallen silent by then, the read after silence comes first.
//! 3. A check runs in a task of its own, so it delays no event. It takes turns with the reads of other observers.
//! 4. A check that fails is dropped, also if etcd has compacted the revision. The next event schedules another one.
//! 5. No check is sent in an outage, in jeopardy or during a recovery. It is dropped in the same way.
//! 6. A check that meets an expired token logs in, because an open watch never does. The next check follows at once: the
//!    new token may last less than a TTL. The checks of all observers of a session or a viewer log in once in a TTL at
//!    most. A refusal ends nothing.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::GetOptions;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::step::{ElectionRead, ObserverState};
use crate::client::budget::CallPurpose;
use crate::client::watch::shared::SharedStreams;
use crate::error::{CallError, Verdict};
use crate::latest::Latest;
use crate::name::Name;
use crate::session::Health;

/// A check waits this much longer than a TTL, so that a single event causes none. It is no round time: on a paused
/// clock, a check would otherwise take the fault that a user's test has meant for its next call.
const CHECK_DELAY: Duration = Duration::from_millis(337);

/// The checks of one observer.
pub(super) struct BusyCheck {
    reader: CheckReader,
    due: Option<Instant>,
    /// The check that is under way. It returns whether it has found a difference.
    running: Option<AbortOnDropHandle<bool>>,
}

#[derive(Clone)]
struct CheckReader {
    streams: Arc<SharedStreams>,
    name: Arc<Name>,
    /// A viewer has no lease.
    health: Option<Latest<Health>>,
}

impl BusyCheck {
    pub(super) fn new(streams: Arc<SharedStreams>, name: Arc<Name>, health: Option<Latest<Health>>) -> Self {
        Self { reader: CheckReader { streams, name, health }, due: None, running: None }
    }

    /// The watch has reported something, and may have lost an event before that.
    pub(super) fn schedule(&mut self) {
        self.due.get_or_insert_with(|| Instant::now() + self.reader.streams.ttl + CHECK_DELAY);
    }

    /// A read of the present has confirmed or replaced the observer's state.
    pub(super) fn cancel(&mut self) {
        self.due = None;
        self.running = None;
    }

    /// Runs the checks that are due before the watch counts as silent. Completes when one finds a difference. Cancel
    /// safe.
    pub(super) async fn until_difference(&mut self, state: &ObserverState, silent_at: Instant) {
        loop {
            if let Some(running) = &mut self.running {
                let differs = running.await.unwrap_or(false);
                self.running = None;
                if differs {
                    let name = self.reader.name.as_str();
                    tracing::debug!(target: "tenure::check", name, "a check found that the candidates have changed");
                    return;
                }
            }
            let Some(due) = self.due.filter(|due| *due < silent_at) else { return pending().await };
            sleep_until(due).await;
            self.due = None;
            self.running = Some(AbortOnDropHandle::new(tokio::spawn(self.reader.clone().differs(state.clone()))));
        }
    }
}

impl CheckReader {
    /// Returns whether etcd has shown other candidates at the revision of `state`.
    async fn differs(self, state: ObserverState) -> bool {
        let mut outcome = self.compare(&state).await;
        if outcome.as_ref().is_err_and(|error| error.verdict() == Verdict::Reauthenticate) {
            let has_token = self.log_in().await;
            if has_token {
                outcome = self.compare(&state).await;
            }
        }
        outcome.unwrap_or(false)
    }

    /// Sends one check. Returns whether it has found a difference.
    async fn compare(&self, state: &ObserverState) -> Result<bool, CallError> {
        let revision = state.revision().expect("an observer reads before it follows a watch");
        let turn = self.streams.turn(CallPurpose::Check).await;
        if self.is_in_trouble() {
            return Ok(false);
        }
        let reply = self.streams.read(turn, self.name.prefix(), GetOptions::new().with_revision(revision)).await;
        if let Err(error) = &reply {
            tracing::debug!(target: "tenure::check", name = self.name.as_str(), %error, "a check failed");
        }
        Ok(!state.agrees_with(&ElectionRead::of(&self.name, &reply?)))
    }

    /// Returns whether there is a new token.
    async fn log_in(&self) -> bool {
        let login = self.streams.requests.log_in_for_check(self.streams.ttl).await;
        if let Err(error) = &login {
            tracing::debug!(target: "tenure::check", name = self.name.as_str(), %error, "a check could not log in");
        }
        login.unwrap_or(false)
    }

    fn is_in_trouble(&self) -> bool {
        self.streams.requests.is_troubled() || self.health.as_ref().is_some_and(|health| !health.get().is_safe())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::sync::watch;

    use super::*;
    use crate::client::requests::Requests;
    use crate::election::observe::step::{Event, What, step};
    use crate::error::Loss;
    use crate::testing::FakeEtcd;

    const TTL: Duration = Duration::from_secs(10);

    /// These troubles mostly come together, so a test from outside cannot tell them apart.
    #[tokio::test(start_paused = true)]
    async fn each_trouble_alone_prevents_a_check() {
        let etcd = FakeEtcd::new();
        let mut client = etcd.client().await.unwrap();
        client.put("e/leader", "", None).await.unwrap();
        let vacancy = Event { revision: etcd.revision(), what: What::Everyone(BTreeMap::new()) };
        let (_, wrong) = step(ObserverState::default(), vacancy);
        let requests = Requests::new(client.into(), TTL, None);
        let health = watch::Sender::new(Health::Safe);
        let reader = CheckReader {
            streams: SharedStreams::new(requests.clone(), TTL),
            name: Arc::new(Name::new("", "e").unwrap()),
            health: Some(Latest::new(health.subscribe(), |_| false)),
        };
        let reads = || reader.clone().differs(wrong.clone());

        requests.outage.begin();
        assert!(!reads().await, "in an outage");
        requests.outage.end();
        requests.recovery.begin();
        assert!(!reads().await, "during a recovery");
        requests.recovery.end();
        health.send_replace(Health::Lost(Loss::Closed));
        assert!(!reads().await, "without a safe lease");
        health.send_replace(Health::Safe);
        assert!(reads().await);
    }
}
