//! Reads the connect options of a new client. Options that are wrong are an error at once. A process that is short of threads or
//! descriptors may soon have them again.

use std::io;
use std::time::Duration;

use etcd_client::ConnectOptions;
use tokio::time::{Instant, sleep, timeout};

use crate::backoff;
use crate::error::{Error, Result, code, system_words};
use crate::transport::warnings::Opening;
use crate::transport::{Transport, invalid};

/// Even a short patience leaves this much time to read some files.
const SHORTEST: Duration = Duration::from_secs(1);

const STALLED: &str = "tokio's blocking pool is busy, or a file does not answer";

/// Tries until `patience` ends, or once. `names` are the endpoints, and `option` is their name in errors.
pub(super) async fn read(
    transport: &Transport,
    option: &'static str,
    names: &str,
    patience: Option<Duration>,
) -> Result<ConnectOptions> {
    let unread =
        |why: &str| Error::told(code::UNAVAILABLE, &format!("cannot read the connect options: {why}")).at(names);
    let begun = Instant::now();
    let mut delays = backoff::delays();
    let opening = Opening::begin(names, patience);
    opening.failed(&unread(STALLED));
    loop {
        let left = patience.map_or(Duration::MAX, |patience| patience.saturating_sub(begun.elapsed()).max(SHORTEST));
        let error = match timeout(left, transport.options()).await {
            Ok(Ok(options)) => return Ok(options),
            Ok(Err(error)) => unread(&shortage(&error).ok_or_else(|| invalid(option, names, &error))?),
            Err(_) => unread(STALLED),
        };
        let delay = delays.next();
        if begun.elapsed() + delay >= patience.unwrap_or_default() {
            return Err(error);
        }
        opening.failed(&error);
        sleep(delay).await;
    }
}

/// Says what the process is short of. Returns `None` for any other error.
fn shortage(error: &etcd_client::Error) -> Option<String> {
    let etcd_client::Error::IoError(error) = error else { return None };
    let is_stalled = error.kind() == io::ErrorKind::TimedOut;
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
