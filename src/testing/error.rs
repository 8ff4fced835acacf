//! Errors of the etcd for tests.

use std::io;
use std::process::ExitStatus;

use super::plan::MEMBER_TIMEOUT;

/// An error of the etcd for tests.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No etcd is installed.
    #[error("no etcd found: {looked}; {advice}")]
    #[non_exhaustive]
    NotInstalled {
        /// Where the crate has searched for it.
        looked: String,
        /// What to install or to set. It is a field so that `unwrap` prints it.
        advice: &'static str,
    },
    /// A member ended by itself.
    #[error("etcd member {member} ended by itself ({status}); the end of its log:\n{log}")]
    #[non_exhaustive]
    Exited {
        /// Which member.
        member: usize,
        /// How it ended.
        status: ExitStatus,
        /// The last lines of the log.
        log: String,
    },
    /// The member does not run: you have killed or stopped it.
    #[error("etcd member {member} is not running")]
    #[non_exhaustive]
    NotRunning {
        /// Which member.
        member: usize,
    },
    /// Something did not happen in time.
    #[error("timed out after {MEMBER_TIMEOUT:?}, waiting {what}; the end of the log:\n{log}")]
    #[non_exhaustive]
    TimedOut {
        /// What this waited for.
        what: String,
        /// The last lines of the log, of one member or of each.
        log: String,
    },
    /// No metric of the member matches.
    #[error("etcd member {member} has no metric `{name}` with the label `{label}`")]
    #[non_exhaustive]
    NoMetric {
        /// Which member.
        member: usize,
        /// The name of the metric.
        name: String,
        /// The text that its labels should contain.
        label: String,
    },
    /// The operating system or the connection failed.
    #[error("cannot {what}")]
    #[non_exhaustive]
    Io {
        /// What was tried.
        what: String,
        /// Why it failed.
        source: io::Error,
    },
}

/// A result of this module.
pub type Result<T> = std::result::Result<T, Error>;

/// For `map_err`: names what failed.
pub(super) fn io_error(what: impl FnOnce() -> String) -> impl FnOnce(io::Error) -> Error {
    |source| Error::Io { what: what(), source }
}
