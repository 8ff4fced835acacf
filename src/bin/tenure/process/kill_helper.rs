//! A second process that kills the command's processes if `tenure` itself is killed or stopped.
//!
//! 1. The kernel's parent-death signal reaches only the command, not its children, and only if `tenure` dies. The
//!    helper gets every renewal through a pipe. If the pipe closes, or if no renewal arrives in time, it kills the
//!    processes.
//! 2. The command starts only when the helper has its own session, and has blocked its signals. Until then, whatever
//!    ends `tenure` can end the helper, too.
//! 3. The command also waits at a [gate](super::gate) until its group and its first deadline are in the pipe. Without
//!    the group, the helper could kill a parent, and miss the work below it that has lost the mark.
//! 4. If `tenure` is killed, the helper ends after the last process of the command.

use std::env;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::process::{Child, ChildStdin, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::SigSet;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, setsid};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::ChildStderr;
use tokio::time::timeout;

use super::descendants::Descendants;
use super::launcher;

const ASKED: &str = "__guard-group";

/// What the helper writes to its standard error when it is ready. Warnings of the dynamic linker may come before it.
const READY: u8 = 0;

/// How long a hold waits for that.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest pause between two checks whether killed processes have ended.
const EXIT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The helper as `tenure` sees it. Dropping this ends it, without a signal to the command.
pub(crate) struct KillHelper {
    process: Child,
    pipe: ChildStdin,
}

impl KillHelper {
    /// Returns when the helper is ready. It keeps `kept` open for as long as it lives. Dropping the future ends it.
    pub(crate) async fn start(descendants: &Descendants, kept: Option<File>) -> io::Result<Self> {
        let mut command = launcher::this_program()?;
        command.arg(ASKED).arg(descendants.session.to_string()).args(descendants.mark.map(|mark| mark.to_string()));
        command.stdin(Stdio::piped()).stdout(kept.map_or_else(Stdio::null, Stdio::from)).stderr(Stdio::piped());
        launcher::set_terminal_stops(true);
        let mut process = command.spawn()?;
        let pipe = process.stdin.take().expect("it is piped");
        let stderr = process.stderr.take().expect("it is piped");
        let helper = Self { process, pipe };
        // If the helper was stopped, the watchdog must not wait for it.
        ioctl_fionbio(&helper.pipe, true)?;
        until_ready(ChildStderr::from_std(stderr)?).await?;
        Ok(helper)
    }

    /// Lets the helper kill the command, whose group this is, after `time`, unless this is called again before. If
    /// somebody has killed the helper, `tenure` continues without it.
    pub(crate) fn allow(&mut self, group: Pid, time: Duration) {
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let _ = self.pipe.write_all(&[&group.as_raw_nonzero().get().to_le_bytes()[..], &millis.to_le_bytes()].concat());
    }
}

impl Drop for KillHelper {
    fn drop(&mut self) {
        // Before the pipe closes.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn until_ready(stderr: ChildStderr) -> io::Result<()> {
    let mut stderr = BufReader::new(stderr);
    let mut written = Vec::new();
    // Second by second, so that the time does not count for which this process is stopped.
    for _ in 0..READY_TIMEOUT.as_secs() {
        match timeout(Duration::from_secs(1), stderr.read_until(READY, &mut written)).await {
            Ok(Ok(_)) if written.ends_with(&[READY]) => return Ok(()),
            Ok(Ok(_)) => return Err(io::Error::other("the kill helper has ended before it was ready")),
            Ok(Err(error)) => return Err(error),
            Err(_) => {}
        }
    }
    Err(io::Error::other(format!("the kill helper is not ready after {READY_TIMEOUT:?}")))
}

/// Runs the helper, if this process was started as one.
pub(crate) fn run_if_asked() -> Option<u8> {
    let mut args = env::args_os().skip(1);
    if args.next()? != ASKED {
        return None;
    }
    // Neither a signal for all processes of a service, nor Ctrl-C, nor a `tenure` further up is to end the helper.
    let _ = SigSet::all().thread_block();
    let _ = setsid();
    let session = args.next()?.to_str()?.parse().ok()?;
    let mark = args.next().and_then(|mark| mark.to_str()?.parse().ok());
    // Does not use `Stdin`, which would buffer what it reads.
    let pipe = io::stdin().as_fd().try_clone_to_owned().ok()?;
    let mut descendants = Descendants { mark, session, ..Descendants::unmarked() };
    let _ = io::stderr().write_all(&[READY]);
    guard(&mut descendants, pipe.into());
    descendants.kill();
    let mut pause = Duration::from_micros(250);
    while !descendants.have_ended() {
        thread::sleep(pause);
        pause = EXIT_POLL_INTERVAL.min(pause * 5 / 4);
    }
    Some(0)
}

/// Kills the processes if their time is over. Returns when `tenure` has ended.
fn guard(descendants: &mut Descendants, mut pipe: File) {
    let mut until: Option<Instant> = None;
    loop {
        // The command dies with `tenure`, and its steps then have no parent.
        let pause = descendants.remember_steps();
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let timeout = left.and_then(|left| Timespec::try_from(left.min(pause)).ok());
        match poll(&mut [PollFd::new(&pipe, PollFlags::IN)], timeout.as_ref()) {
            Err(rustix::io::Errno::INTR) => {}
            Ok(0) if left > Some(pause) => {}
            Ok(0) => {
                descendants.kill();
                until = None;
            }
            _ => {
                let mut message = [0; 12];
                let Ok(()) = pipe.read_exact(&mut message) else { return };
                let [a, b, c, d, millis @ ..] = message;
                descendants.group = Pid::from_raw(i32::from_le_bytes([a, b, c, d]));
                until = Instant::now().checked_add(Duration::from_millis(u64::from_le_bytes(millis)));
            }
        }
    }
}
