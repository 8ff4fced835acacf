//! Faults that offer a session a lease whose id etcd is about to revoke. Chance would rarely put them in this order, so
//! each step waits for the one before.
//!
//! 1. Two replicas lose their leases. etcd grants the holder a new one, and the network fails before the reply.
//! 2. That lease expires behind hundreds of others. Its id stays on a [list](crate::expiry), but [can live](Revival).
//! 3. The holder comes back and leads, with whichever lease it chooses. The rival comes back and waits.
//! 4. When etcd revokes the id, the holder's network fails again. If the holder has used that id, both replicas lead.

use std::ops::Range;
use std::time::Duration;

use crate::cluster::{Cluster, Fault, change};
use crate::expiry::RELISTING_DELAY;
use crate::replica::{LEADER, USER_LEASES};
use crate::world::{Millis, WORLD, look, sleep, sleep_some};

const HOLDER: usize = 0;
const RIVAL: usize = 1;

/// etcd needs longer to revoke so many leases than the holder needs to come back and lead.
const LONG_LIST: i64 = 420;

/// How an id that has expired can have a living lease again.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Revival {
    /// etcd has revoked the lease, and would grant the id again. A second list still has the id.
    SecondGrant,
    /// A new leader of etcd gives the lease a new TTL. The former leader's list still has the id.
    NewLeader,
}

impl Revival {
    pub(crate) async fn inflict(self, ttl: Millis) {
        begin(&Fault::Cut(RIVAL));
        cause(&Fault::Cut(HOLDER), ttl + fastrand::u64(1_000..3_000)).await;
        let lease = next_grant().await;
        begin(&Fault::Cut(HOLDER));

        let cost = fastrand::u64(30..=40);
        begin(&Fault::SlowRevocations(cost));
        match self {
            Self::SecondGrant => {
                // The first list takes just long enough for a second listing. Further leases make the second one long.
                let first = USER_LEASES.end..USER_LEASES.end + ((RELISTING_DELAY + 1_000) / cost) as i64;
                grant_unused(first.end..first.end + LONG_LIST, ttl + RELISTING_DELAY);
                grant_unused(first, ttl);
                cause(&Fault::Reset, 1).await;
                WORLD.revocations.until_listed(lease, 2).await;
                WORLD.revocations.until_listed(lease, 1).await;
            }
            Self::NewLeader => {
                grant_unused(USER_LEASES.end..USER_LEASES.end + LONG_LIST, ttl);
                WORLD.revocations.until_listed(lease, 1).await;
                sleep_some(0..=1_500).await;
                change(Cluster::move_leader);
            }
        }

        end(&Fault::Cut(HOLDER));
        while LEADER.lock().unwrap().holder != Some(HOLDER) {
            sleep(100).await;
        }
        end(&Fault::Cut(RIVAL));

        WORLD.revocations.until_listed(lease, 0).await;
        end(&Fault::SlowRevocations(cost));
        cause(&Fault::Cut(HOLDER), ttl).await;
    }
}

/// Returns the id of the next lease that etcd grants to a replica, before the reply arrives.
async fn next_grant() -> i64 {
    let mut grants = WORLD.last_grant.subscribe();
    grants.changed().await.unwrap();
    grants.borrow().unwrap()
}

/// Grants leases that nobody renews. Among leases that expire together, their small ids come first on a list.
fn grant_unused(leases: Range<i64>, ttl: Millis) {
    for lease in leases {
        WORLD.etcd.grant_lease(lease, Duration::from_millis(ttl));
    }
}

async fn cause(fault: &Fault, lasts: Millis) {
    begin(fault);
    sleep(lasts).await;
    end(fault);
}

fn begin(fault: &Fault) {
    tracing::info!("{fault:?} begins");
    let members: Vec<_> = look(Cluster::all).collect();
    change(|cluster| cluster.begin(&members, fault));
}

fn end(fault: &Fault) {
    tracing::info!("{fault:?} ends");
    let members: Vec<_> = look(Cluster::all).collect();
    change(|cluster| cluster.end(&members, fault));
}
