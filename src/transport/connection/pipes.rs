//! Lets the simulation put pipes in the place of TCP.

use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::DuplexStream;
use tokio::task::JoinHandle;
use tokio_util::either::Either;
use tower::BoxError;

/// Gets the address, and the socket's `TCP_USER_TIMEOUT`.
pub(crate) type Dialler = fn(SocketAddr, Option<Duration>) -> BoxFuture<'static, io::Result<DuplexStream>>;

pub(crate) static DIALLER: OnceLock<Dialler> = OnceLock::new();

pub(crate) async fn instead_of<Io>(
    tcp: impl Future<Output = Result<Io, BoxError>>,
    at: SocketAddr,
    user_timeout: Option<Duration>,
) -> Result<Either<Io, DuplexStream>, BoxError> {
    match DIALLER.get() {
        None => tcp.await.map(Either::Left),
        Some(dial) => Ok(Either::Right(dial(at, user_timeout).await?)),
    }
}

/// A second thread would race with the simulation.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if DIALLER.get().is_some() { tokio::spawn(async { work() }) } else { tokio::task::spawn_blocking(work) }
}
