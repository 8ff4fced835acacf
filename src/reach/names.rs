//! The addresses behind the names of endpoints.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use futures_util::future::{BoxFuture, FutureExt};
use http::Uri;
use tokio::net::lookup_host;

use super::latest::{Latest, Outcome};
use crate::sync::lock;

/// Returns all addresses of a host, with the given port.
pub(crate) type Lookup = Arc<dyn Fn(String, u16) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>;

/// Asks the system, which may ask a name server.
pub(super) fn system() -> Lookup {
    Arc::new(|host, port| async move { Ok(lookup_host((host, port)).await?.collect()) }.boxed())
}

type Addresses = Arc<Latest<Vec<SocketAddr>, io::Error>>;

pub(super) struct Names {
    lookup: Lookup,
    known: Mutex<HashMap<(String, u16), Addresses>>,
}

impl Names {
    pub(super) fn new(lookup: Lookup) -> Self {
        Self { lookup, known: Mutex::default() }
    }

    /// Looks up the host of an endpoint. If that fails or takes long, returns its earlier addresses.
    pub(super) async fn resolve(&self, endpoint: &Uri) -> Result<Outcome<Vec<SocketAddr>>, Arc<io::Error>> {
        let host = endpoint.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = endpoint.port_u16().unwrap_or(if endpoint.scheme_str() == Some("https") { 443 } else { 80 });
        let known = {
            let mut known = lock(&self.known);
            known.entry((host.clone(), port)).or_default().clone()
        };
        known.get(|| (self.lookup)(host, port)).await
    }

    /// Returns whether `url` stands for the address `at`, or did when it could last be resolved.
    pub(super) async fn leads_to(&self, url: &str, at: SocketAddr) -> bool {
        let Ok(url) = url.parse() else { return false };
        matches!(self.resolve(&url).await, Ok(Outcome::New(found) | Outcome::Earlier(found)) if found.contains(&at))
    }
}
