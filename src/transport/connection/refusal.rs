//! Gives etcd's refusals one form. In plain text, their status is in the headers of the response. With TLS, Go's web
//! server answers: it sends headers that announce trailers, and the status in those.

use futures_util::stream::{self, StreamExt as _};
use http::{Response, header::TRAILER};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use tonic::body::Body;

/// Moves the trailers into the headers, if no message comes before them.
pub(super) async fn into_headers(response: Response<Body>) -> Response<Body> {
    if !response.headers().contains_key(TRAILER) {
        return response;
    }
    // etcd sends the headers together with this frame, also on a stream.
    let (mut head, mut body) = response.into_parts();
    let Some(first) = body.frame().await else { return Response::from_parts(head, Body::empty()) };
    if let Ok(frame) = &first
        && let Some(trailers) = frame.trailers_ref()
    {
        head.headers.extend(trailers.clone());
        return Response::from_parts(head, Body::empty());
    }
    let frames = stream::iter([first]).chain(BodyStream::new(body));
    Response::from_parts(head, Body::new(StreamBody::new(frames)))
}
