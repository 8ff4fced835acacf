//! A listener that keeps a limited number of connections open. If a further one comes, it closes the one that has been
//! silent for the longest time.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::serve::Listener;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::failure::{Failure, OTHER};

/// How many connections are open at once: a page has one or two, a scrape one.
const MAX_CONNECTIONS: usize = 256;

/// A connection is closed if nothing was read or written for this long. Prometheus asks once a minute by default, and
/// keeps its connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// How soon a connection that waits looks again for one that can be closed.
const EVICTION_RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct LimitedListener {
    listener: TcpListener,
    free: Arc<Semaphore>,
    open: Vec<Weak<SilenceTimer>>,
    /// A connection is closed for another one only if it has been silent for this long.
    protected: Duration,
}

pub(crate) struct Connection {
    stream: TcpStream,
    timer: Arc<SilenceTimer>,
    _counted: OwnedSemaphorePermit,
}

/// Ends a connection when it fires.
struct SilenceTimer(Mutex<Pin<Box<Sleep>>>);

impl SilenceTimer {
    fn sleep(&self) -> MutexGuard<'_, Pin<Box<Sleep>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remaining(&self) -> Duration {
        self.sleep().deadline().saturating_duration_since(Instant::now())
    }

    fn fire_after(&self, time: Duration) {
        self.sleep().as_mut().reset(Instant::now() + time);
    }
}

impl Connection {
    /// Returns the result of a read or write, or an error if there was none for too long.
    fn limit<T>(&mut self, context: &mut Context<'_>, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if done.is_ready() {
            self.timer.fire_after(IDLE_TIMEOUT);
            return done;
        }
        self.timer.sleep().as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl LimitedListener {
    /// Also returns the address, in which port 0 is replaced.
    pub(crate) async fn bind(address: SocketAddr, protected: Duration) -> Result<(Self, SocketAddr), Failure> {
        let listener = TcpListener::bind(address).await;
        let listener = listener.map_err(|error| Failure::new(OTHER, format_args!("{address}: {error}")))?;
        let address = listener.local_addr()?;
        Ok((Self { listener, free: Arc::new(Semaphore::new(MAX_CONNECTIONS)), open: Vec::new(), protected }, address))
    }

    /// Waits until one more connection is allowed.
    async fn permit(&self) -> OwnedSemaphorePermit {
        loop {
            if self.free.available_permits() == 0 {
                self.close_most_silent();
            }
            if let Ok(counted) = timeout(EVICTION_RETRY_INTERVAL, self.free.clone().acquire_owned()).await {
                return counted.expect("the semaphore is never closed");
            }
        }
    }

    fn close_most_silent(&self) {
        let timers = self.open.iter().filter_map(Weak::upgrade);
        if let Some(timer) = timers.min_by_key(|timer| timer.sleep().deadline())
            && timer.remaining() + self.protected <= IDLE_TIMEOUT
        {
            timer.fire_after(Duration::ZERO);
        }
    }
}

impl Listener for LimitedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, address) = Listener::accept(&mut self.listener).await;
        let counted = self.permit().await;
        let timer = Arc::new(SilenceTimer(Mutex::new(Box::pin(sleep(IDLE_TIMEOUT)))));
        self.open.retain(|timer| timer.strong_count() > 0);
        self.open.push(Arc::downgrade(&timer));
        (Connection { stream, timer, _counted: counted }, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.limit(context, read)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.limit(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Otherwise peers that have vanished would keep everybody else out.
    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_after_a_long_silence() -> io::Result<()> {
        let (mut listener, address) = LimitedListener::bind(([127, 0, 0, 1], 0).into(), Duration::ZERO).await.unwrap();
        let mut peer = TcpStream::connect(address).await?;
        let (mut connection, _) = listener.accept().await;
        for _ in 0..2 {
            connection.write_all(b"!").await?;
            assert!(timeout(IDLE_TIMEOUT * 2 / 3, connection.read_u8()).await.is_err(), "it ended after a write");
            peer.write_all(b"?").await?;
            connection.read_u8().await?;
            assert!(timeout(IDLE_TIMEOUT * 2 / 3, connection.read_u8()).await.is_err(), "it ended after a read");
        }
        assert_eq!(connection.read_u8().await.map_err(|error| error.kind()), Err(io::ErrorKind::TimedOut));
        Ok(())
    }
}
