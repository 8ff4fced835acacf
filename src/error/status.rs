//! What a failed call means: whether another try can help, and whether it is proved that etcd has not applied it.
//!
//! 1. A proxy may answer by itself, with any code and text, also after it has passed the request on. So a code is no
//!    proof, and neither is a part of a text.
//! 2. There are four proofs: our own transport has not sent the request; it came after the GOAWAY of HTTP/2; etcd has
//!    refused it with one of its own whole texts; gRPC has refused a message of exactly its size.

use std::error::Error as StdError;
use std::{fmt, io, iter};

use tonic::{Code, Status};

use super::denied::DENIED;
use super::remark::with_remark;

/// What a failed call means for the next one. Whoever forgets the request, or retries a write that does harm twice,
/// also asks [`is_without_effect`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It took no effect: send it again, elsewhere.
    Again,
    /// It may have taken effect: send it again only if that is harmless.
    Unknown,
    /// The token has expired: fetch a new one, then again.
    Reauthenticate,
    /// The lease that the request names does not exist.
    NoLease,
    /// There is no space left. The write that fills the database is applied all the same. A deletion can still pass.
    Exhausted,
    /// It will not pass however often it is sent.
    Never,
}

use Verdict::{Again, Exhausted, Never, NoLease, Reauthenticate, Unknown};

/// The members have not kept up with what they have accepted.
pub(super) const OVERLOAD: &str = "etcdserver: too many requests";
const NO_USER: &str = "etcdserver: user name is empty";
const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";
const NEEDLESS_PASSWORD: &str = "auth: authentication failed, password was given for no password user";
pub(super) const TOO_LARGE: &str = "etcdserver: request is too large";
pub(super) const TOO_MANY_OPERATIONS: &str = "etcdserver: too many operations in txn request";

/// The whole texts with which etcd refuses a request for now. Their codes do not count: they differ between versions,
/// and etcd's `grpc-proxy` drops them.
const REFUSALS: &[(&str, Verdict)] = &[
    ("etcdserver: no leader", Again),
    ("etcdserver: not capable", Again),
    ("etcdserver: rpc not supported for learner", Again),
    (OVERLOAD, Again),
    ("etcdserver: mvcc: required revision has been compacted", Again),
    // A member that lags does not have it yet.
    ("etcdserver: mvcc: required revision is a future revision", Again),
    ("etcdserver: invalid auth token", Reauthenticate),
    ("etcdserver: revision of auth store is old", Reauthenticate),
    ("auth: invalid auth token", Reauthenticate),
    ("auth: revision in header is old", Reauthenticate),
    ("etcdserver: requested lease not found", NoLease),
    ("etcdserver: mvcc: database space exceeded", Exhausted),
];

/// The whole texts of the refusals that are final, each with the code that etcd gives it.
const FINAL_REFUSALS: &[(&str, Code)] = &[
    (WRONG_PASSWORD, Code::InvalidArgument),
    // etcd gives these two no code, so they have that of their relatives.
    (NEEDLESS_PASSWORD, Code::InvalidArgument),
    ("auth: token signing attempted with verify-only key", Code::FailedPrecondition),
    ("etcdserver: authentication is not enabled", Code::FailedPrecondition),
    ("etcdserver: corrupt cluster", Code::DataLoss),
    ("etcdserver: duplicate key given in txn request", Code::InvalidArgument),
    ("etcdserver: invalid sort option", Code::InvalidArgument),
    ("etcdserver: key is not provided", Code::InvalidArgument),
    ("etcdserver: key not found", Code::InvalidArgument),
    ("etcdserver: lease is provided", Code::InvalidArgument),
    (DENIED, Code::PermissionDenied),
    (TOO_LARGE, Code::InvalidArgument),
    ("etcdserver: too large lease TTL", Code::OutOfRange),
    (TOO_MANY_OPERATIONS, Code::InvalidArgument),
    (NO_USER, Code::InvalidArgument),
    ("etcdserver: user name not found", Code::FailedPrecondition),
    ("etcdserver: value is provided", Code::InvalidArgument),
];

/// Returns the code of a status. A final refusal gets the code back that `grpc-proxy` has dropped, so that no caller
/// takes it for an outage.
pub(super) fn code_of(status: &Status) -> Code {
    match status.code() {
        Code::Unknown => final_refusal(status.message()).unwrap_or(Code::Unknown),
        code => code,
    }
}

/// Judges a failed call.
pub(crate) fn verdict(error: &etcd_client::Error) -> Verdict {
    match error {
        etcd_client::Error::GRpcStatus(status) => {
            match refusal(status.message()).unwrap_or_else(|| guess(status.code(), status.message())) {
                Unknown if was_not_sent(status) => Again,
                verdict => verdict,
            }
        }
        // The client's one error for a lease that is gone and for a stream that broke.
        etcd_client::Error::LeaseKeepAliveError(why) if why == "lease not found" => NoLease,
        etcd_client::Error::LeaseKeepAliveError(_)
        | etcd_client::Error::WatchError(_)
        | etcd_client::Error::IoError(_)
        | etcd_client::Error::TransportError(_) => Unknown,
        _ => Never,
    }
}

