//! Direct hand-over: a holder proves its release to the next one by a datagram, before etcd has committed it.
//!
//! The value of a lock's key says where its owner answers, and the hash of a secret: the *seal*. Whoever waits for the
//! key sends the owner a question. On release, the owner answers with the secret: the *receipt*. It matches the seal
//! that the waiter has read from etcd, so it proves the release, whatever way it came. If a datagram is lost, the
//! waiter learns of the release from etcd, as without direct hand-over.
//!
//! - [`datagram`] is their form, [`handover`] decides what to answer and whom to tell, [`socket`] sends and receives.
//! - The [engine](crate::engine) decides whom to ask, and who may answer.

pub(crate) mod datagram;
pub(crate) mod handover;
pub(super) mod socket;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use tokio::net::lookup_host;

use self::handover::{DirectHandover, can_reach};
use crate::client::requests::Requests;
use crate::error::{Error, Result};
use crate::transport::discovery::address::without_user;

/// Where a session exchanges datagrams with others, for [`SessionBuilder::direct`](crate::SessionBuilder::direct).
///
/// # Examples
///
/// ```
/// use tenure::Direct;
///
/// // A free port, on all addresses of the machine.
/// let direct = Direct::bind("0.0.0.0:0");
/// // A fixed port, which others reach at another address.
/// let direct = Direct::bind("0.0.0.0:9470").advertise("192.0.2.7");
/// ```
#[derive(Clone, Debug)]
#[must_use = "it does nothing until a session is opened with it"]
pub struct Direct {
    bind: String,
    advertise: Option<String>,
}

impl Direct {
    /// Binds a UDP socket to this address and port, such as `0.0.0.0:0` or `[::]:9470`. With port 0, the system chooses
    /// a free one.
    pub fn bind(address: impl Into<String>) -> Self {
        Self { bind: address.into(), advertise: None }
    }

    /// Sets the address at which others reach the socket: an IP address or a host name, with or without a port. By
    /// default, it is the address from which this machine reaches etcd, with the port of the socket.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.advertise = Some(address.into());
        self
    }

    /// Binds the socket, and finds out at which address others reach it.
    pub(super) async fn open(&self, requests: &Requests) -> Result<Arc<DirectHandover>> {
        let invalid = |reason: String| Error::InvalidOption { option: "direct", reason };
        let bind = resolve(&self.bind).await.map_err(|error| invalid(format!("{:?}: {error}", self.bind)))?;
        let open = || {
            let socket = UdpSocket::bind(bind)?;
            socket.set_nonblocking(true)?;
            let address = socket.local_addr()?;
            std::io::Result::Ok((socket, address))
        };
        let (socket, bound) = open().map_err(|error| invalid(format!("cannot bind {bind}: {error}")))?;
        let address = match &self.advertise {
            Some(advertise) => {
                let with_port = if has_port(advertise) { advertise.clone() } else { add_port(advertise, bound.port()) };
                resolve(&with_port).await.map_err(|error| invalid(format!("{advertise:?}: {error}")))?
            }
            None if !bound.ip().is_unspecified() => bound,
            None => {
                let ip = local_address(requests, bound.is_ipv4()).await;
                let unknown = || "the address for others is not known: set it with `advertise`".to_owned();
                SocketAddr::new(ip.ok_or_else(|| invalid(unknown()))?, bound.port())
            }
        };
        if !can_reach(address) {
            return Err(invalid(format!("nobody can reach {address}")));
        }
        Ok(Arc::new(DirectHandover::new(socket, address)))
    }
}

async fn resolve(address: &str) -> std::io::Result<SocketAddr> {
    let found = lookup_host(address).await?.next();
    found.ok_or_else(|| std::io::Error::other("no address is known for this name"))
}

fn has_port(address: &str) -> bool {
    // An IPv6 address without brackets has several colons and no port.
    address.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'))
}

fn add_port(host: &str, port: u16) -> String {
    match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

/// The address from which this machine reaches etcd. No datagram is sent to find out.
async fn local_address(requests: &Requests, v4: bool) -> Option<IpAddr> {
    let any: IpAddr = if v4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let mut endpoints: Vec<String> = requests.endpoints.split(", ").map(str::to_owned).collect();
    if requests.endpoints.is_empty() {
        let members = requests.call(requests.client.clone().cluster_client().member_list()).await.ok()?;
        endpoints = members.members().iter().flat_map(|member| member.client_urls().to_vec()).collect();
    }
    for endpoint in endpoints {
        let endpoint = without_user(&endpoint);
        let host = endpoint.split_once("://").map_or(&*endpoint, |(_, host)| host);
        let host = host.split('/').next().unwrap_or(host);
        let Ok(addresses) = lookup_host(host).await else { continue };
        for address in addresses {
            let route = UdpSocket::bind((any, 0)).and_then(|socket| {
                socket.connect(address)?;
                socket.local_addr()
            });
            if let Ok(route) = route {
                return Some(route.ip().to_canonical());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_added_where_there_is_none() {
        for (address, complete) in [
            ("10.0.0.7", "10.0.0.7:9"),
            ("10.0.0.7:1", "10.0.0.7:1"),
            ("api-7.example", "api-7.example:9"),
            ("api-7.example:1", "api-7.example:1"),
            ("fe80::1", "[fe80::1]:9"),
            ("[fe80::1]:1", "[fe80::1]:1"),
        ] {
            let found = if has_port(address) { address.to_owned() } else { add_port(address, 9) };
            assert_eq!(found, complete);
        }
    }

    #[test]
    fn nothing_is_sent_to_everybody_or_nobody() {
        for address in ["0.0.0.0:1", "10.0.0.7:0", "255.255.255.255:1", "224.0.0.1:1", "[ff02::1]:1", "[::]:1"] {
            assert!(!can_reach(address.parse().unwrap()), "{address}");
        }
        assert!(can_reach("10.0.0.7:1".parse().unwrap()) && can_reach("[::1]:1".parse().unwrap()));
    }
}
