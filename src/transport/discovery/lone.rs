//! Finds out whether the given endpoints lead to etcds that never formed a cluster. Each would grant the same lock.
//!
//! 1. Their ids cannot show that: all etcds with the default name have the same. A new lease can, since its id is
//!    random.
//! 2. Only a member that is alone is compared with others. One that has founded its cluster with others costs no
//!    request.
//! 3. The proof is that another endpoint does not know the lease, and that the member afterwards still does. A lease
//!    that has ended is unknown everywhere. No error proves anything.
//! 4. One name can stand for several etcds. So the [`siblings`] of the member's address count like endpoints.
//! 5. A look-up can take longer than the whole check. So the recent addresses of a name are asked meanwhile. Their
//!    answer counts unless the look-up shows in time that they have changed.
//! 6. Older addresses are not dialled. Another etcd may have got one, and would see the password.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};
use futures_util::future::{FutureExt as _, join};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, timeout_at};
use tonic::transport::Endpoint;

use super::last_good::{Earlier, Outcome};
use super::members::is_lone;
use super::proof::founders;
use super::route::Route;
use crate::transport::connection::limits::LinkLimits;
use crate::transport::connection::link::Link;
use crate::transport::warnings;

/// For so long at most, an endpoint that is silent delays the session of a lone member.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether an endpoint knows the `lease` that `link` has granted.
#[derive(Clone, Copy)]
struct LeaseQuestion<'a> {
    link: &'a Link,
    lease: i64,
    /// A later answer is none.
    until: Instant,
}

/// What an endpoint has said of the lease.
enum LeaseAnswer {
    Known,
    /// The member with this name does not know it.
    Unknown(String),
    Nothing,
}

/// What a new look-up says of the recent addresses of a name.
#[derive(Clone)]
enum NameNews {
    /// The look-up confirms them, or says nothing in time.
    Unchanged,
    Changed(Vec<SocketAddr>),
    /// The name of another endpoint cannot be resolved. It may have been deleted to correct the set-up.
    Deleted,
}

impl Route {
    /// Fails, and says why, if `link` has just granted `lease`, and another endpoint or address is a separate etcd.
    /// Without an answer by `until`, it only warns.
    pub(crate) async fn check_one_cluster(&self, link: &Link, lease: i64, until: Instant) -> Result<(), String> {
        let header = link.health.last_write();
        let is_sole_founder = !founders(header.cluster_id, &[header.member_id]).is_empty();
        let has_siblings = !siblings(link.at, self.names.last_addresses(&link.endpoint)).is_empty();
        let has_others = has_siblings || self.given.endpoints().len() > 1;
        if !has_others || !is_sole_founder {
            return Ok(());
        }
        let until = until.min(Instant::now() + COMPARISON_TIMEOUT);
        if !matches!(timeout_at(until, link.member_list()).await, Ok(Ok(list)) if is_lone(&list)) {
            return Ok(());
        }
        match self.ask_others(LeaseQuestion { link, lease, until }).await {
            LeaseAnswer::Known => Ok(()),
            LeaseAnswer::Unknown(other) => Err(format!(
                "{} and {other} are separate etcds, and each would grant the same lock: only the first knows the \
                 session's lease. Let them form one cluster, or name only one",
                self.names.of_link(link)
            )),
            LeaseAnswer::Nothing => {
                self.warn_of_lone_member(link);
                Ok(())
            }
        }
    }

    /// Warns once that the endpoints may lead to separate etcds.
    pub(super) fn warn_of_lone_member(&self, link: &Link) {
        let has_warned = self.has_warned_of_lone_member.swap(true, Ordering::Relaxed);
        if !has_warned {
            warnings::lone_member(&self.names.of_link(link));
        }
    }

    /// Returns `Known` only if all endpoints know the lease, and `Unknown` only with proof.
    async fn ask_others(&self, question: LeaseQuestion<'_>) -> LeaseAnswer {
        let Some(valid) = self.settings.last() else { return LeaseAnswer::Nothing };
        let endpoints = self.settings.endpoints(&self.given.endpoints(), &valid);
        let ask = |endpoint| self.ask_endpoint(endpoint, &valid.options, question);
        answer_of_all(endpoints.iter().map(ask).collect()).await
    }