/// Returns whether it is proved that etcd has not applied the request, and never will.
pub(crate) fn is_without_effect(error: &etcd_client::Error) -> bool {
    let etcd_client::Error::GRpcStatus(status) = error else { return false };
    let is_refused = refusal(status.message()).is_some_and(|verdict| verdict != Exhausted);
    is_refused || was_not_sent(status) || was_not_read(status)
}

/// Notes in `error` if gRPC has refused the request itself, which has `size` bytes. Only the size tells this from a
/// reply that is too large for `grpc-proxy`, which has the same words.
///
/// etcd's own refusal names neither the size nor its limit, so it gets a remark.
pub(crate) fn note_size(error: etcd_client::Error, size: usize) -> etcd_client::Error {
    let etcd_client::Error::GRpcStatus(mut status) = error else { return error };
    if status.message() == TOO_LARGE {
        return with_remark(status, format!("({size} bytes, and the limit is etcd's `--max-request-bytes`)")).into();
    }

    // The first is from a server, the second from `grpc-proxy` if it does not pass the request on.
    let beginnings =
        ["grpc: received", "trying to send"].map(|verb| format!("{verb} message larger than max ({size} vs. "));
    if beginnings.iter().any(|beginning| status.message().starts_with(beginning)) {
        status.set_source(std::sync::Arc::new(TooLargeToRead));
    }
    status.into()
}

/// Returns whether it is proved that the request itself was too large.
pub(super) fn was_too_large(status: &Status) -> bool {
    status.message() == TOO_LARGE || was_not_read(status)
}

fn was_not_read(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<TooLargeToRead>())
}

/// Returns whether the same request may succeed later.
pub(super) fn is_retryable(error: &etcd_client::Error) -> bool {
    match (verdict(error), error) {
        (Never | NoLease, _) => false,
        // The client connects at the first request. Before that, only its TLS options can fail.
        (_, etcd_client::Error::TransportError(_)) => false,
        (_, etcd_client::Error::GRpcStatus(status)) if is_lasting_page(status) => false,
        // A proxy takes no token of etcd.
        (Reauthenticate, etcd_client::Error::GRpcStatus(status)) => refusal(status.message()).is_some(),
        (Again | Unknown | Exhausted | Reauthenticate, _) => !is_compacted(error),
    }
}

/// Returns whether a web server has answered, and not that it is in trouble. A client of the user's reports that only
/// in tonic's words.
fn is_lasting_page(status: &Status) -> bool {
    let mut said = ["mapped from HTTP status code ", "response with status: "].into_iter();
    said.find_map(|words| status.message().split_once(words))
        .is_some_and(|(_, code)| !code.starts_with('5') && !code.starts_with("429"))
}

/// Returns whether the server was reached, and the connection has failed for a reason that stays: one side refuses the
/// other's certificate, or they speak different protocols.
pub(crate) fn shows_wrong_setting(status: &Status) -> bool {
    // tonic and OpenSSL have no public types for these.
    const WITHOUT_TYPE: [&str; 2] = ["HTTP/2 was not negotiated", "certificate verify failed"];
    causes(status).any(|cause| {
        let is_of_rustls = cause.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::InvalidData);
        let is_no_http2 = cause.downcast_ref().and_then(h2::Error::reason) == Some(h2::Reason::FRAME_SIZE_ERROR);
        is_of_rustls || is_no_http2 || WITHOUT_TYPE.iter().any(|text| cause.to_string().contains(text))
    })
}

/// What the client itself knows of a failure, from the outside in. A server can give a status no cause.
pub(super) fn causes(status: &Status) -> impl Iterator<Item = &(dyn StdError + 'static)> {
    iter::successors(status.source(), |&cause| cause.source())
}

fn final_refusal(message: &str) -> Option<Code> {
    FINAL_REFUSALS.iter().find(|(text, _)| *text == message).map(|(_, code)| *code)
}

fn refusal(message: &str) -> Option<Verdict> {
    if final_refusal(message).is_some() {
        return Some(Never);
    }
    REFUSALS.iter().find(|(text, _)| *text == message).map(|(_, verdict)| *verdict)
}

/// Says whether another try can help after a status that may be anybody's. It never says [`Again`], which needs proof.
fn guess(code: Code, message: &str) -> Verdict {
    match code {
        Code::InvalidArgument
        | Code::NotFound
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::Unimplemented
        | Code::DataLoss => Never,
        Code::ResourceExhausted if message.contains("message larger than max") => Never,
        Code::OutOfRange if message.contains("message length too large") => Never,
        Code::Unauthenticated => Reauthenticate,
        _ => Unknown,
    }
}

