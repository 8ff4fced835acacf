//! Keeps the file in the lease directory locked while the command's processes live. If `tenure` is killed, its own lock
//! ends before they do.
//!
//! 1. The kill helper has a lock, because programs may close the descriptors that they inherit.
//! 2. The command inherits another, because the helper may be killed together with `tenure`.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::io::{FdFlags, fcntl_setfd};

use crate::evidence;

/// Takes a further lock on the file of `lease`. Returns `None` if there is no file: then nobody can reap the lease.
pub(crate) fn take(dir: Option<&Path>, lease: i64) -> io::Result<Option<File>> {
    let Some(dir) = dir else { return Ok(None) };
    let file = match evidence::open(&evidence::path_of(dir, lease)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    evidence::try_lock_shared(&file)?;
    Ok(Some(file))
}

/// The same, for the processes that start before the result is dropped.
pub(crate) fn inheritable(dir: Option<&Path>, lease: i64) -> io::Result<Option<File>> {
    let file = take(dir, lease)?;
    if let Some(file) = &file {
        fcntl_setfd(file, FdFlags::empty())?;
    }
    Ok(file)
}
