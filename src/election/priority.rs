//! Preferred leaders. The oldest key still leads, so clients that know no priorities can share the election.
//!
//! 1. A candidate announces its priority in a key beside the queue, after a probation in which no renewal failed.
//! 2. A leader reads these keys after its minimum term, and gives way only to a higher priority than its own.
//! 3. The leader's work goes on until the preferred candidate has answered and is next in the queue.
//! 4. A second key, the rank, states the priority without a probation, and also while the replica leads. It counts only
//!    when a leader gives up anyway: probation is there to spare a good term.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::give_way::to_bytes;
use super::leadership::Leadership;
use crate::backoff;
use crate::error::{Error, Result};
use crate::lock::queue_handle::QueueHandle;
use crate::name::is_child;
use crate::owner::lease_of;
use crate::printable::printable;
use crate::queue::queries::{self, Read};
use crate::queue::waiter::Waiter;
use crate::session::own_key::OwnKey;
use crate::session::watch::list::ListWatch;
use crate::transport::warnings::LoggedCauses;
use etcd_client::{GetOptions, KeyValue};

/// Where the announcements lie, beside the queue.
const ANNOUNCEMENTS: &str = "priority";

/// Where the ranks lie. They have the form of announcements.
const RANKS: &str = "rank";

/// How long a leader that gives up may take to make the best candidate the next. Nobody works meanwhile.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// A term of so many minimum terms shows that a replica is well.
const GOOD_TERM: u32 = 10;

/// The longest probation, in minimum terms.
const MAX_PROBATION: u32 = 64;

/// The priority of the candidate that has the same lease as this message.
#[derive(serde::Serialize, serde::Deserialize)]
struct Announcement {
    priority: u32,
}

/// How much a replica should lead, and how soon that counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Preference {
    pub(super) priority: u32,
    pub(super) min_term: Duration,
}

impl Preference {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { priority: 0, min_term: 3 * ttl }
    }

    /// Returns the probation that follows the `last` one and a term of this length.
    pub(super) fn next_probation(self, last: Duration, term: Duration) -> Duration {
        if term / GOOD_TERM >= self.min_term {
            self.min_term
        } else {
            last.saturating_mul(2).min(self.min_term.saturating_mul(MAX_PROBATION))
        }
    }

    /// Tells the leader of a candidate's priority, until this is dropped.
    pub(super) async fn stand(self, queue: &QueueHandle, probation: Duration) -> ! {
        tokio::select! {
            never = Box::pin(self.state_rank(queue)) => never,
            never = self.announce(queue, probation) => never,
        }
    }

    /// States the replica's rank under each of its leases, until this is dropped.
    async fn state_rank(self, queue: &QueueHandle) -> ! {
        let core = queue.session().core();
        while self.priority > 0
            && let (Ok(name), Ok(lease)) = (queue.name(), core.lease().await)
        {
            let key = OwnKey::message(core, &lease, name.beside(RANKS));
            tokio::select! {
                () = lease.over() => {}
                never = self.publish(queue, &key) => never,
            }
            drop((key, lease));
            core.safe().await;
        }
        pending().await
    }

    /// Announces a candidate's priority whenever its lease has been safe for `probation`, until this is dropped.
    async fn announce(self, queue: &QueueHandle, probation: Duration) -> ! {
        let core = queue.session().core();
        let health = queue.session().health();
        // The campaign reports a bad name and a closed session.
        while self.priority > 0
            && let (Ok(name), Ok(lease)) = (queue.name(), core.lease().await)
        {
            let key = OwnKey::message(core, &lease, name.beside(ANNOUNCEMENTS));
            let announcing = async {
                sleep(probation).await;
                self.publish(queue, &key).await
            };
            tokio::select! {
                () = lease.over() => {}
                _ = health.wait_for(|health| !health.is_safe()) => {}
                never = announcing => never,
            }
            drop((key, lease));
            core.safe().await;
        }
        pending().await
    }

    /// Writes the priority into `key`.
    async fn publish(self, queue: &QueueHandle, key: &OwnKey) -> ! {
        let causes = LoggedCauses::default();
        while let Err(error) = key.write(to_bytes(&Announcement { priority: self.priority })).await {
            causes.once(&error, || {
                tracing::warn!(name = queue.as_str(), %error, "a candidate cannot announce its priority");
            });
            sleep(queue.session().ttl()).await;
        }
        pending().await
    }

    /// Completes when the term has lasted its minimum, and a candidate with a higher priority is next in the queue.
    pub(super) async fn outranked(self, queue: &QueueHandle, term: &Leadership) {
        tokio::select! {
            never = Box::pin(self.state_rank(queue)) => never,
            () = self.wait_for_better(queue, term) => term.is_outranked.store(true, Ordering::Relaxed),
        }
    }

    async fn wait_for_better(self, queue: &QueueHandle, term: &Leadership) {
        sleep(self.min_term).await;
        let causes = LoggedCauses::default();
        let mut delays = backoff::delays_up_to(queue.session().ttl());
        // Boxed, since every `run` would carry these kilobytes.
        while let Err(error) = Box::pin(self.make_way(queue, term)).await {
            causes.once(&error, || {
                tracing::warn!(name = queue.as_str(), %error, "the leader cannot hand over to a higher priority");
            });
            queue.session().core().acquire_retry(&mut delays).await;
        }
    }

    /// Waits for better candidates, and makes the best one that can be reached the next in the queue.
    async fn make_way(self, queue: &QueueHandle, term: &Leadership) -> Result<()> {
        let core = queue.session().core();
        let name = queue.name()?;
        let prefix = name.beside(ANNOUNCEMENTS);
        let mut announcements = ListWatch::over_prefix(core, prefix.clone());
        let mut delays = backoff::delays_up_to(queue.session().ttl());
        loop {
            let mut better = priorities(&prefix, &announcements.next().await?);
            better.retain(|_, priority| *priority > self.priority);
            if better.is_empty() {
                continue;
            }
            let mut keys = behind(queue, term).await?;
            keys.retain(|kv| better.contains_key(&lease_of(kv)));
            if let Some(successor) = choose(queue, term, keys, &better).await? {
                let to = &*printable(successor.identity());
                tracing::info!(name = queue.as_str(), to, "the leader hands over to a higher priority");
                return Ok(());
            }
            // None of them has a key in the queue at the moment.
            sleep(delays.next()).await;
            announcements.read_again();
        }
    }
}

