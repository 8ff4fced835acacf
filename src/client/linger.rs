//! Lets a request go on in the background if its future is dropped.
//!
//! To drop a request resets its stream. HTTP/2 ends a connection after 1,024 frames for such streams, and proxies end
//! it after many resets. All other requests on the connection would fail with it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

pub(super) struct Lingering<T: Send + 'static> {
    /// `None` once it has completed.
    request: Option<BoxFuture<'static, T>>,
    until: Instant,
}

/// Returns a future that is like `request`. If it is dropped before `until`, a task waits for the answer until then.
pub(super) fn linger<T: Send + 'static>(
    until: Instant,
    request: impl Future<Output = T> + Send + 'static,
) -> Lingering<T> {
    Lingering { request: Some(request.boxed()), until }
}

impl<T: Send + 'static> Future for Lingering<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let answer = ready!(self.request.as_mut().expect("it is not polled after its end").poll_unpin(cx));
        self.request = None;
        Poll::Ready(answer)
    }
}

impl<T: Send + 'static> Drop for Lingering<T> {
    fn drop(&mut self) {
        if let Some(request) = self.request.take()
            && Instant::now() < self.until
            && let Ok(runtime) = Handle::try_current()
        {
            let until = self.until;
            runtime.spawn(async move { timeout_at(until, request).await });
        }
    }
}