/// Returns whether the client's own transport has kept the request, or a GOAWAY has refused it. Only the client can
/// give a status a source, so no server can imitate this.
pub(crate) fn was_not_sent(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<Unsent>() || cause.is::<tonic::ConnectError>() || is_after_goaway(cause))
}

/// The server has not processed the streams above the last one that its GOAWAY names, and h2 reports the GOAWAY only to
/// those (RFC 9113, 8.7). REFUSED_STREAM should mean the same, but HAProxy also sends it when a connection to its
/// member ends before the reply (haproxy #3414).
fn is_after_goaway(cause: &(dyn StdError + 'static)) -> bool {
    cause.downcast_ref::<h2::Error>().is_some_and(|error| error.is_remote() && error.is_go_away())
}

/// Returns the failure of a request that has never left, because no connection was found for this reason.
pub(crate) fn unsent(reason: Status) -> Status {
    let mut status = Status::new(reason.code(), reason.message());
    status.set_source(std::sync::Arc::new(Unsent(reason)));
    status
}

/// Returns the failure of a request or stream for which the transport waits no longer. It may have taken effect.
pub(crate) fn abandoned() -> Status {
    let mut status = Status::unavailable(Abandoned.to_string());
    status.set_source(std::sync::Arc::new(Abandoned));
    status
}

/// Returns whether the time limit of the client's own options has passed.
pub(super) fn is_timeout_of_client(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<tonic::TimeoutExpired>())
}

pub(super) fn is_abandoned(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<Abandoned>())
}

#[derive(Debug, thiserror::Error)]
#[error("the member has stopped serving: another one takes over")]
struct Abandoned;

#[derive(Debug, thiserror::Error)]
#[error("etcd has not read the request")]
struct TooLargeToRead;

pub(super) struct Unsent(Status);

/// tonic prints this in the text of a status.
impl fmt::Debug for Unsent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&super::text::said(&self.0))
    }
}

impl fmt::Display for Unsent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.message())
    }
}

impl StdError for Unsent {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source()
    }
}

/// Whether etcd's text, in a status or in the reason of a cancelled watch, asks for a new token.
pub(crate) fn is_stale_token(message: &str) -> bool {
    REFUSALS.iter().any(|(text, verdict)| *verdict == Reauthenticate && message.contains(text))
}

/// Whether the text of an error says that etcd-client has logged in by itself, with a wrong password.
pub(crate) fn is_wrong_password(text: &str) -> bool {
    text.contains(WRONG_PASSWORD) || text.contains(NEEDLESS_PASSWORD)
}

/// Whether the reason of a cancelled watch, which has no status code, is a missing permission.
pub(crate) fn is_denial(reason: &str) -> bool {
    reason.to_lowercase().contains("permission")
}

/// Whether the reason of a refusal or a cancelled watch is that authentication has been switched on. A read then logs
/// in if the client has a password, and otherwise gets the refusal.
pub(crate) fn lacks_user(reason: &str) -> bool {
    reason.ends_with(NO_USER)
}

/// Whether a lease was not granted because it was granted before.
pub(crate) fn is_granted_before(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message().contains("lease already exists"))
}

