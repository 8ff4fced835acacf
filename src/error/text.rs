//! What a failed call says to people: what happened, and what to try.

use std::error::Error as _;
use std::sync::Arc;
use std::{fmt, io, iter};

use tonic::Status;

use super::remark::remark_of;
use crate::printable::printable;

/// What the client says where something else than etcd listens, or listens in another way than it was asked; and what
/// that means.
const HINTS: &[(&str, &str)] = &[
    ("not implemented by kine", NO_FULL_ETCD),
    ("broken pipe", CLOSED),
    ("connection closed", CLOSED),
    ("connection reset", CLOSED),
    ("not connected", CLOSED),
    ("frame with invalid size", CLOSED),
    ("unspecific protocol error detected", CLOSED),
    ("HandshakeFailure", NOTHING_IN_COMMON),
    ("NoApplicationProtocol", NO_HTTP2),
    ("received fatal alert", "the server refuses the client certificate, or asks for one"),
    ("tls handshake eof", NO_TLS),
    ("InvalidContentType", NO_TLS),
    ("HTTP/2 was not negotiated", NO_HTTP2),
    // A client of etcd-client gets a proxy's page, or its empty answer, as it is.
    ("response with status: 50", NO_MEMBER),
    ("mapped from HTTP status code 50", NO_MEMBER),
    ("mapped from HTTP status", "the server speaks HTTP, but no gRPC; an etcd was expected there: try another port"),
    (
        "status Unimplemented without a message",
        "the server may be a proxy that has no route; an etcd was expected there: check the address and the routes",
    ),
    (
        "UnknownIssuer",
        "the server's certificate is of an authority that is not trusted: name its CA certificate, in PEM without a \
         byte order mark",
    ),
    (
        "UnsupportedCertVersion",
        "the server's certificate, or one in its chain, is X.509 v1, and only v3 is supported: sign it again with \
         extensions, as `openssl x509 -req -extfile` does",
    ),
    (
        "CaUsedAsEndEntity",
        "the server uses a CA certificate as its own, which is not supported: make a self-signed certificate again \
         with `openssl req -addext basicConstraints=CA:FALSE`, or let the CA sign another one for the server",
    ),
    (
        "UnsupportedSignatureAlgorithm",
        "the server's certificate is signed in a way that is not supported, such as by a P-521 key or with SHA-1: sign \
         it with SHA-256 and a key of type P-256, P-384 or RSA",
    ),
    (
        "BadSignature",
        "a signature of the server cannot be verified: name the CA certificate that has signed the server's, and \
         replace RSA keys of less than 2048 bits",
    ),
];

/// etcd asks for a missing client certificate with another alert. With TLS 1.2, some servers use this one.
const NOTHING_IN_COMMON: &str = "the server has no key or cipher that this client supports, such as only the P-521 key \
                                 of `etcd --auto-tls`: give it a certificate with a key of type P-256, P-384 or RSA. If \
                                 it has one, it may ask for a client certificate";

/// What the client says of TLS options that it cannot use, and what that means.
const FLAWS: &[(&str, &str)] = &[
    (
        "UnsupportedCertVersion",
        "the client certificate is X.509 v1, and only v3 is supported: sign it again with extensions, as `openssl x509 \
         -req -extfile` does",
    ),
    (
        "failed to parse private key",
        "the client's key is damaged, or of a type that is not supported, such as P-521: use P-256, P-384, Ed25519, or \
         RSA with 2048 to 4096 bits",
    ),
];

/// Web servers do so. So does an etcd if only one side uses TLS, or if it misses the client's certificate.
const CLOSED: &str = "the server closed the connection; an etcd was expected there: try `https://` or `http://`, another \
                      port, or a client certificate";

const NO_HTTP2: &str = "the server speaks TLS, but no HTTP/2; an etcd was expected there: try another port, or let the \
                        load balancer offer `h2` by ALPN";

const NO_TLS: &str =
    "the server does not speak TLS; an etcd with TLS was expected there: try `http://`, or another port";

pub(crate) const NO_FULL_ETCD: &str =
    "the server is no full etcd: like kine in k3s, it speaks only a part of the protocol, and locks need a real etcd";

pub(crate) const NO_MEMBER: &str = "the proxy cannot reach etcd";

