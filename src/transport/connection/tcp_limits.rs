//! Lets the kernel tell a dead connection from a slow member.
//!
//! The kernel of a stalled or overloaded etcd still acknowledges packets. So these limits also hold during a slow login
//! and a [recovery](super::recovery), while a late [ping](super::pings) ends nothing.

use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use tokio::net::TcpStream;

use super::pings::PingTimes;

/// After this silence, the kernel sends keep-alive packets. A machine that was reset answers the first with a RST.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The most that Linux takes. With a user timeout, it does not count them.
const KEEPALIVE_RETRIES: u32 = 127;

/// An outage of 4 s ends no connection, even if it begins with the first keep-alive packet.
const SHORTEST_USER_TIMEOUT: Duration = Duration::from_secs(11);

#[derive(Clone, Copy, Debug)]
pub(crate) struct TcpLimits {
    /// The user's `with_tcp_keepalive`.
    pub(crate) keepalive: Option<Duration>,
    pub(crate) pings: Option<PingTimes>,
}

impl TcpLimits {
    /// Returns how long packets may stay unacknowledged: as long as the user's pings let a connection be silent.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux has `TCP_USER_TIMEOUT`"))]
    pub(super) fn user_timeout(self) -> Option<Duration> {
        self.pings.map(|pings| pings.interval.saturating_add(pings.timeout).max(SHORTEST_USER_TIMEOUT))
    }

    pub(super) fn set_keepalive<Resolver>(self, tcp: &mut HttpConnector<Resolver>) {
        tcp.set_keepalive(self.keepalive.or(Some(KEEPALIVE_IDLE)));
        if self.keepalive.is_none() {
            tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
            tcp.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
        }
    }

    /// Call it after connecting. Before that, it would shorten the user's connect timeout.
    pub(super) fn with_user_timeout(self, stream: TcpStream) -> TcpStream {
        // If the kernel refuses, a dead connection is only noticed later.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_user_timeout(self.user_timeout());
        stream
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use socket2::SockRef;
    use tokio::net::TcpListener;
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test]
    async fn the_socket_keeps_what_the_user_has_set() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}", listener.local_addr().unwrap());
        for (keepalive, pings, idle, user_timeout) in [
            (None, Some([5, 6]), 5, Some(11)),
            (None, Some([1, 1]), 5, Some(11)),
            (Some(60), Some([30, 20]), 60, Some(50)),
            (None, Some([u64::MAX; 2]), 5, None),
            (None, None, 5, None),
        ] {
            let pings = pings.map(|times| times.map(Duration::from_secs));
            let pings = pings.map(|[interval, timeout]| PingTimes { interval, timeout });
            let limits = TcpLimits { keepalive: keepalive.map(Duration::from_secs), pings };
            let mut tcp = HttpConnector::new();
            limits.set_keepalive(&mut tcp);
            let stream = limits.with_user_timeout(tcp.oneshot(uri.parse().unwrap()).await.unwrap().into_inner());
            let socket = SockRef::from(&stream);
            assert_eq!(socket.tcp_keepalive_time().unwrap().as_secs(), idle, "{limits:?}");
            assert_eq!(socket.tcp_user_timeout().unwrap(), user_timeout.map(Duration::from_secs), "{limits:?}");
        }
    }
}
