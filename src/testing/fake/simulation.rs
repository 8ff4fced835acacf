//! What the simulations and the tests of faults need of the crate. This is no part of the interface.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};
use http::{Request, Response};
use tonic::body::Body;

use super::network::FakeLine;
use super::{FakeEtcd, service};
use crate::session::Session;
use crate::transport::connection::pipes::{DIALLER, Dialler};

impl FakeEtcd {
    /// Lets `dial` make all connections of the process.
    #[doc(hidden)]
    pub fn dial_with(dial: Dialler) {
        DIALLER.get_or_init(|| dial);
    }

    /// Answers a gRPC request.
    #[doc(hidden)]
    pub fn serve(&self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        self.server.start_clock();
        let line = FakeLine { id: 0, server: self.server.clone() };
        async move { service::serve(&line, request).await }.boxed()
    }

    /// Lets requests arrive also if their futures are dropped, as on a real network.
    #[doc(hidden)]
    pub fn keep_dropped_requests(&self) {
        self.server.change_network(|network| network.keeps_dropped = true);
    }

    /// Drops the events of all watches, or no longer.
    #[doc(hidden)]
    pub fn lose_events(&self, loses: bool) {
        self.server.change_network(|network| network.loses_events = loses);
    }

    /// Returns how many calls have arrived. To open a stream is one.
    #[doc(hidden)]
    pub fn calls(&self) -> u64 {
        self.server.calls.load(Relaxed)
    }

    /// Keeps each expired lease until somebody revokes it.
    #[doc(hidden)]
    pub fn keep_expired_leases(&self) {
        self.server.with(|model, _| model.leases.keeps_expired = true);
    }

    /// Returns the expired leases that are not revoked yet, each with the time from the server's start to its expiry.
    #[doc(hidden)]
    pub fn expired_leases(&self) -> Vec<(i64, Duration)> {
        self.server.with(|model, now| model.leases.expired(now))
    }

    /// Grants a lease without a request.
    ///
    /// # Panics
    ///
    /// If the id is in use, or the TTL is too long.
    #[doc(hidden)]
    pub fn grant_lease(&self, lease: i64, ttl: Duration) {
        let seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let granted = self.server.with(|model, now| model.leases.grant(lease, seconds, now, model.store.revision));
        granted.expect("the id is free, and the TTL is valid");
    }

    /// Gives every lease its full TTL again, as a new leader does.
    #[doc(hidden)]
    pub fn extend_leases(&self) {
        self.server.with(|model, now| model.leases.extend(now));
    }

    /// Returns the time until a lease expires, or zero if it has ended.
    #[doc(hidden)]
    pub fn time_to_live(&self, lease: i64) -> Duration {
        self.server.with(|model, now| {
            model.leases.get(lease).map_or(Duration::ZERO, |lease| lease.expires.saturating_sub(now))
        })
    }

    /// Returns the time for which a session trusts its present lease.
    #[doc(hidden)]
    pub fn time_to_deadline(session: &Session) -> Duration {
        session.core().remaining().unwrap_or_default()
    }
}
