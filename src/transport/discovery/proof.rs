//! Proves that an address which the caller has not given leads to the same store.
//!
//! The id of the cluster is no proof, and neither is that of a founding member. Both are hashes of settings, so every
//! etcd with default settings has the same. These things belong to one store only:
//!
//! 1. A lease of the session, whose id is random.
//! 2. The key of that lease, at a revision at which it existed. It outlives the lease until etcd is compacted.
//! 3. A member that has joined later. Its id is also a hash of the time at which it was added.

use std::sync::Arc;

use etcd_client::{Client, ConnectOptions, Error, GetOptions};
use tokio::time::timeout;
use tonic::Status;

use crate::error::{Verdict, verdict};
use crate::name::Revision;
use crate::transport::connection::link::{Link, status_of, unreachable};
use crate::transport::login::disabled::is_without_authentication;
use crate::transport::times::LOGIN_TIMEOUT;

/// No cluster is founded by more members. It bounds the search for the founders.
const MOST_MEMBERS: usize = 12;

/// A lease of the session, and its key.
#[derive(Clone, Debug)]
pub(crate) struct LeaseProof {
    pub(crate) id: i64,
    pub(crate) key: Arc<str>,
    /// The latest revision at which the key is known to have existed.
    pub(crate) seen: Revision,
}

/// What tells a store from all others.
#[derive(Clone, Debug)]
pub(crate) struct ClusterIdentity {
    pub(crate) cluster: u64,
    pub(crate) lease: Option<LeaseProof>,
    /// The ids of the members that have joined since the first list of members.
    pub(crate) joined: Vec<u64>,
}

impl ClusterIdentity {
    pub(crate) fn can_prove(&self) -> bool {
        self.lease.is_some() || !self.joined.is_empty()
    }

    /// Fails unless the store behind `link` has this identity. Logs in only if etcd tells nothing without.
    pub(crate) async fn prove(&self, link: &Link, options: &ConnectOptions) -> Result<(), Status> {
        let mut is_same = self.are_known_to(link, None).await;
        if is_same.is_err() {
            let logging_in = timeout(LOGIN_TIMEOUT, self.are_known_to(link, Some(options.clone())));
            is_same = logging_in.await.map_err(|_| unreachable("no answer"))?;
        }
        match is_same {
            Ok(true) => Ok(()),
            Ok(false) => Err(unreachable("another etcd may answer there")),
            Err(error) => Err(status_of(error)),
        }
    }

    async fn are_known_to(&self, link: &Link, options: Option<ConnectOptions>) -> Result<bool, Error> {
        let mut client: Client = match link.client(options).await {
            Err(Error::GRpcStatus(status)) if is_without_authentication(&status) => link.client(None).await?,
            client => client?,
        };
        let list = client.member_list().await?;
        if list.header().is_none_or(|header| header.cluster_id() != self.cluster) {
            return Ok(false);
        }
        if list.members().iter().any(|member| self.joined.contains(&member.id())) {
            return Ok(true);
        }
        let Some(lease) = &self.lease else { return Ok(false) };
        if client.lease_time_to_live(lease.id, None).await?.granted_ttl() > 0 {
            return Ok(true);
        }
        match client.get(&*lease.key, Some(GetOptions::new().with_revision(lease.seen))).await {
            Ok(found) => Ok(!found.kvs().is_empty()),
            // The store does not have that revision.
            Err(error) if verdict(&error) == Verdict::Again => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Returns the members that have founded `cluster`, if all of them are among `members`. The id of a cluster is the
/// beginning of the SHA-1 of its founders' ids, in ascending order.
pub(crate) fn founders(cluster: u64, members: &[u64]) -> Vec<u64> {
    let mut members = members.to_vec();
    members.sort_unstable();
    if members.len() > MOST_MEMBERS {
        return members;
    }
    let subset = |chosen: u32| -> Vec<u64> {
        members.iter().enumerate().filter(|(index, _)| chosen >> index & 1 == 1).map(|(_, id)| *id).collect()
    };
    let has_founded = |ids: &Vec<u64>| {
        let bytes: Vec<u8> = ids.iter().flat_map(|id| id.to_be_bytes()).collect();
        sha1_smol::Sha1::from(bytes).digest().bytes().starts_with(&cluster.to_be_bytes())
    };
    (1..1 << members.len()).rev().map(subset).find(has_founded).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These are the ids of every etcd with default settings.
    #[test]
    fn the_id_of_a_cluster_shows_its_founders() {
        let cluster = 0xcdf8_1819_4e3a_8c32;
        let founder = 0x8e9e_05c5_2164_694d;
        assert_eq!(founders(cluster, &[u64::MAX, founder, 1]), [founder]);
        assert_eq!(founders(cluster, &[u64::MAX, 1]), [0; 0]);
    }
}
