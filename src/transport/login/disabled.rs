//! Clients with a user and a password, while authentication is off.
//!
//! 1. etcd answers their login with an error. The client gets an empty token instead, and logs in again once etcd
//!    refuses that.
//! 2. Before 3.4.28 and 3.5.10, etcd refuses every token while authentication is off. An empty one is then taken away
//!    from the requests.
//! 3. If authentication is switched on before such a request is applied, it has no user. The client then logs in, too.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body_util::{BodyExt, Full};
use tonic::{Status, body::Body};

use crate::error::{is_denied, lacks_user};

/// The header in which clients send their token.
pub(crate) const TOKEN: &str = "token";

/// The path of a login.
pub(crate) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

const STALE: &str = "etcdserver: invalid auth token";

#[derive(Default)]
pub(crate) struct Login {
    /// An empty token was refused.
    takes_none: AtomicBool,
}

/// What matters of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credentials {
    /// It asks for a token.
    Login,
    Empty,
    /// An empty token was taken away.
    Removed,
    /// A token, or no user.
    Other,
}

impl Login {
    pub(crate) fn prepare(&self, request: &mut Parts) -> Credentials {
        if request.uri.path() == AUTHENTICATE {
            return Credentials::Login;
        }
        if request.headers.get(TOKEN).is_none_or(|token| !token.is_empty()) {
            return Credentials::Other;
        }
        if !self.takes_none.load(Relaxed) {
            return Credentials::Empty;
        }
        request.headers.remove(TOKEN);
        Credentials::Removed
    }

    /// Returns what the client gets instead of this refusal.
    pub(crate) fn instead(&self, credentials: Credentials, status: &Status) -> Option<Response<Body>> {
        match credentials {
            Credentials::Login if is_without_authentication(status) => Some(empty_message()),
            Credentials::Empty if status.message().contains(STALE) => {
                self.takes_none.store(true, Relaxed);
                None
            }
            Credentials::Empty if lacks_user(status.message()) => Some(stale_token()),
            // Authentication is on now. With mutual TLS, etcd has taken the certificate for the user.
            Credentials::Removed if lacks_user(status.message()) || is_denied(status) => {
                self.takes_none.store(false, Relaxed);
                Some(stale_token())
            }
            _ => None,
        }
    }
}

/// Returns the refusal after which a client logs in again.
pub(super) fn stale_token() -> Response<Body> {
    Status::unauthenticated(STALE).into_http()
}

pub(crate) fn is_without_authentication(status: &Status) -> bool {
    status.message().contains("authentication is not enabled")
}

/// A successful response whose message has no fields.
fn empty_message() -> Response<Body> {
    let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    let trailers = ready(Some(Ok(HeaderMap::from_iter([status]))));
    // One byte for "not compressed", four for the length.
    let mut response = Response::new(Body::new(Full::new(Bytes::from_static(&[0; 5])).with_trailers(trailers)));
    response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}
