//! Reads the connect options of a new client. Options that are wrong are an error at once. A process that is short of
//! threads or descriptors may soon have them again.

use std::io;

use etcd_client::ConnectOptions;
use tokio::time::sleep;
use tonic::Code;

use super::patience::Patience;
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
    let begun = patience.next_step();
    let mut delays = backoff::delays();
    let opening = Opening::begin(names, patience.limit);
    opening.failed(&unread(STALLED));
    loop {
        let error = match transport.options().await {
            Ok(options) => return Ok(options),
            Err(error) => unread(&shortage(&error).ok_or_else(|| invalid(option, names, &error))?),
        };
        let delay = delays.next();
        if begun.elapsed() + delay >= patience.limit.unwrap_or_default() {
            return Err(error);
        }
        opening.failed(&error);
        sleep(delay).await;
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
