//! The time after the loss of a lease, in which a session waits for slow answers instead of asking again.
//!
//! If etcd was away for a TTL, a whole fleet comes back at once. etcd goes on working on a request that has timed out.
//! So requests that are repeated because they are slow would keep it overloaded for ever.
//!
//! 1. While a session *recovers*, a time limit does not end a request that would then be sent again. It goes on until
//!    the recovery is over, for [`RECOVERY_TIMEOUT`] at most.
//! 2. A request is still repeated if it has failed, or if it is [probably lost](super::exchange).
//! 3. A connection is patient, too, but only while all sessions on it recover.
//!
//! `session/renewal/next_lease.rs` says when a recovery begins and ends. The [kernel](super::tcp_limits) still ends a
//! connection that is dead.
//!
//! [`patiently`] applies the first rule. These files have rules of their own:
//!
//! | file | during a recovery | without that |
//! |---|---|---|
//! | `grant.rs` | a grant is not hedged | a fleet on its users' clients floods etcd with copies |
//! | `next_lease.rs` | an empty write goes in the place of a hedge, and a prompt answer ends the recovery | a request that has met a hanging member is awaited for 30 s |
//! | `next_lease.rs` | that write waits while renewals are late | each session adds several writes to the overload |
//! | `streams.rs` | the time of a late grant does not count as silence | each session opens more renewal streams at once |
//! | `health.rs` | a member that has just answered slowly causes no search | the searches keep etcd overloaded |
//! | `health.rs` | a write is sent again if etcd has a new leader | no search finds it lost, and etcd says so only after 7 s |
//! | `decision.rs` | a slow member is not compared with another one | each session adds a connection to the overload |
//! | `pings.rs` | a late ping ends no connection | a fleet opens its connections and watches again during the overload |
//! | `dial.rs` | a silent balancer is dialled rarely | a fleet behind it does not come back |
//! | `hanging.rs` | a token is checked more rarely | a fleet with passwords comes back later |
//! | `search.rs` | names are resolved again | a hanging member hides its new address for 30 s |
//! | `search.rs` | an address that has failed is dialled again soon | a hanging member hides a restarted one for up to 5 s |
//! | `links.rs` | a request stops waiting for the search | the user's own requests take 30 s |
//!
//! The price is that a member that hangs looks like one that is slow, so the session leaves it later:
//!
//! | situation during a recovery | delay |
//! |---|---|
//! | behind a load balancer, the member hangs, is down, or its packets are dropped | 2 s or more |
//! | the member has just answered slowly, and then hangs | up to 10 s, although other members serve |
//! | the user's own client, or a proxy that spreads requests, sends one to a member that hangs | about 5 s, each time that it does |
//! | on the user's own client, the member hangs, and then its machine is reset | up to 7 s |
//! | the member hangs, and its name gets a new address | up to 5 s |
//! | a new connection goes dead, and the system is not Linux or the user's options have no pings | up to 30 s |

use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::sync::lock;
use crate::transport::times::{CALL_TIMEOUT, RECOVERY_TIMEOUT};

/// Whether a session recovers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recovery(Arc<watch::Sender<bool>>);

impl Recovery {
    pub(crate) fn begin(&self) {
        self.0.send_replace(true);
    }

    pub(crate) fn end(&self) {
        self.0.send_if_modified(std::mem::take);
    }

    pub(crate) fn lasts(&self) -> bool {
        *self.0.borrow()
    }

    /// Completes when the session does not recover.
    pub(crate) async fn over(&self) {
        let _ = self.0.subscribe().wait_for(|lasts| !lasts).await;
    }
}

/// The recoveries of the sessions that share a connection.
#[derive(Debug, Default)]
pub(crate) struct Recoveries(Mutex<Vec<Weak<watch::Sender<bool>>>>);

impl Recoveries {
    pub(super) fn add(&self, recovery: &Recovery) {
        let mut all = lock(&self.0);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&recovery.0));
    }

    /// Returns whether there are sessions, and all of them recover.
    pub(crate) fn all_last(&self) -> bool {
        let all = lock(&self.0);
        let mut lasts = all.iter().filter_map(Weak::upgrade).map(|lasts| *lasts.borrow()).peekable();
        lasts.peek().is_some() && lasts.all(|lasts| lasts)
    }

    /// Completes when that is not so.
    pub(crate) async fn any_over(&self) {
        let mut ends: FuturesUnordered<_> = lock(&self.0)
            .iter()
            .filter_map(Weak::upgrade)
            .map(|lasts| async { Recovery(lasts).over().await })
            .collect();
        ends.next().await;
    }

    /// Completes when a wait that begins now may be going on only because of a recovery.
    pub(crate) async fn until_prolonged(&self) {
        sleep(CALL_TIMEOUT).await;
        while !self.all_last() {
            sleep(CALL_TIMEOUT).await;
        }
    }
}

/// Awaits `request` for its `usual` time limit, and then until a recovery is `over`. Returns `None` if it times out.
pub(crate) async fn patiently<F: Future>(
    usual: Duration,
    over: impl Future<Output = ()>,
    request: F,
) -> Option<F::Output> {
    let mut request = pin!(request);
    if let Ok(answer) = timeout(usual, &mut request).await {
        return Some(answer);
    }
    tokio::select! {
        biased;
        () = over => None,
        answer = timeout(RECOVERY_TIMEOUT.saturating_sub(usual), request) => answer.ok(),
    }
}
