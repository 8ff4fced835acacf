//! The time limit that the connect options set for each request.
//!
//! tonic would apply it to logins, too, and cannot lift it for one request. So a link applies the limit itself.

use std::time::Duration;

use etcd_client::ConnectOptions;
use tonic::TimeoutExpired;
use tower::BoxError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestTimeout(Option<Duration>);

impl RequestTimeout {
    /// etcd-client shows the limit only in the text of `Debug`. The password stands before it, and may contain anything.
    pub(super) fn of(options: &ConnectOptions) -> Self {
        let text = format!("{options:?}");
        Self(text.rsplit_once(", timeout: ").and_then(|(_, rest)| parse(rest)))
    }

    /// If no limit is known, tonic has to keep whichever it has.
    pub(super) fn is_known(self) -> bool {
        self.0.is_some()
    }

    /// Awaits `request`, and fails as tonic does if the limit passes.
    pub(super) async fn apply<T, E: Into<BoxError>>(
        self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, BoxError> {
        match tokio::time::timeout(self.0.unwrap_or(Duration::MAX), request).await {
            Ok(outcome) => outcome.map_err(Into::into),
            Err(_) => Err(TimeoutExpired(()).into()),
        }
    }
}

/// Reads a text that begins like `Some(1.5s)`.
fn parse(text: &str) -> Option<Duration> {
    let (time, _) = text.strip_prefix("Some(")?.split_once(')')?;
    let (number, unit) = time.split_at(time.find(char::is_alphabetic)?);
    let (_, in_a_second) = [("s", 1.0), ("ms", 1e3)].into_iter().find(|(known, _)| *known == unit)?;
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? / in_a_second).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_that_of_the_options() {
        let options =
            ConnectOptions::new().with_user("user", ", timeout: Some(7s)").with_connect_timeout(Duration::from_secs(2));
        assert_eq!(RequestTimeout::of(&options), RequestTimeout(None));
        for limit in [1_500, 250_000, 1_250_000, 3_600_000_000].map(Duration::from_micros) {
            assert_eq!(RequestTimeout::of(&options.clone().with_timeout(limit)), RequestTimeout(Some(limit)));
        }
    }
}
