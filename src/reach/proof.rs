//! Proves that an address which the caller has not given leads to the same store.
//!
//! The id of the cluster is no proof, and neither is that of a founding member. Both are hashes of settings, so every etcd
//! with default settings has the same. These two things belong to one store only:
//!
//! 1. A lease of the session, whose id is random.
//! 2. A member that has joined later. Its id is also a hash of the time at which it was added.

use etcd_client::{Client, ConnectOptions, Error};
use tonic::Status;

use super::link::{Link, status_of, unreachable};
use super::login::is_without_authentication;

/// What tells a store from all others.
#[derive(Clone, Debug)]
pub(super) struct Marks {
    pub(super) cluster: u64,
    pub(super) lease: Option<i64>,
    /// The ids of the members that have joined since the first list of members.
    pub(super) joined: Vec<u64>,
}

impl Marks {
    pub(super) fn can_prove(&self) -> bool {
        self.lease.is_some() || !self.joined.is_empty()
    }

    /// Fails unless the store behind `link` has one of the marks. Logs in only if etcd tells nothing without.
    pub(super) async fn prove(&self, link: &Link, options: &ConnectOptions) -> Result<(), Status> {
        let mut is_same = self.are_known_to(link, None).await;
        if is_same.is_err() {
            is_same = self.are_known_to(link, Some(options.clone())).await;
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
        let Some(lease) = self.lease else { return Ok(false) };
        Ok(client.lease_time_to_live(lease, None).await?.granted_ttl() > 0)
    }
}
