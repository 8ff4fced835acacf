//! How etcd revokes expired leases, after its `lease/lessor.go` and `revokeExpiredLeases` in `etcdserver/server.go`.
//!
//! 1. The leader lists the expired leases twice a second. If a lease is still there after 7 s, it is listed again.
//! 2. A list holds ids. The member revokes whichever lease has the id by then, expired or not.
//! 3. Revocations take time, and reads and writes wait behind them.
//! 4. A former leader finishes its lists, unless it is killed.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use tokio::sync::{Mutex, watch};

use crate::cluster::Fault;
use crate::member::REQUEST_TIMEOUT;
use crate::world::{Millis, WORLD, look, now, sleep, until, within};

const SCAN_INTERVAL: Millis = 500;
pub(crate) const RELISTING_DELAY: Millis = 7_000;
const LONGEST_LIST: usize = 500;

/// So many revocations of each list are on their way at a time.
const PENDING_REVOCATIONS: usize = 16;

/// The time for one revocation, unless they are [slow](Fault::SlowRevocations).
const REVOCATION_COST: Millis = 1;

/// The revocations that etcd has yet to apply.
#[derive(Default)]
pub(crate) struct Revocations {
    /// On how many lists each id stands.
    listings: watch::Sender<BTreeMap<i64, usize>>,
    /// Is held while a revocation is applied. Its waiters are served in order.
    disk: Mutex<()>,
}

impl Revocations {
    pub(crate) fn listings(&self, lease: i64) -> usize {
        self.listings.borrow().get(&lease).copied().unwrap_or(0)
    }

    /// Completes when the id stands on exactly so many lists.
    pub(crate) async fn until_listed(&self, lease: i64, times: usize) {
        let mut changes = self.listings.subscribe();
        while self.listings(lease) != times {
            changes.changed().await.unwrap();
        }
    }

    /// Waits behind the revocations that are on their way.
    pub(crate) async fn until_applied(&self) {
        drop(self.disk.lock().await);
    }
}

/// Lives as long as an id stands on one list.
struct Listing {
    lease: i64,
}

impl Listing {
    fn new(lease: i64) -> Self {
        WORLD.revocations.listings.send_modify(|listings| *listings.entry(lease).or_default() += 1);
        Self { lease }
    }

    /// A member that cannot reach the leader loses this revocation, and goes on with the next one.
    async fn revoke(self, member: usize) {
        until(|cluster| !cluster.has(member, &Fault::Frozen)).await;
        if within(REQUEST_TIMEOUT, until(|cluster| cluster.applies(member))).await.is_none() {
            return;
        }
        let _disk = WORLD.revocations.disk.lock().await;
        if WORLD.etcd.expire(self.lease) {
            tracing::trace!("m{member} revokes the lease {}", self.lease);
            drop(self);
            let slow = |fault: &Fault| if let Fault::SlowRevocations(each) = *fault { Some(each) } else { None };
            sleep(look(|cluster| cluster.find(member, slow)).unwrap_or(REVOCATION_COST)).await;
        }
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        WORLD.revocations.listings.send_modify(|listings| *listings.entry(self.lease).or_default() -= 1);
    }
}

/// Makes the lists of whichever member leads, for ever.
pub(crate) async fn scan() {
    // The key includes the time of the expiry, since a lease with a new TTL starts afresh.
    let mut next_listings = BTreeMap::new();
    loop {
        sleep(SCAN_INTERVAL).await;
        let Some(leader) = look(|cluster| cluster.leader) else { continue };
        let mut due = Vec::new();
        for (lease, expiry) in WORLD.etcd.expired_leases() {
            let at = next_listings.get(&(lease, expiry)).copied().unwrap_or(expiry.as_millis() as Millis);
            if at <= now() {
                due.push((at, lease, expiry));
            }
        }
        due.sort_unstable();

        let mut list = Vec::new();
        for (_, lease, expiry) in due.into_iter().take(LONGEST_LIST) {
            next_listings.insert((lease, expiry), now() + RELISTING_DELAY);
            list.push(Listing::new(lease));
        }
        if !list.is_empty() {
            tokio::spawn(work_off(leader, list));
        }
    }
}

async fn work_off(member: usize, list: Vec<Listing>) {
    tracing::debug!("m{member} lists {} expired leases", list.len());
    tokio::select! {
        biased;
        () = until(|cluster| cluster.has(member, &Fault::Killed)) => {}
        () = stream::iter(list).for_each_concurrent(PENDING_REVOCATIONS, |listing| listing.revoke(member)) => {}
    }
}
