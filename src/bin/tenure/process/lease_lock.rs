//! Keeps the file in the lease directory locked while the command's processes live. If `tenure` is killed, its own lock
//! ends before they do.
//!
//! 1. The kill helper has a lock, because programs may close the descriptors that they inherit.
//! 2. The command inherits another, because the helper may be killed together with `tenure`.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use rustix::io::{FdFlags, fcntl_setfd};

use crate::evidence;

/// Takes a further lock on the file of `lease`. Returns `None` if the lease has no file.
pub(crate) fn take(dir: Option<&Path>, lease: i64) -> io::Result<Option<File>> {
    let Some(dir) = dir else { return Ok(None) };
    let path = evidence::path_of(dir, lease);
    let opened = if cfg!(target_os = "linux") { reopen(&path) } else { evidence::open(&path) };
    let file = match opened {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    evidence::try_lock_shared(&file)?;
    Ok(Some(file))
}

/// Opens the file that the session has open under the name of `path`, wherever somebody has moved it since.
fn reopen(path: &Path) -> io::Result<File> {
    let descriptors = Path::new("/proc/self/fd");
    let is_it = |link: &Path| link.read_link().is_ok_and(|target| target.file_name() == path.file_name());
    for link in fs::read_dir(descriptors)? {
        let link = link?.path();
        if !is_it(&link) {
            continue;
        }
        // The session also opens the file for a moment when it reaps. That number may stand for another file by now.
        match File::open(&link) {
            Ok(file) if is_it(&descriptors.join(file.as_raw_fd().to_string())) => return Ok(file),
            Err(error) if is_it(&link) => return Err(error),
            _ => {}
        }
    }
    Err(ErrorKind::NotFound.into())
}

/// The same, for the processes that start before the result is dropped.
pub(crate) fn inheritable(dir: Option<&Path>, lease: i64) -> io::Result<Option<File>> {
    let file = take(dir, lease)?;
    if let Some(file) = &file {
        fcntl_setfd(file, FdFlags::empty())?;
    }
    Ok(file)
}
