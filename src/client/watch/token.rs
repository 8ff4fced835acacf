//! Tells an expired token from a missing permission, when etcd refuses a watch.
//!
//! A watch stream keeps the token with which it was opened. etcd before 3.5.6 and 3.4.22 reports an expired token as a
//! missing permission. So a refusal is final only on a stream that was opened right after a login.
//!
//! After a change of the password, an open watch goes on until it breaks. An observer needs a new token only for a new
//! watch, or for the reads with which it checks its watch.

use std::time::Duration;

use tokio::time::Instant;

use crate::backoff::Delays;
use crate::client::requests::Requests;
use crate::error::{Result, is_denial, is_stale_token, is_wrong_password};

/// How long a new token is certainly valid.
const LEAST_TOKEN_LIFETIME: Duration = Duration::from_secs(1);

/// What is known of the token of a watch stream.
#[derive(Clone, Copy, Default)]
pub(crate) struct WatchToken {
    fresh_until: Option<Instant>,
}

/// Whether the token of a stream that broke came from a login a moment ago.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenAge {
    Fresh,
    Unknown,
}

impl WatchToken {
    /// Returns whether the token is certainly valid, so that a missing permission is final.
    pub(crate) fn is_fresh(&self) -> bool {
        self.fresh_until.is_some_and(|until| Instant::now() <= until)
    }

    /// Prepares the next stream: backs off, and logs in if an expired token can explain `why` the last one broke.
    /// Returns an error if etcd refuses the login for good.
    pub(crate) async fn prepare_stream(&mut self, requests: &Requests, why: &str, delays: &mut Delays) -> Result<()> {
        let age = if self.is_fresh() { TokenAge::Fresh } else { TokenAge::Unknown };
        let needs_login = pause_after_break(requests, why, age, delays).await;
        if !needs_login {
            return Ok(());
        }
        let login = self.renew(requests).await;
        if matches!(login, Ok(false)) {
            requests.outage.back_off(delays).await;
        }
        login.map(drop)
    }

    /// Logs in for the next stream, and returns whether there is a new token. An error means that etcd refuses for good.
    pub(super) async fn renew(&mut self, requests: &Requests) -> Result<bool> {
        let login = requests.log_in().await;
        // If etcd refuses the login for good, no token is better than this one.
        if matches!(login, Ok(true) | Err(_)) {
            self.fresh_until = Some(Instant::now() + LEAST_TOKEN_LIFETIME);
        }
        login
    }
}

/// Backs off after a watch broke, unless a login should follow at once. Returns whether the next stream needs a login,
/// because an expired token can explain `why`.
pub(crate) async fn pause_after_break(requests: &Requests, why: &str, age: TokenAge, delays: &mut Delays) -> bool {
    let needs_login = is_stale_token(why) || is_denial(why) || is_wrong_password(why);
    // Other requests have found the token expired, too. After a pause, their login would be over, and this a second
    // one.
    if !needs_login || age == TokenAge::Fresh {
        requests.outage.back_off(delays).await;
    }
    needs_login
}
