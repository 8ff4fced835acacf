//! Leases, and when they expire.

use std::collections::BTreeMap;
use std::time::Duration;

use tonic::Status;

use crate::name::Revision;

/// The time since the server's first start.
pub(crate) type Time = Duration;

/// etcd looks for expired leases this often.
const EXPIRY_SCAN_INTERVAL: Duration = Duration::from_millis(500);

/// The shortest TTL that etcd grants at its default election timeout, and the longest, in seconds.
const MIN_TTL: i64 = 2;
const MAX_TTL: i64 = 9_000_000_000;

/// What a new leader adds to every lease.
const NEW_LEADER_EXTENSION: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct FakeLease {
    pub(crate) ttl: i64,
    pub(super) expires: Time,
    /// The revisions of the store between which it lived, so that it can be restored with a snapshot.
    granted: Revision,
    ended: Option<Revision>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Leases {
    all: BTreeMap<i64, FakeLease>,
    last_id: i64,
    /// No scan ends a lease. The network simulation revokes expired leases itself.
    pub(super) keeps_expired: bool,
}

/// What a renewal comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    Renewed {
        ttl: i64,
    },
    NotFound,
    /// The lease has expired, and etcd answers when it has revoked the lease: at this time.
    Pending(Time),
}

impl FakeLease {
    fn refresh(&mut self, now: Time) {
        self.expires = now + Duration::from_secs(self.ttl.unsigned_abs());
    }

    /// The first scan that finds it expired.
    fn due(&self) -> Time {
        let scans = self.expires.as_nanos().div_ceil(EXPIRY_SCAN_INTERVAL.as_nanos());
        EXPIRY_SCAN_INTERVAL * u32::try_from(scans).unwrap_or(u32::MAX)
    }
}

impl Leases {
    /// Returns the id and the TTL.
    pub(crate) fn grant(&mut self, id: i64, ttl: i64, now: Time, at: Revision) -> Result<(i64, i64), Status> {
        if ttl > MAX_TTL {
            return Err(Status::out_of_range("etcdserver: too large lease TTL"));
        }
        if self.get(id).is_some() {
            return Err(Status::failed_precondition("etcdserver: lease already exists"));
        }
        let id = if id == 0 { self.fresh_id() } else { id };
        let mut lease = FakeLease { ttl: ttl.max(MIN_TTL), expires: now, granted: at, ended: None };
        lease.refresh(now);
        let ttl = lease.ttl;
        self.all.insert(id, lease);
        Ok((id, ttl))
    }

    fn fresh_id(&mut self) -> i64 {
        self.last_id += 1;
        while self.all.contains_key(&self.last_id) {
            self.last_id += 1;
        }
        self.last_id
    }

    pub(crate) fn get(&self, id: i64) -> Option<&FakeLease> {
        self.all.get(&id).filter(|lease| lease.ended.is_none())
    }

    /// The living leases, the next to expire first.
    pub(crate) fn ids(&self) -> Vec<i64> {
        let mut living: Vec<_> = self.living().map(|(id, lease)| (lease.expires, id)).collect();
        living.sort_unstable();
        living.into_iter().map(|(_, id)| id).collect()
    }

    fn living(&self) -> impl Iterator<Item = (i64, &FakeLease)> {
        self.all.iter().filter(|(_, lease)| lease.ended.is_none()).map(|(id, lease)| (*id, lease))
    }

    pub(crate) fn renew(&mut self, id: i64, now: Time) -> Renewal {
        match self.all.get_mut(&id).filter(|lease| lease.ended.is_none()) {
            None => Renewal::NotFound,
            Some(lease) if lease.expires <= now && self.keeps_expired => Renewal::Pending(now + EXPIRY_SCAN_INTERVAL),
            Some(lease) if lease.expires <= now => Renewal::Pending(lease.due()),
            Some(lease) => {
                lease.refresh(now);
                Renewal::Renewed { ttl: lease.ttl }
            }
        }
    }

    /// The whole seconds left, `None` once it has expired.
    pub(crate) fn remaining(&self, id: i64, now: Time) -> Option<i64> {
        let left = self.get(id)?.expires.checked_sub(now).filter(|left| !left.is_zero())?;
        i64::try_from(left.as_secs()).ok()
    }

    /// Ends it. `false` if there is none.
    pub(crate) fn end(&mut self, id: i64, at: Revision) -> bool {
        let lease = self.all.get_mut(&id).filter(|lease| lease.ended.is_none());
        lease.is_some_and(|lease| lease.ended.replace(at).is_none())
    }

    /// The lease that etcd will revoke next, and when.
    pub(crate) fn next_due(&self) -> Option<(Time, i64)> {
        if self.keeps_expired {
            return None;
        }
        self.living().map(|(id, lease)| (lease.due(), id)).min()
    }

    /// The leases that have expired and are not revoked yet, each with the time of its expiry.
    #[cfg(feature = "_simulation")]
    pub(super) fn expired(&self, now: Time) -> Vec<(i64, Time)> {
        self.living().map(|(id, lease)| (id, lease.expires)).filter(|(_, expires)| *expires <= now).collect()
    }

    /// A new leader gives every lease its full TTL, and more.
    pub(crate) fn extend(&mut self, now: Time) {
        for lease in self.all.values_mut() {
            lease.refresh(now + NEW_LEADER_EXTENSION);
        }
    }

    /// Those that a snapshot of `revision` contains.
    pub(crate) fn rewind(&mut self, revision: Revision) {
        self.all.retain(|_, lease| lease.granted <= revision);
        for lease in self.all.values_mut() {
            lease.ended = lease.ended.filter(|ended| *ended <= revision);
        }
    }
}