/// Without a port, that of the scheme counts, which is right only behind a proxy.
pub(crate) const NO_PORT: &str = "the endpoint names no port: etcd usually listens on 2379";

/// In etcd's words, or the connection's, with a hint where those need one.
pub(crate) fn explain(error: &etcd_client::Error) -> String {
    let status = match error {
        etcd_client::Error::GRpcStatus(status) => status,
        // Wrong certificates and keys.
        etcd_client::Error::TransportError(error) => {
            return printable(&cause(Some(error)).unwrap_or_default()).into_owned();
        }
        _ => return printable(&error.to_string()).into_owned(),
    };
    let message = status.message();
    if let Some(remark) = remark_of(status) {
        return printable(&format!("{message} {remark}")).into_owned();
    }
    if let Some((size, limit)) = sizes(message) {
        return format!("the message is too large: {size} bytes, where {limit} are allowed");
    }
    let said = printable(&said(status)).into_owned();
    let text = hint(status).map_or_else(|| said.clone(), |hint| format!("{hint} ({said})"));
    if message.ends_with(NO_PORT) { format!("{text}; {NO_PORT}") } else { text }
}

/// Returns what to try, if the words of the status need that.
pub(super) fn hint(status: &Status) -> Option<&'static str> {
    let said = said(status);
    // Each system has words of its own for the same kind of error.
    let kind = status.source().map(innermost).and_then(|cause| cause.downcast_ref()).map(io::Error::kind);
    let kind = kind.map_or_default(|kind| kind.to_string());
    let row = HINTS.iter().find(|(part, _)| [&said, status.message(), &kind].iter().any(|text| text.contains(part)));
    let has_served = iter::successors(status.source(), |&cause| cause.source()).any(|cause| cause.is::<AfterService>());
    row.map(|(_, hint)| *hint).filter(|hint| !has_served || ![CLOSED, NO_TLS].contains(hint))
}

/// Marks the failure of a connection to where etcd has served before. So the scheme and the port are right.
pub(crate) fn after_service(failure: Status) -> Status {
    // A status without a source is the server's.
    if failure.source().is_none() {
        return failure;
    }
    let mut status = Status::new(failure.code(), failure.message());
    status.set_source(Arc::new(AfterService(failure)));
    status
}

#[derive(thiserror::Error)]
#[error("{}", .0.message())]
struct AfterService(#[source] Status);

/// tonic prints this in the text of a status.
impl fmt::Debug for AfterService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&said(&self.0))
    }
}

/// Returns the words of a status: its innermost cause, its message, or at least its code.
pub(crate) fn said(status: &Status) -> String {
    let words = cause(status.source()).unwrap_or_else(|| status.message().to_owned());
    if words.trim().is_empty() { format!("status {:?} without a message", status.code()) } else { words }
}

/// Says what is wrong with the certificates or the key in the connect options.
pub(crate) fn explain_tls_options(error: &etcd_client::Error) -> String {
    let said = explain(error);
    let flaw = match FLAWS.iter().find(|(part, _)| said.contains(part)) {
        Some((_, flaw)) => flaw,
        None => "TLS needs complete PEM, and in an identity the certificate before its own key",
    };
    format!("{flaw} ({said})")
}

/// The innermost cause: `tcp connect error` says less than `connection refused`.
fn cause(outermost: Option<&(dyn std::error::Error + 'static)>) -> Option<String> {
    let innermost = innermost(outermost?);
    Some(innermost.downcast_ref().map_or_else(|| innermost.to_string(), system_words))
}

fn innermost<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    error.source().map_or(error, innermost)
}

/// Returns `too many open files` for `Too many open files (os error 24)`.
pub(crate) fn system_words(error: &io::Error) -> String {
    let text = error.to_string();
    let words = error.raw_os_error().and_then(|number| text.strip_suffix(&format!(" (os error {number})")));
    words.map_or_else(|| text.clone(), str::to_lowercase)
}

/// The size of a message and the limit that it exceeds, as gRPC's server and the client name them.
pub(super) fn sizes(message: &str) -> Option<(usize, usize)> {
    if !message.contains("message larger than max") && !message.contains("message length too large") {
        return None;
    }
    let mut numbers = message.split(|letter: char| !letter.is_ascii_digit()).filter_map(|number| number.parse().ok());
    Some((numbers.next()?, numbers.next()?))
}
