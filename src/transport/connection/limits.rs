//! The time limits of the connect options that would end a slow login, or a request during a
//! [recovery](super::recovery): those for a request and for a ping.
//!
//! tonic cannot lift them for one request. So a link applies them itself.

use std::time::Duration;

use etcd_client::ConnectOptions;
use tonic::TimeoutExpired;
use tonic::transport::Endpoint;
use tower::BoxError;

use super::pings::PingTimes;
use super::recovery::patiently;
use crate::transport::options_text::OptionsText;
use crate::transport::times::LOGIN_TIMEOUT;

/// A limit that is `None` here stays with tonic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkLimits {
    request: Option<Duration>,
    pub(crate) pings: Option<PingTimes>,
}

impl LinkLimits {
    pub(crate) fn of(options: &ConnectOptions) -> Self {
        let text = OptionsText::of(options);
        let pings = text.keep_alive().map(|(interval, timeout)| PingTimes { interval, timeout });
        Self { request: text.timeout(), pings }
    }

    /// Takes these limits away from tonic.
    pub(crate) fn lift(self, mut endpoint: Endpoint) -> Endpoint {
        if self.request.is_some() {
            endpoint = endpoint.timeout(Duration::MAX);
        }
        if let Some(pings) = self.pings {
            endpoint = endpoint.keep_alive_timeout(pings.timeout.max(LOGIN_TIMEOUT));
        }
        endpoint
    }

    /// Awaits `request`, and fails as tonic does if its limit has passed and a recovery is `over`.
    pub(crate) async fn apply<T, E: Into<BoxError>>(
        self,
        over: impl Future<Output = ()>,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, BoxError> {
        let outcome = match self.request {
            Some(limit) => patiently(limit, over, request).await.ok_or(TimeoutExpired(()))?,
            None => request.await,
        };
        outcome.map_err(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_are_those_of_the_options() {
        let interval = Duration::from_secs(2);
        let options = ConnectOptions::new().with_user("user", ", timeout: Some(7s)").with_connect_timeout(interval);
        assert_eq!(LinkLimits::of(&options), LinkLimits::default());
        for timeout in [1_500, 250_000, 1_250_000, 3_600_000_000].map(Duration::from_micros) {
            let limits = LinkLimits::of(&options.clone().with_timeout(2 * timeout).with_keep_alive(interval, timeout));
            assert_eq!(limits, LinkLimits { request: Some(2 * timeout), pings: Some(PingTimes { interval, timeout }) });
        }
    }
}
