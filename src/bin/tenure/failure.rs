//! Failures, and how the process ends.

use std::fmt;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use rustix::process::Signal;
use tenure::{Error, etcd_client};

use crate::printable::masked;

pub(crate) const OTHER: u8 = 1;
pub(crate) const USAGE: u8 = 2;
pub(crate) const UNREACHABLE: u8 = 69;
pub(crate) const NOT_FREE: u8 = 124;
pub(crate) const LOST: u8 = 125;
pub(crate) const NOT_EXECUTABLE: u8 = 126;
pub(crate) const NOT_FOUND: u8 = 127;
/// Nobody reads the output any more. Most tools end by SIGPIPE then, which shells show as 141.
pub(crate) const NO_READER: u8 = 141;

/// How this process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Code(u8),
    /// This signal has ended it, or its command.
    Signal(i32),
}

impl Exit {
    pub(crate) const SUCCESS: Self = Self::Code(0);

    pub(crate) fn by(signal: Signal) -> Self {
        Self::Signal(signal.as_raw())
    }

    /// As a command has ended.
    pub(crate) fn of(status: ExitStatus) -> Self {
        let signal = || status.signal().map_or(Self::Code(OTHER), Self::Signal);
        status.code().map_or_else(signal, |code| Self::Code(u8::try_from(code).unwrap_or(OTHER)))
    }

    /// After `signal` has interrupted the clean-up. Without this, Ctrl-C would not end the script around `tenure`.
    pub(crate) fn interrupted_by(self, signal: Signal) -> Self {
        if self == Self::SUCCESS && signal == Signal::INT { Self::by(signal) } else { self }
    }

    /// The exit code. For a signal it is the one that shells use.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Code(code) => code,
            Self::Signal(signal) => u8::try_from(signal).map_or(OTHER, |signal| 128 + signal),
        }
    }
}

/// A message and an exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(code: u8, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string() }
    }

    /// An error of the crate's, about a name.
    pub(crate) fn of(name: &str, error: &Error) -> Self {
        match error {
            Error::InvalidName { .. }
            | Error::InvalidOption { .. }
            | Error::KindMismatch { .. }
            | Error::CapacityMismatch { .. } => Self::new(code_of(error), error),
            _ => Self::new(code_of(error), format_args!("{name}: {error}")),
        }
    }

    /// An error of the client's, about the cluster.
    pub(crate) fn of_client(endpoints: &[String], error: etcd_client::Error) -> Self {
        Self::of_cluster(endpoints, error.into())
    }

    /// An error that does not say which etcd it is about.
    pub(crate) fn of_cluster(endpoints: &[String], error: Error) -> Self {
        if let Error::InvalidOption { .. } = error {
            return error.into();
        }
        let said = error.to_string();
        Self::new(code_of(&error), format_args!("etcd at {}: {}", masked(endpoints), said.trim_prefix("etcd: ")))
    }
}

/// For errors whose text already says what they are about.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(code_of(&error), error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(OTHER, error)
    }
}

fn code_of(error: &Error) -> u8 {
    const GRPC_CANCELLED: i32 = 1;
    const GRPC_UNKNOWN: i32 = 2;
    const GRPC_DEADLINE_EXCEEDED: i32 = 4;
    /// Servers other than etcd answer with this.
    const GRPC_UNIMPLEMENTED: i32 = 12;
    const GRPC_INTERNAL: i32 = 13;
    const GRPC_UNAVAILABLE: i32 = 14;
    match error {
        Error::InvalidName { .. } | Error::InvalidOption { .. } => USAGE,
        Error::Lost(_) => LOST,
        Error::Unknown
        | Error::Etcd {
            code:
                GRPC_CANCELLED
                | GRPC_UNKNOWN
                | GRPC_DEADLINE_EXCEEDED
                | GRPC_UNIMPLEMENTED
                | GRPC_INTERNAL
                | GRPC_UNAVAILABLE,
            ..
        } => UNREACHABLE,
        _ => OTHER,
    }
}
