//! Opens the session of a subcommand, and closes it however the subcommand ends.

use std::time::Duration;

use rustix::process::Signal;
use tenure::{Error, Session};
use tokio::time::timeout;

use super::limit::{LEAST_ANSWER_TIMEOUT, TimeLimit};
use crate::args::Common;
use crate::connect::{self, SessionOptions};
use crate::failure::{Exit, Failure, LOST};
use crate::process::signals::Signals;
use crate::process::terminal;

/// How long closing may take if the caller should not wait for it.
const QUICK_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Opens a session for `work`, and closes it afterwards. If etcd can be reached, no key and no lease is left.
pub(super) async fn in_session(
    common: &Common,
    options: SessionOptions<'_>,
    limit: TimeLimit,
    heard: &[Signal],
    work: impl AsyncFnOnce(&Session, &mut Signals) -> Result<Exit, Failure>,
) -> Result<Exit, Failure> {
    let mut signals = Signals::listen(heard)?;
    let opening = connect::session(common, options, limit.length.map(|length| length.max(LEAST_ANSWER_TIMEOUT)));
    // The session's own limit comes first. Only the session knows why etcd cannot be reached.
    let opening = timeout(limit.with_overtime(), opening);
    let session = tokio::select! {
        opened = opening => opened.unwrap_or_else(|_| Err(no_answer(common)))?,
        signal = signals.ending() => return Ok(Exit::by(signal)),
    };
    let mut ended = work(&session, &mut signals).await;
    // A lost hold has nothing to release. After a time limit, the caller waits for the answer.
    let hurries = matches!(ended, Ok(Exit::Code(LOST))) || (limit.length.is_some() && ended.is_err());
    tokio::select! {
        _ = timeout(if hurries { QUICK_CLOSE_TIMEOUT } else { Duration::MAX }, session.close()) => {}
        // After a second signal, end at once. The lease expires by itself.
        signal = signals.ending() => ended = ended.map(|exit| exit.interrupted_by(signal)),
    }
    if signals.only_command_interrupted() {
        terminal::signal_group(Signal::INT);
    }
    ended
}

/// Runs `work` unless a signal ends this process first.
pub(super) async fn interruptible(
    signals: &mut Signals,
    work: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    tokio::select! {
        ended = work => ended,
        signal = signals.ending() => Ok(Exit::by(signal)),
    }
}

pub(super) fn no_answer(common: &Common) -> Failure {
    Failure::of_cluster(&common.endpoints, Error::Unknown)
}