/// Makes the best candidate the next in the queue, before a leader resigns. If that fails, the oldest one leads next.
pub(super) async fn prepare_resignation(queue: &QueueHandle, term: &Leadership) {
    if term.is_outranked.load(Ordering::Relaxed) || !queue.session().health().get().is_safe() {
        return;
    }
    let limit = TRANSFER_TIMEOUT.min(queue.session().ttl() / 3);
    let error = tokio::select! {
        biased;
        () = term.ended() => return,
        chosen = timeout(limit, Box::pin(choose_best(queue, term))) => match chosen {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(_) => Error::Unknown,
        },
    };
    tracing::info!(name = queue.as_str(), %error, "the leader resigns without choosing its successor");
}

async fn choose_best(queue: &QueueHandle, term: &Leadership) -> Result<()> {
    let stated = ranks(queue).await?;
    if stated.is_empty() {
        return Ok(());
    }
    let mut keys = behind(queue, term).await?;
    let priority = |kv: &KeyValue| stated.get(&lease_of(kv)).copied().unwrap_or(0);
    let next = keys.first().map_or(0, priority);
    keys.retain(|kv| priority(kv) > next);
    if let Some(successor) = choose(queue, term, keys, &stated).await? {
        let to = &*printable(successor.identity());
        tracing::info!(name = queue.as_str(), to, "the leader resigns for the best candidate");
    }
    Ok(())
}

/// Returns the keys of the candidates that wait, in their order.
async fn behind(queue: &QueueHandle, term: &Leadership) -> Result<Vec<KeyValue>> {
    let mut keys = queue.list(Read::Keys).await?;
    keys.retain(|kv| kv.create_revision() > term.token().0);
    Ok(keys)
}

/// Makes the best of `keys` that can be reached the next in the queue, and returns it. Of equals, the oldest is the
/// best.
async fn choose(
    queue: &QueueHandle,
    term: &Leadership,
    mut keys: Vec<KeyValue>,
    priorities: &HashMap<i64, u32>,
) -> Result<Option<Waiter>> {
    keys.sort_by_key(|kv| Reverse(priorities.get(&lease_of(kv))));
    let mut outcome = Ok(None);
    for (successor, _) in queries::candidates(queue.session().core(), &*queue.name()?, &keys).await? {
        match term.clear_the_way_for(&successor).await {
            Ok(()) => return Ok(Some(successor)),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Reads the ranks of the candidates, by lease.
async fn ranks(queue: &QueueHandle) -> Result<HashMap<i64, u32>> {
    let prefix = &*queue.name()?.beside(RANKS);
    let all = &GetOptions::new().with_prefix();
    let found = queue.session().core().read(|mut kv| async move { kv.get(prefix, Some(all.clone())).await }).await?;
    Ok(priorities(prefix, found.kvs()))
}

/// Returns the priorities that these keys state, by lease.
fn priorities(prefix: &str, keys: &[KeyValue]) -> HashMap<i64, u32> {
    let stated = |kv: &KeyValue| {
        let Announcement { priority } = serde_json::from_slice(kv.value()).ok()?;
        is_child(prefix, kv.key()).then(|| (lease_of(kv), priority))
    };
    keys.iter().filter_map(stated).collect()
}
