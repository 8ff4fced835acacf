//! Keeps the launcher from becoming the command until the kill helper knows the command's group and its deadline.
//!
//! 1. The gate is a pair of sockets. One byte opens it. If it closes without that byte, the command never runs.
//! 2. The launcher gets its end as a number. It needs neither `/dev/fd`, which a system may lack, nor unsafe code.
//! 3. The command inherits neither end.

use std::io::{self, Write as _};
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};
use nix::unistd::close;
use rustix::io::{FdFlags, fcntl_setfd};

/// The gate as `tenure` sees it. Dropping this shuts it for good.
pub(crate) struct Gate(UnixStream);

impl Gate {
    /// Returns the gate and the launcher's end. Processes inherit that end if they start before it is dropped.
    pub(crate) fn new() -> io::Result<(Self, OwnedFd)> {
        let (ours, launchers) = UnixStream::pair()?;
        fcntl_setfd(&launchers, FdFlags::empty())?;
        Ok((Self(ours), launchers.into()))
    }

    pub(crate) fn open(mut self) {
        // The launcher may have been killed.
        let _ = self.0.write_all(&[0]);
    }
}

/// Waits in the launcher, and closes its `end`. Returns whether the gate has opened.
pub(crate) fn wait(end: RawFd) -> io::Result<bool> {
    let received = loop {
        match recv(end, &mut [0], MsgFlags::empty()) {
            Err(Errno::EINTR) => {}
            received => break received?,
        }
    };
    let _ = close(end);
    Ok(received == 1)
}
