//! What is known of the members of the cluster.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use etcd_client::MemberListResponse;
use http::Uri;

use super::names::Names;
use super::proof::{ClusterIdentity, LeaseProof, founders};
use crate::sync::lock;
use crate::transport::connection::link::Link;
use crate::transport::connection::request_kind::RequestKind;

/// For this long, a member that failed is asked after all others. It may serve reads, and still fail the next write.
const FAILURE_RETENTION: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct KnownMembers {
    failed: Mutex<HashMap<SocketAddr, MemberFailure>>,
    member_list: Mutex<Option<MemberList>>,
    /// The newest lease of the session, if the client has one.
    lease: Mutex<Option<LeaseProof>>,
}

struct MemberFailure {
    when: Instant,
    kinds: BTreeSet<RequestKind>,
}

/// What a member has told of its cluster.
#[derive(Clone, Debug)]
pub(crate) struct MemberList {
    cluster: u64,
    /// The ids of the members that may have founded the cluster.
    first: BTreeSet<u64>,
    /// The ids of the members in the last list.
    last: Vec<u64>,
    /// Where the members say that they can be reached. Empty if a tunnel or a proxy is in between.
    pub(crate) endpoints: Vec<String>,
    /// The address of the member that told this.
    by: IpAddr,
}

impl KnownMembers {
    /// Notes that the member at `at` has failed, with these kinds of request if that is known.
    pub(crate) fn note_failure(&self, at: SocketAddr, kinds: &[RequestKind]) {
        let mut failed = self.failed();
        let failure =
            failed.entry(at).or_insert_with(|| MemberFailure { when: Instant::now(), kinds: BTreeSet::new() });
        failure.when = Instant::now();
        failure.kinds.extend(kinds);
    }

    pub(crate) fn note_success(&self, at: SocketAddr) {
        self.failed().remove(&at);
    }

    /// Returns what the member at `at` has failed to serve lately.
    pub(crate) fn failed_kinds(&self, at: SocketAddr) -> Vec<RequestKind> {
        self.failed().get(&at).map_or_default(|failure| failure.kinds.iter().copied().collect())
    }

    /// The lowest rank is asked first. Equals are asked in a random order, so that clients spread over the members.
    pub(crate) fn rank(&self, at: SocketAddr) -> (bool, u8) {
        (self.failed().contains_key(&at), fastrand::u8(..))
    }

    fn failed(&self) -> MutexGuard<'_, HashMap<SocketAddr, MemberFailure>> {
        let mut failed = lock(&self.failed);
        failed.retain(|_, failure| failure.when.elapsed() < FAILURE_RETENTION);
        failed
    }

    /// Keeps what the member behind `link` tells of its cluster.
    pub(crate) async fn learn(&self, list: &MemberListResponse, link: &Link, names: &Names) {
        let Some(cluster) = cluster_of(list) else { return };
        let mut endpoints = Vec::new();
        if is_direct(list, link, names).await {
            let voters = list.members().iter().filter(|member| !member.is_learner());
            // Never without TLS where the caller asked for it.
            let is_alike = |url: &&String| url.parse().is_ok_and(|url: Uri| url.scheme() == link.endpoint.scheme());
            endpoints.extend(voters.flat_map(|member| member.client_urls()).filter(is_alike).cloned());
        }
        let last: Vec<u64> = list.members().iter().map(|member| member.id()).collect();
        let mut member_list = lock(&self.member_list);
        let mut first = match member_list.take() {
            Some(earlier) if earlier.cluster == cluster => earlier.first,
            _ => last.iter().copied().collect(),
        };
        // A cluster that is founded anew has the same id, and again the founders that had left before the first list.
        first.extend(founders(cluster, &last));
        *member_list = Some(MemberList { cluster, first, last, endpoints, by: link.at.ip() });
    }

    pub(crate) fn member_list(&self) -> Option<MemberList> {
        lock(&self.member_list).clone()
    }

    /// Returns whether the client is known to have reached a member at that member's own address.
    pub(crate) fn is_direct(&self) -> bool {
        lock(&self.member_list).as_ref().is_some_and(|member_list| !member_list.endpoints.is_empty())
    }

    pub(crate) fn remember_lease(&self, lease: LeaseProof) {
        *lock(&self.lease) = Some(lease);
    }

    /// Returns what tells this store from all others, if anything does.
    pub(crate) fn identity(&self) -> Option<ClusterIdentity> {
        let MemberList { cluster, first, last, .. } = self.member_list()?;
        let joined = last.into_iter().filter(|member| !first.contains(member)).collect();
        Some(ClusterIdentity { cluster, lease: lock(&self.lease).clone(), joined }).filter(ClusterIdentity::can_prove)
    }
}

/// Returns the id of the cluster. etcd's `grpc-proxy` may answer without one, and then lists only itself.
pub(crate) fn cluster_of(list: &MemberListResponse) -> Option<u64> {
    list.header().map(|header| header.cluster_id()).filter(|cluster| *cluster != 0)
}

/// Returns whether the member that has made `list` is alone in its cluster.
pub(super) fn is_lone(list: &MemberListResponse) -> bool {
    cluster_of(list).is_some() && list.members().len() == 1
}

/// Returns whether the member that has made `list` advertises the address of `link`, and no other member does.
/// Otherwise a tunnel or a proxy is in between, and advertised addresses mean nothing from here.
async fn is_direct(list: &MemberListResponse, link: &Link, names: &Names) -> bool {
    let teller = list.header().map(|header| header.member_id());
    let (own, others): (Vec<_>, Vec<_>) = list.members().iter().partition(|member| Some(member.id()) == teller);
    for url in own.iter().flat_map(|member| member.client_urls()) {
        let is_shared = others.iter().any(|other| other.client_urls().contains(url));
        if !is_shared && names.leads_to(url, link.at).await {
            return true;
        }
    }
    false
}

impl MemberList {
    /// Whether an advertised address can be that of a member. Many members advertise `localhost`, the default, or
    /// `0.0.0.0`: from another machine, these lead to whatever listens there.
    pub(crate) fn can_be_at(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        !address.is_unspecified() && (!address.is_loopback() || self.by.to_canonical().is_loopback())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_no_address_of_a_cluster_that_was_reached_elsewhere() {
        let member_list = |by: &str| MemberList {
            cluster: 1,
            first: BTreeSet::new(),
            last: Vec::new(),
            endpoints: Vec::new(),
            by: by.parse().unwrap(),
        };
        for (by, address, can_be) in [
            ("10.0.0.1", "10.0.0.2", true),
            ("10.0.0.1", "127.0.0.1", false),
            ("10.0.0.1", "::1", false),
            ("10.0.0.1", "::ffff:127.0.0.1", false),
            ("10.0.0.1", "0.0.0.0", false),
            ("127.0.0.1", "127.0.0.2", true),
            ("127.0.0.1", "10.0.0.2", true),
            ("::1", "127.0.0.1", true),
            ("127.0.0.1", "::", false),
        ] {
            assert_eq!(member_list(by).can_be_at(address.parse().unwrap()), can_be, "{address}, listed by {by}");
        }
    }

    #[test]
    fn a_member_that_failed_is_asked_after_the_others() {
        let members = KnownMembers::default();
        let [first, second] = ["10.0.0.1:2379", "10.0.0.2:2379"].map(|at| at.parse().unwrap());
        members.note_failure(first, &[]);
        assert!((0..100).all(|_| members.rank(second) < members.rank(first)));
        members.note_success(first);
        assert!((0..10_000).any(|_| members.rank(first) < members.rank(second)));
    }
}
