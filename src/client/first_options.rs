//! Reads the connect options of a new client. Options that are wrong are an error at once. A process that is short of
//! threads or descriptors may soon have them again.

use std::io;
use std::time::Duration;

use etcd_client::ConnectOptions;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::patience::{Patience, StepLimit};
use crate::backoff;
use crate::error::{Error, Result, system_words};
use crate::transport::warnings::Opening;
use crate::transport::{TooLong, Transport, invalid};

const STALLED: &str = "tokio's blocking pool is busy, or a file or function does not answer";

/// Tries until `patience` ends, or once. `names` are the endpoints, and `option` is their name in errors.
pub(super) async fn read(
    transport: &Transport,
    option: &'static str,
    names: &str,
    patience: Patience,
) -> Result<ConnectOptions> {
    let unread = |why: &str| {
        Error::from_message(Code::Unavailable, &format!("cannot read the connect options: {why}")).at(names)
    };
    let step = StepLimit { begun: patience.next_step(), length: patience.limit.unwrap_or_default() };
    let mut delays = backoff::delays();
    let opening = Opening::begin(names, patience.limit);
    opening.failed(&unread(STALLED));
    let mut read = transport.options().await;
    loop {
        let error = match read {
            Ok(options) => return Ok(options),
            Err(error) => unread(&shortage(&error).ok_or_else(|| invalid(option, names, &error))?),
        };
        let Some(pause) = step.pause(delays.next()) else { return Err(error) };
        opening.failed(&error);
        sleep(pause).await;
        // A read that begins before the limit has a time limit of its own.
        let limit = if step.left().is_zero() { step.for_try(Duration::MAX) } else { Duration::MAX };
        read = timeout(limit, transport.options()).await.map_err(|_| error)?;
    }
}

/// Says what the process is short of. Returns `None` for any other error.
fn shortage(error: &etcd_client::Error) -> Option<String> {
    let etcd_client::Error::IoError(error) = error else { return None };
    let is_stalled = error.get_ref().is_some_and(|cause| cause.is::<TooLong>());
    is_shortage(error).then(|| if is_stalled { STALLED.to_owned() } else { system_words(error) })
}

/// Returns whether the process is short of threads, descriptors or memory.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    /// `ENFILE` and `EMFILE` on every Unix. Rust has no stable kind for them.
    const NO_DESCRIPTOR: [i32; 2] = [23, 24];
    let lacks_descriptor = cfg!(unix) && error.raw_os_error().is_some_and(|number| NO_DESCRIPTOR.contains(&number));
    lacks_descriptor
        || matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::OutOfMemory | io::ErrorKind::WouldBlock)
}
