//! What a failed call says to people: what happened, and what to try.

use std::error::Error as _;
use std::io;

use crate::printable::printable;

/// What the client says where something else than etcd listens, or listens in another way than it was asked; and what
/// that means.
const HINTS: &[(&str, &str)] = &[
    ("broken pipe", CLOSED),
    ("connection closed", CLOSED),
    ("connection reset", CLOSED),
    ("not connected", CLOSED),
    ("frame with invalid size", CLOSED),
    ("unspecific protocol error detected", CLOSED),
    ("received fatal alert", "the server refuses the client certificate, or asks for one"),
    ("tls handshake eof", NO_TLS),
    ("InvalidContentType", NO_TLS),
    ("HTTP/2 was not negotiated", "the server speaks TLS, but no HTTP/2; an etcd was expected there: try another port"),
    ("mapped from HTTP status", "the server speaks HTTP, but no gRPC; an etcd was expected there: try another port"),
    (
        "UnknownIssuer",
        "the server's certificate is of an authority that is not trusted: name its CA certificate, in PEM without a \
         byte order mark",
    ),
];

/// Web servers do so. So does an etcd if only one side uses TLS, or if it misses the client's certificate.
const CLOSED: &str = "the server closed the connection; an etcd was expected there: try `https://` or `http://`, another \
                      port, or a client certificate";

const NO_TLS: &str =
    "the server does not speak TLS; an etcd with TLS was expected there: try `http://`, or another port";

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
    if let Some((size, limit)) = sizes(message) {
        return too_large(size, limit);
    }
    let said = cause(status.source()).unwrap_or_else(|| message.to_owned());
    let hint = HINTS.iter().find(|(part, _)| said.contains(part) || message.contains(part));
    let text = hint.map_or_else(|| printable(&said).into_owned(), |(_, hint)| format!("{hint} ({})", printable(&said)));
    if message.ends_with(NO_PORT) { format!("{text}; {NO_PORT}") } else { text }
}

/// Whether a text of [`explain`] suggests another setting, such as another scheme.
pub(crate) fn has_hint(text: &str) -> bool {
    HINTS.iter().any(|(_, hint)| text.contains(hint))
}

/// The innermost cause: `tcp connect error` says less than `connection refused`.
fn cause(outermost: Option<&(dyn std::error::Error + 'static)>) -> Option<String> {
    let mut innermost = outermost?;
    while let Some(next) = innermost.source() {
        innermost = next;
    }
    let of_system = innermost.downcast_ref::<io::Error>().filter(|error| error.raw_os_error().is_some());
    Some(of_system.map_or_else(|| innermost.to_string(), |error| error.kind().to_string()))
}

/// The size of a message and the limit that it exceeds, as gRPC's server and the client name them.
fn sizes(message: &str) -> Option<(usize, usize)> {
    if !message.contains("message larger than max") && !message.contains("message length too large") {
        return None;
    }
    let mut numbers = message.split(|letter: char| !letter.is_ascii_digit()).filter_map(|number| number.parse().ok());
    Some((numbers.next()?, numbers.next()?))
}

/// What was sent or asked for has `size` bytes.
pub(super) fn too_large(size: usize, limit: usize) -> String {
    format!("the message is too large: {size} bytes, where {limit} are allowed")
}