    /// Asks the addresses that `endpoint` has now, or else its recent ones.
    async fn ask_endpoint(
        &self,
        endpoint: &Endpoint,
        options: &ConnectOptions,
        question: LeaseQuestion<'_>,
    ) -> LeaseAnswer {
        let ask = async |addresses| {
            let answer = timeout_at(question.until, self.ask_addresses(addresses, endpoint, options, question)).await;
            answer.unwrap_or(LeaseAnswer::Nothing)
        };
        let recent = self.names.recent_addresses(endpoint.uri());
        let news = self.look_up_again(endpoint, &recent, question).shared();
        tokio::select! {
            biased;
            NameNews::Changed(found) = news.clone() => ask(found).await,
            NameNews::Deleted = news.clone() => LeaseAnswer::Nothing,
            (answer, NameNews::Unchanged) = join(ask(recent.clone()), news) => answer,
        }
    }

    async fn look_up_again(&self, endpoint: &Endpoint, recent: &[SocketAddr], question: LeaseQuestion<'_>) -> NameNews {
        match timeout_at(question.until, self.names.resolve(endpoint.uri(), Earlier::Useless)).await {
            Ok(Ok(Outcome::New(found))) if BTreeSet::from_iter(&found) != BTreeSet::from_iter(recent) => {
                NameNews::Changed(found)
            }
            Ok(Err(_)) if !recent.contains(&question.link.at) => NameNews::Deleted,
            _ => NameNews::Unchanged,
        }
    }

    /// Returns the first answer of any of the `addresses`. If one of them is that of `link`, it asks all its siblings
    /// instead.
    async fn ask_addresses(
        &self,
        addresses: Vec<SocketAddr>,
        endpoint: &Endpoint,
        options: &ConnectOptions,
        LeaseQuestion { link, lease, .. }: LeaseQuestion<'_>,
    ) -> LeaseAnswer {
        let ask = async |at| {
            // With facts of its own: what another etcd answers says nothing of the session's way.
            let Ok(other) = Link::connect(at, endpoint, LinkLimits::of(options), &Default::default()).await else {
                return LeaseAnswer::Nothing;
            };
            match knows(&other, options, lease).await {
                Ok(true) => LeaseAnswer::Known,
                Ok(false) if still_knows(link, lease).await => LeaseAnswer::Unknown(self.names.of_link(&other)),
                Ok(false) | Err(_) => LeaseAnswer::Nothing,
            }
        };
        if addresses.contains(&link.at) {
            return answer_of_all(siblings(link.at, addresses).into_iter().map(ask).collect()).await;
        }
        let mut answers: FuturesUnordered<_> = addresses.into_iter().map(ask).collect();
        while let Some(answer) = answers.next().await {
            if !matches!(answer, LeaseAnswer::Nothing) {
                return answer;
            }
        }
        LeaseAnswer::Nothing
    }
}

/// Returns the other `addresses` of a name that can lead to other etcds than `at`. Those of another IP family usually
/// belong to the same machine, as with `localhost`.
fn siblings(at: SocketAddr, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.retain(|other| *other != at && other.is_ipv4() == at.is_ipv4());
    addresses
}

/// Returns the first `Unknown`, without waiting for the other `answers`. Returns `Known` only if all say so.
async fn answer_of_all(mut answers: FuturesUnordered<impl Future<Output = LeaseAnswer>>) -> LeaseAnswer {
    let mut all = LeaseAnswer::Known;
    while let Some(answer) = answers.next().await {
        match answer {
            LeaseAnswer::Known => {}
            LeaseAnswer::Unknown(_) => return answer,
            LeaseAnswer::Nothing => all = answer,
        }
    }
    all
}

/// Logs in only if etcd tells nothing without.
async fn knows(link: &Link, options: &ConnectOptions, lease: i64) -> Result<bool, Error> {
    match has_lease(link.client(None).await?, lease).await {
        Err(_) => has_lease(link.client(Some(options.clone())).await?, lease).await,
        answer => answer,
    }
}

async fn still_knows(link: &Link, lease: i64) -> bool {
    let Ok(client) = link.client_with_token(link.token(), None).await else { return false };
    has_lease(client, lease).await.unwrap_or(false)
}

/// The remaining time does not tell: it is -1 for a lease that is gone, but also for one that is a second overdue.
async fn has_lease(mut client: Client, lease: i64) -> Result<bool, Error> {
    Ok(client.lease_time_to_live(lease, None).await?.granted_ttl() > 0)
}
