//! The time limits of the connect options that would end a slow login: those for a request and for a ping.
//!
//! tonic cannot lift them for one request. So if the options have a user, a link applies them itself.

use std::time::Duration;

use etcd_client::ConnectOptions;
use tonic::TimeoutExpired;
use tonic::transport::Endpoint;
use tower::BoxError;

use super::pings::PingTimes;
use crate::transport::times::LOGIN_TIMEOUT;

/// A limit that is `None` here stays with tonic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkLimits {
    request: Option<Duration>,
    pub(crate) pings: Option<PingTimes>,
}

impl LinkLimits {
    /// etcd-client shows the options only in the text of `Debug`. The password comes first there, and may contain
    /// anything.
    pub(crate) fn of(options: &ConnectOptions) -> Self {
        let text = format!("{options:?}");
        if text.starts_with("ConnectOptions { user: None") {
            return Self::default();
        }
        let pings = field(&text, "keep_alive").and_then(|times| {
            let (interval, timeout) = times.strip_prefix('(')?.split_once(", ")?;
            Some(PingTimes { interval: duration(interval)?, timeout: duration(timeout)? })
        });
        Self { request: field(&text, "timeout").and_then(duration), pings }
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

    /// Awaits `request`, and fails as tonic does if its limit passes.
    pub(crate) async fn apply<T, E: Into<BoxError>>(
        self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, BoxError> {
        let outcome = match self.request {
            Some(limit) => tokio::time::timeout(limit, request).await.map_err(|_| TimeoutExpired(()))?,
            None => request.await,
        };
        outcome.map_err(Into::into)
    }
}

/// Returns `5s` for the field `timeout: Some(5s)`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.rsplit_once(&format!(", {name}: "))?;
    rest.strip_prefix("Some(")?.split(')').next()
}

fn duration(text: &str) -> Option<Duration> {
    let seconds = match text.strip_suffix("ms") {
        Some(millis) => millis.parse::<f64>().ok()? / 1e3,
        None => text.strip_suffix('s')?.parse().ok()?,
    };
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_are_those_of_options_with_a_user() {
        assert_eq!(LinkLimits::of(&crate::connect_options()), LinkLimits::default());
        let interval = Duration::from_secs(2);
        let options = ConnectOptions::new().with_user("user", ", timeout: Some(7s)").with_connect_timeout(interval);
        assert_eq!(LinkLimits::of(&options), LinkLimits::default());
        for timeout in [1_500, 250_000, 1_250_000, 3_600_000_000].map(Duration::from_micros) {
            let limits = LinkLimits::of(&options.clone().with_timeout(2 * timeout).with_keep_alive(interval, timeout));
            assert_eq!(limits, LinkLimits { request: Some(2 * timeout), pings: Some(PingTimes { interval, timeout }) });
        }
    }
}
