//! The addresses behind the names of endpoints.

use std::collections::HashMap;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::Uri;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tonic::transport::Endpoint;

use super::last_good::{Earlier, LastGood, Outcome, TooLong};
use crate::sync::lock;

/// Returns all addresses of a host, with the given port.
pub(crate) type Lookup = Arc<dyn Fn(String, u16) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>;

/// Asks the system, which may ask a name server.
pub(crate) fn system() -> Lookup {
    Arc::new(|host, port| async move { Ok(lookup_host((host, port)).await?.collect()) }.boxed())
}

type Addresses = Arc<LastGood<Vec<SocketAddr>, io::Error>>;

pub(crate) struct Names {
    lookup: Lookup,
    known: Mutex<HashMap<(String, u16), Addresses>>,
}

impl Names {
    pub(crate) fn new(lookup: Lookup) -> Self {
        Self { lookup, known: Mutex::default() }
    }

    /// Looks up the host of an endpoint. If that fails or takes long, returns its earlier addresses.
    pub(crate) async fn resolve(
        &self,
        endpoint: &Uri,
        earlier: Earlier,
    ) -> Result<Outcome<Vec<SocketAddr>>, Arc<io::Error>> {
        let (host, port) = host_and_port(endpoint);
        let what = look_up_of(&host);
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
        let hosts: Vec<_> = hosts.into_iter().map(|(host, _)| host).collect();
        Err(TooLong(look_up_of(&hosts.join(", ")), limit).to_string())
    }

    /// Returns whether `url` stands for the address `at`, or did when it could last be resolved.
    pub(crate) async fn leads_to(&self, url: &str, at: SocketAddr) -> bool {
        let Ok(url) = url.parse() else { return false };
        matches!(self.resolve(&url, Earlier::Usable).await, Ok(Outcome::New(found) | Outcome::Earlier(found, _)) if found.contains(&at))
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
