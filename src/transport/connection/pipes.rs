//! Lets the simulation put pipes in the place of TCP.

use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use tokio::io::DuplexStream;
use tokio_util::either::Either;
use tower::BoxError;

use crate::workers::spare;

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
pub(crate) fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BoxFuture<'static, io::Result<T>> {
    match DIALLER.get() {
        None => spare::run_blocking(work),
        Some(_) => tokio::spawn(async { work() }).map_err(io::Error::other).boxed(),
    }
}
