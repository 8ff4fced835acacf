//! What an answer says about the way that it came by. Only an answer of etcd shows that a member serves there.

use std::error::Error as _;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{Response, StatusCode};
use tonic::{Code, Status, body::Body};

use super::route_facts::RouteFacts;
use crate::error::{NO_MEMBER, said, shows_wrong_setting};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusClass {
    /// etcd does what it is asked, or has a reason not to that any member has.
    Serves,
    /// The member cannot serve at the moment: it has no leader, or the request has timed out there.
    Unavailable,
    /// The member is a learner, or a proxy cannot reach it.
    Refuses,
    /// The status is neither etcd's nor the client's, and says nothing about the member.
    Foreign,
    /// The status is the client's own: the connection broke, or nobody answered.
    Broken,
}

impl StatusClass {
    pub(crate) fn of(status: &Status) -> Self {
        if status.source().is_some() {
            return Self::Broken;
        }
        match (is_of_etcd(status), status.code()) {
            // `UNAVAILABLE` before etcd 3.6, `FAILED_PRECONDITION` since.
            (true, _) if status.message() == "etcdserver: rpc not supported for learner" => Self::Refuses,
            (true, Code::Unavailable) => Self::Unavailable,
            (true, _) => Self::Serves,
            (false, Code::Unavailable) => Self::Refuses,
            (false, _) => Self::Foreign,
        }
    }
}

/// Returns the `latest` failure, unless only the `earlier` one says why connections break. With TLS 1.3, the server
/// refuses a certificate after the handshake, and the client may see only that the connection is closed.
pub(crate) fn most_telling(latest: Status, earlier: Option<Status>) -> Status {
    let says_little = StatusClass::of(&latest) == StatusClass::Broken && !shows_wrong_setting(&latest);
    earlier.filter(|earlier| says_little && shows_wrong_setting(earlier)).unwrap_or(latest)
}

fn is_of_etcd(status: &Status) -> bool {
    status.message().starts_with("etcdserver: ")
}

/// Puts what a proxy or a web server answers into a status that says so, and that etcd-client takes for nothing else.
pub(crate) fn translate(response: Response<Body>, facts: &RouteFacts) -> Response<Body> {
    let status = Status::from_header_map(response.headers());
    if status.as_ref().map_or_else(|| is_grpc(&response), is_of_etcd) {
        facts.note_answer_of_etcd();
        return response;
    }
    // Envoy's form of 404. etcd names the method that it lacks.
    let is_bare = |status: &Status| status.code() == Code::Unimplemented && status.message().is_empty();
    let lacks_route = response.status() == StatusCode::NOT_FOUND || status.as_ref().is_some_and(is_bare);
    let status = match status {
        _ if lacks_route && facts.has_etcd_answered() => no_member("it has no route"),
        Some(status) if status.code() == Code::Unavailable => no_member(&said(&status)),
        // etcd-client would log in and repeat the request, which the proxy may have passed on.
        Some(status) if status.code() == Code::Unauthenticated => Status::permission_denied(status.message()),
        Some(_) => return response,
        // With TLS, a member that shuts down ends its open requests like this. It may have applied them.
        None if is_empty(&response) => Status::unavailable("an empty answer, as from a member that shuts down"),
        None => of_page(response.status()),
    };
    status.into_http()
}

fn is_grpc(response: &Response<Body>) -> bool {
    let content = response.headers().get(CONTENT_TYPE);
    response.status() == StatusCode::OK && content.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

fn is_empty(response: &Response<Body>) -> bool {
    let headers = response.headers();
    let has_content =
        headers.contains_key(CONTENT_TYPE) || headers.get(CONTENT_LENGTH).is_some_and(|bytes| bytes != "0");
    response.status() == StatusCode::OK && !has_content
}

fn of_page(status: StatusCode) -> Status {
    let said = format!("HTTP status {status}");
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Status::permission_denied(said),
        _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => no_member(&said),
        // In tonic's words, for which the error gets a hint.
        _ => Status::unimplemented(format!("grpc-status header missing, mapped from {said}")),
    }
}

fn no_member(said: &str) -> Status {
    Status::unavailable(format!("{NO_MEMBER} ({said})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_without_a_type_is_no_empty_answer() {
        for (bytes, code) in [(0, Code::Unavailable), (2, Code::Unimplemented)] {
            let response = Response::builder().header(CONTENT_LENGTH, bytes).body(Body::empty()).unwrap();
            let response = translate(response, &RouteFacts::default());
            assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), code);
        }
    }
}
