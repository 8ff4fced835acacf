//! Keeps an explanation from standing twice where an error is printed with its causes. tonic prints the `Debug` of a
//! status's cause.

use std::error::Error as _;
use std::fmt;
use std::sync::Arc;

use tonic::Status;

use super::remark::Remark;
use super::status::Unsent;

/// A status whose cause the error in front of it has already told.
#[derive(thiserror::Error)]
#[error(transparent)]
struct Explained(Status);

impl fmt::Debug for Explained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// Takes our own explanation out of the text of `error`. Its code, its message and its causes stay.
pub(super) fn without_explanation(mut error: etcd_client::Error) -> etcd_client::Error {
    if let etcd_client::Error::GRpcStatus(status) = &mut error
        && status.source().is_some_and(|cause| cause.is::<Remark>() || cause.is::<Unsent>())
    {
        status.set_source(Arc::new(Explained(status.clone())));
    }
    error
}
