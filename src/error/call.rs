//! Why one call to etcd has failed.

use super::status::{OVERLOAD, Verdict, is_abandoned, is_timeout_of_client, is_without_effect, verdict, was_too_large};
use super::text::explain;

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

    /// Returns what etcd, a proxy or the connection has said, for people.
    pub(crate) fn answer(&self) -> String {
        match self {
            Self::TimedOut => self.to_string(),
            Self::Etcd(error) => explain(error),
        }
    }

    /// Returns whether it is proved that etcd has not applied the request, and never will.
    pub(crate) fn is_without_effect(&self) -> bool {
        matches!(self, Self::Etcd(error) if is_without_effect(error))
    }

    /// Returns whether it is proved that the request is too large for etcd.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Etcd(etcd_client::Error::GRpcStatus(status)) if was_too_large(status))
    }

    /// Returns whether etcd has refused the request because it cannot keep up.
    pub(crate) fn is_overload(&self) -> bool {
        matches!(self, Self::Etcd(etcd_client::Error::GRpcStatus(status)) if status.message() == OVERLOAD)
    }

    /// Returns whether the request was probably lost, with its member or on its way to etcd's leader.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self, Self::Etcd(etcd_client::Error::GRpcStatus(status)) if is_abandoned(status))
    }

    /// Returns whether the time limit of the client's own options has passed.
    pub(crate) fn is_timeout_of_client(&self) -> bool {
        matches!(self, Self::Etcd(etcd_client::Error::GRpcStatus(status)) if is_timeout_of_client(status))
    }

    /// Returns whether the request may still take effect. With "no space", etcd is done with it one way or the other.
    pub(crate) fn may_come_late(&self) -> bool {
        !self.is_without_effect() && self.verdict() != Verdict::Exhausted
    }
}
