//! A second process that kills the command's group if `tenure` itself is killed or stopped.
//!
//! The kernel's parent-death signal reaches only the command, not its children, and only if `tenure` dies. The helper
//! gets every renewal through a pipe. If the pipe closes, or if no renewal arrives in time, it kills the group.

use std::env;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, Signal, kill_process_group};

use super::child::ProcessGroup;
use super::launcher;

const ASKED: &str = "__guard-group";

/// The helper as `tenure` sees it. Dropping this ends it, without a signal to the group.
pub(crate) struct KillHelper {
    process: Child,
    pipe: ChildStdin,
}

impl KillHelper {
    pub(crate) fn start(group: &ProcessGroup) -> io::Result<Self> {
        let mut command = launcher::this_program()?;
        command.arg(ASKED).arg(group.id.as_raw_nonzero().to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // In a process group of its own, the helper does not get Ctrl-C.
        let mut process = command.process_group(0).spawn()?;
        let pipe = process.stdin.take().expect("it is piped");
        // If the helper was stopped, the watchdog must not wait for it.
        ioctl_fionbio(&pipe, true)?;
        Ok(Self { process, pipe })
    }

    /// Lets the helper kill the group after `time`, unless this is called again before. If somebody has killed the
    /// helper, `tenure` continues without it.
    pub(crate) fn allow(&mut self, time: Duration) {
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let _ = self.pipe.write_all(&millis.to_le_bytes());
    }
}

impl Drop for KillHelper {
    fn drop(&mut self) {
        // Before the pipe closes.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs the helper, if this process was started as one.
pub(crate) fn run_if_asked() -> Option<u8> {
    let mut args = env::args_os().skip(1);
    if args.next()? != ASKED {
        return None;
    }
    let group = args.next()?.to_str()?.parse().ok().and_then(Pid::from_raw)?;
    // Does not use `Stdin`, which would buffer what it reads.
    let pipe = io::stdin().as_fd().try_clone_to_owned().ok()?;
    guard(group, pipe.into());
    Some(0)
}

fn guard(group: Pid, mut pipe: File) {
    let mut until: Option<Instant> = None;
    loop {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let timeout = left.and_then(|left| Timespec::try_from(left).ok());
        match poll(&mut [PollFd::new(&pipe, PollFlags::IN)], timeout.as_ref()) {
            Err(rustix::io::Errno::INTR) => {}
            Ok(0) => {
                let _ = kill_process_group(group, Signal::KILL);
                until = None;
            }
            _ => {
                let mut millis = [0; 8];
                if pipe.read_exact(&mut millis).is_err() {
                    let _ = kill_process_group(group, Signal::KILL);
                    return;
                }
                until = Instant::now().checked_add(Duration::from_millis(u64::from_le_bytes(millis)));
            }
        }
    }
}
