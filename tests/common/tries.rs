//! The answer of a try, for tests in which the lock may be taken.

use tenure::{Error, Result};

pub(crate) trait IfFree<T> {
    /// Returns `None` for [`Error::NotFree`]. Every other error stays one.
    fn if_free(self) -> Result<Option<T>>;
}

impl<T> IfFree<T> for Result<T> {
    fn if_free(self) -> Result<Option<T>> {
        match self {
            Err(Error::NotFree { .. }) => Ok(None),
            tried => tried.map(Some),
        }
    }
}
