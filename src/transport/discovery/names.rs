//! The addresses behind the names of endpoints.

use std::collections::HashMap;
use std::future::ready;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::Uri;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Endpoint;

use super::last_good::{Earlier, LastGood, Outcome, TooLong};
use crate::error::{said, shows_wrong_setting};
use crate::printable::masked;
use crate::sync::lock;
use crate::transport::connection::link::{Link, unreachable};
use crate::workers::spare::run_blocking;

/// Returns all addresses of a host, with the given port.
pub(crate) type Lookup = Arc<dyn Fn(String, u16) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>;

/// Asks the system, which may ask a name server.
pub(crate) fn system() -> Lookup {
    Arc::new(|host, port| match host.parse() {
        Ok(ip) => ready(Ok(vec![SocketAddr::new(ip, port)])).boxed(),
        Err(_) => async move { Ok(run_blocking(move || (host, port).to_socket_addrs()).await??.collect()) }.boxed(),
    })
}

const HIDDEN: &str = "***";

type Addresses = Arc<LastGood<Vec<SocketAddr>, io::Error>>;

pub(crate) struct Names {
    lookup: Lookup,
    /// The endpoints as they were given, with their passwords.
    given: Arc<[String]>,
    known: Mutex<HashMap<(String, u16), Addresses>>,
}

impl Names {
    pub(crate) fn new(lookup: Lookup, given: Arc<[String]>) -> Self {
        Self { lookup, given, known: Mutex::default() }
    }

    /// Looks up the host of an endpoint. If that fails or takes long, returns its earlier addresses.
    pub(crate) async fn resolve(
        &self,
        endpoint: &Uri,
        earlier: Earlier,
    ) -> Result<Outcome<Vec<SocketAddr>>, Arc<io::Error>> {
        let (host, port) = host_and_port(endpoint);
        let what = look_up_of(self.shown(&host));
        self.addresses(&host, port).get(&what, earlier, || (self.lookup)(host, port)).await
    }

    /// Waits until one of the endpoints has an address, or none has. The next search finds the outcome. Fails if that
    /// takes longer than `limit`.
    pub(crate) async fn prepare(&self, endpoints: &[Endpoint], limit: Duration) -> Result<(), String> {
        let hosts: Vec<_> = endpoints.iter().map(|endpoint| host_and_port(endpoint.uri())).collect();
        let look_up =
            async |(host, port): (String, u16)| self.addresses(&host, port).prepare(|| (self.lookup)(host, port)).await;
        let look_ups: FuturesUnordered<_> = hosts.iter().cloned().map(look_up).collect();
        if timeout(limit, look_ups.any(ready)).await.is_ok() {
            return Ok(());
        }
        let hosts: Vec<_> = hosts.iter().map(|(host, _)| self.shown(host)).collect();
        Err(TooLong(look_up_of(&hosts.join(", ")), limit).to_string())
    }

    /// Returns whether `url` stands for the address `at`, or did when it could last be resolved.
    pub(crate) async fn leads_to(&self, url: &str, at: SocketAddr) -> bool {
        let Ok(url) = url.parse() else { return false };
        matches!(self.resolve(&url, Earlier::Usable).await, Ok(Outcome::New(found) | Outcome::Earlier(found, _)) if found.contains(&at))
    }

    /// Returns the addresses that the host of an endpoint had at its last look-up.
    pub(super) fn last_addresses(&self, endpoint: &Uri) -> Vec<SocketAddr> {
        let (host, port) = host_and_port(endpoint);
        self.addresses(&host, port).last().unwrap_or_default()
    }

    /// Returns the last addresses only if their look-up is recent. Older ones may belong to somebody else by now.
    pub(super) fn recent_addresses(&self, endpoint: &Uri) -> Vec<SocketAddr> {
        let (host, port) = host_and_port(endpoint);
        self.addresses(&host, port).recent().unwrap_or_default()
    }

    /// Masks the host of `endpoint` in the error of a certificate that is for another name.
    pub(crate) fn mask(&self, status: Status, endpoint: &Uri) -> Status {
        let (host, _) = host_and_port(endpoint);
        let words = said(&status);
        let shown = words.replace(&format!("{host:?}"), &format!("{:?}", self.shown(&host)));
        if shown == words || !shows_wrong_setting(&status) {
            return status;
        }
        unreachable(io::Error::new(io::ErrorKind::InvalidData, shown))
    }

    /// Returns the member behind `link` for people.
    pub(crate) fn of_link(&self, link: &Link) -> String {
        let (host, _) = host_and_port(&link.endpoint);
        if self.shown(&host) == host { link.name() } else { HIDDEN.to_owned() }
    }

    /// Returns a host for people. If a password has commas, or `@` and then `/`, a part of it is taken for a host.
    fn shown<'a>(&self, host: &'a str) -> &'a str {
        let masked = masked(&self.given);
        let is_hidden = masked.matches(host).count() < self.given.join(", ").matches(host).count();
        // As in `etcd:password@etcd:2379`.
        let is_also_shown =
            masked.split([',', ' ', '/', '@']).flat_map(str::parse).any(|part| host_and_port(&part).0 == host);
        if is_hidden && !is_also_shown { HIDDEN } else { host }
    }

    fn addresses(&self, host: &str, port: u16) -> Addresses {
        lock(&self.known).entry((host.to_owned(), port)).or_default().clone()
    }
}

fn host_and_port(endpoint: &Uri) -> (String, u16) {
    let host = endpoint.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    (host, endpoint.port_u16().unwrap_or(if endpoint.scheme_str() == Some("https") { 443 } else { 80 }))
}

fn look_up_of(host: &str) -> String {
    format!("the DNS look-up of {host}")
}
