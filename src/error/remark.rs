//! What the caller knows about a refusal that etcd's words leave out. The code and the words stay as they are, because
//! decisions read them.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

use tonic::Status;

#[derive(thiserror::Error)]
#[error("{text}")]
pub(super) struct Remark {
    text: String,
    /// The status as it came.
    source: Status,
}

/// tonic prints this in the text of a status.
impl fmt::Debug for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Returns `status` with a `text` that is shown behind its own words.
pub(crate) fn with_remark(status: Status, text: String) -> Status {
    let mut remarked = Status::new(status.code(), status.message());
    remarked.set_source(Arc::new(Remark { text, source: status }));
    remarked
}

pub(super) fn remark_of(status: &Status) -> Option<&str> {
    Some(&status.source()?.downcast_ref::<Remark>()?.text)
}
