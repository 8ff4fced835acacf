//! A TCP socket that connects soon after an outage, and sends together what was written together.

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{FutureExt as _, TryFutureExt as _};
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::time::{sleep, timeout};
use tower::{BoxError, ServiceExt as _, service_fn};

use super::pings::{PingTimer, PingTimes};
use super::tcp_limits::TcpLimits;
use crate::transport::failover::health::LinkHealth;
use crate::transport::times::RETRY_INTERVAL;

/// Connects to `at`. If packets are lost, the system tries again only after 1 s, and then after 2 s more. So a second
/// socket does that more often.
pub(crate) async fn connect(
    at: SocketAddr,
    limits: TcpLimits,
) -> Result<impl AsyncRead + AsyncWrite + Unpin, BoxError> {
    let connect = || {
        let mut tcp =
            HttpConnector::new_with_resolver(service_fn(move |_| ready(Ok::<_, io::Error>([at].into_iter()))));
        tcp.set_nodelay(true);
        limits.set_keepalive(&mut tcp);
        // Without a port, that of the address counts.
        let io = tcp.oneshot(Uri::from_static("http://member")).err_into::<BoxError>();
        let io = io.map_ok(move |io| limits.with_user_timeout(io.into_inner()));
        #[cfg(feature = "_simulation")]
        let io = super::pipes::instead_of(io, at, limits.user_timeout());
        io.boxed()
    };
    let again = async {
        sleep(RETRY_INTERVAL).await;
        loop {
            if let Ok(outcome) = timeout(RETRY_INTERVAL, connect()).await {
                return outcome;
            }
        }
    };
    tokio::select! {
        biased;
        outcome = connect() => outcome,
        outcome = again => outcome,
    }
}

/// Keeps what is written until the flush, and before that lets the other tasks of the runtime run once: they add their
/// requests. gRPC writes a request in three parts, each of which would be a packet of its own.
pub(crate) struct BatchedSocket<Io> {
    io: BufWriter<Io>,
    flush: Flush,
    pings: Option<PingTimer>,
    health: Arc<LinkHealth>,
}

enum Flush {
    /// The next flush waits for the others.
    Waits,
    /// The others had their turn.
    Passes,
}

impl<Io: AsyncWrite> BatchedSocket<Io> {
    pub(crate) fn new(io: Io, pings: Option<PingTimes>, health: Arc<LinkHealth>) -> Self {
        Self { io: BufWriter::new(io), flush: Flush::Waits, pings: pings.map(PingTimer::new), health }
    }
}

impl<Io> Drop for BatchedSocket<Io> {
    fn drop(&mut self) {
        self.health.end();
    }
}

impl<Io: AsyncRead + AsyncWrite + Unpin> AsyncRead for BatchedSocket<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let Self { io, pings, health, .. } = &mut *self;
        let read = Pin::new(io).poll_read(cx, buf)?;
        if read.is_pending() {
            return pings.as_mut().map_or(Poll::Pending, |pings| pings.poll_timeout(health, cx).map(Err));
        }
        if let Some(pings) = pings {
            pings.on_bytes();
        }
        health.unanswered().receive(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for BatchedSocket<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if matches!(self.flush, Flush::Waits) && !self.io.buffer().is_empty() {
            self.flush = Flush::Passes;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let flushed = ready!(Pin::new(&mut self.io).poll_flush(cx));
        self.flush = Flush::Waits;
        Poll::Ready(match flushed {
            // The next read finds the end, too, and before it the reason: the server may have refused the certificate.
            Err(error) if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {
                self.flush = Flush::Passes;
                Ok(())
            }
            flushed => flushed,
        })
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