/// Whether a revision was asked for that etcd has compacted.
pub(crate) fn is_compacted(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message().contains("has been compacted"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Statuses as they were seen, or as the sources of etcd, grpc-go and tonic have them. The last column says whether
    /// the status proves that the request had no effect.
    const SEEN: &[(Code, &str, Verdict, bool)] = &[
        (Code::Unavailable, "etcdserver: no leader", Again, true),
        (Code::Unavailable, "etcdserver: rpc not supported for learner", Again, true),
        (Code::FailedPrecondition, "etcdserver: rpc not supported for learner", Again, true),
        (Code::ResourceExhausted, "etcdserver: too many requests", Again, true),
        (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision", Again, true),
        (Code::Unauthenticated, "etcdserver: invalid auth token", Reauthenticate, true),
        (Code::InvalidArgument, "etcdserver: revision of auth store is old", Reauthenticate, true),
        (Code::NotFound, "etcdserver: requested lease not found", NoLease, true),
        (Code::PermissionDenied, "etcdserver: permission denied", Never, true),
        (Code::Unknown, "auth: authentication failed, password was given for no password user", Never, true),
        (Code::Unknown, "auth: token signing attempted with verify-only key", Never, true),
        // Through `grpc-proxy`.
        (Code::Unknown, "auth: revision in header is old", Reauthenticate, true),
        (Code::Unknown, "etcdserver: requested lease not found", NoLease, true),
        (Code::Unknown, "etcdserver: permission denied", Never, true),
        (Code::Unknown, "etcdserver: mvcc: database space exceeded", Exhausted, false),
        // etcd has, or may have, proposed the request.
        (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", Exhausted, false),
        (Code::Unavailable, "etcdserver: leader changed", Unknown, false),
        (Code::Unavailable, "etcdserver: server stopped", Unknown, false),
        (Code::Unavailable, "etcdserver: request timed out", Unknown, false),
        (Code::DeadlineExceeded, "context deadline exceeded", Unknown, false),
        (Code::ResourceExhausted, "grpc: received message larger than max (3000008 vs. 2097152)", Never, false),
        (Code::OutOfRange, "Error, decoded message length too large: found 6000155 bytes", Never, false),
        // The connection.
        (Code::Cancelled, "Timeout expired", Unknown, false),
        (Code::Unknown, "h2 protocol error: error reading a body from connection", Unknown, false),
        (Code::ResourceExhausted, "h2 protocol error: http2 error", Unknown, false),
        // Proxies.
        (Code::Unavailable, "upstream connect error or disconnect/reset before headers", Unknown, false),
        (Code::Unavailable, "tcp connect error", Unknown, false),
        (Code::Unavailable, "the last try has failed: etcdserver: no leader", Unknown, false),
        (Code::ResourceExhausted, "too many requests", Unknown, false),
        (Code::NotFound, "lease not found in the cache", Never, false),
        (Code::PermissionDenied, "RBAC: access denied", Never, false),
        (Code::Unauthenticated, "Jwt is expired", Reauthenticate, false),
        (Code::Unimplemented, "grpc-status header missing, mapped from HTTP status code 404", Never, false),
    ];

    fn judged(status: Status) -> (Verdict, bool) {
        let error = etcd_client::Error::GRpcStatus(status);
        (verdict(&error), is_without_effect(&error))
    }

    #[test]
    fn each_status_means_what_it_should() {
        for &(code, text, verdict, is_proof) in SEEN {
            assert_eq!(judged(Status::new(code, text)), (verdict, is_proof), "{code:?} {text}");
        }
    }

    #[test]
    fn a_refusal_for_size_is_a_proof_only_with_the_size_of_the_request() {
        for (text, is_proof) in [
            ("grpc: received message larger than max (3000008 vs. 2097152)", true),
            ("trying to send message larger than max (3000008 vs. 1572864)", true),
            ("grpc: received message larger than max (30000080 vs. 3000008)", false),
            // A server says so of its reply.
            ("grpc: trying to send message larger than max (3000008 vs. 1572864)", false),
        ] {
            let error = note_size(Status::resource_exhausted(text).into(), 3_000_008);
            assert_eq!((verdict(&error), is_without_effect(&error)), (Never, is_proof), "{text}");
        }
    }

    #[test]
    fn a_request_that_has_never_left_had_no_effect() {
        let refused = tonic::ConnectError(io::Error::from(io::ErrorKind::ConnectionRefused).into());
        assert_eq!(judged(Status::from_error(refused.into())), (Again, true));
        assert_eq!(judged(unsent(Status::unavailable("etcdserver: request timed out"))), (Again, true));
        assert_eq!(judged(unsent(Status::unimplemented("no etcd"))), (Never, true));
    }

    #[test]
    fn what_the_client_says_itself_is_judged_by_its_kind() {
        use etcd_client::Error;
        let broken = || io::Error::from(io::ErrorKind::BrokenPipe);
        for (error, expected) in [
            (Error::LeaseKeepAliveError("lease not found".into()), NoLease),
            (Error::LeaseKeepAliveError("failed to create lease keeper".into()), Unknown),
            (Error::WatchError("failed to send request".into()), Unknown),
            (Error::IoError(broken()), Unknown),
            (Error::InvalidArgs("empty endpoints".into()), Never),
            (Error::Internal("malformed".into()), Never),
        ] {
            assert_eq!(verdict(&error), expected, "{error}");
        }
    }

    #[test]
    fn a_request_that_was_abandoned_may_take_effect() {
        assert_eq!(judged(abandoned()), (Unknown, false));
    }

    /// Our own side ends the connection, and the server may have got the request.
    #[tokio::test]
    async fn only_the_goaway_of_the_server_is_a_proof() {
        use tokio::io::AsyncWriteExt as _;

        let (client, mut server) = tokio::io::duplex(1_024);
        let (mut client, connection) = h2::client::handshake(client).await.unwrap();
        tokio::spawn(connection);
        let (response, _) = client.send_request(http::Request::post("http://etcd").body(()).unwrap(), true).unwrap();
        server.write_all(b"this is no frame of HTTP/2").await.unwrap();
        let error = response.await.unwrap_err();
        assert!(error.is_go_away());
        assert_eq!(judged(Status::from_error(error.into())), (Unknown, false));
    }
}
