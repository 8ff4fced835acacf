//! Why one call to etcd has failed.

use super::status::{Verdict, verdict};

/// The error of a call that has a time limit.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The time limit passed without an answer. etcd may have applied the request, or may still apply it.
    #[error("no answer in time")]
    TimedOut,
    /// etcd, gRPC or the client has reported an error.
    #[error(transparent)]
    Etcd(#[from] etcd_client::Error),
}

impl CallError {
    /// Returns what the error means for the next call.
    pub(crate) fn verdict(&self) -> Verdict {
        match self {
            Self::TimedOut => Verdict::Unknown,
            Self::Etcd(error) => verdict(error),
        }
    }
}
