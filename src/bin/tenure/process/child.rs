//! The command as a child, in a process group of its own.

use std::fs;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{self, Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process_group, waitid};
use tokio::signal::unix::{self, SignalKind};

use super::signals::ENDING;
use super::terminal;

/// The process group of the child.
#[derive(Debug)]
pub(crate) struct ProcessGroup {
    pub(crate) id: Pid,
    /// Once the child is reaped, the system may give its id to another process.
    reaped: Mutex<bool>,
    told_to_end: AtomicBool,
}

impl ProcessGroup {
    /// Sends a signal to the whole group. An empty group is no error. Returns false if all of its processes belong to
    /// another user, as under `sudo`.
    pub(crate) fn signal(&self, signal: Signal) -> bool {
        if ENDING.contains(&signal) {
            self.mark_told_to_end();
        }
        let reaped = self.reaped.lock().unwrap_or_else(PoisonError::into_inner);
        *reaped || kill_process_group(self.id, signal) != Err(Errno::PERM) || self.has_ended()
    }

    /// Records that a signal has told the group to end, from whomever it came.
    pub(crate) fn mark_told_to_end(&self) {
        self.told_to_end.store(true, Ordering::SeqCst);
    }

    pub(crate) fn was_told_to_end(&self) -> bool {
        self.told_to_end.load(Ordering::SeqCst)
    }

    /// Returns whether one of its processes is seen to live. One that has ended does not count, even if nobody reaps it:
    /// many containers have no process that does so.
    pub(crate) fn is_alive(&self) -> bool {
        if cfg!(target_os = "macos") {
            // It refuses if all have ended.
            return test_kill_process_group(self.id).is_ok();
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let processes = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        processes.filter(|&process| terminal::group_of(Some(process)) == Some(self.id)).any(lives)
    }

    /// Some systems do not let anybody signal a group that has ended.
    fn has_ended(&self) -> bool {
        let ended = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        matches!(waitid(WaitId::Pid(self.id), ended), Ok(Some(_)))
    }
}

/// Returns whether a process exists and is no zombie.
fn lives(process: Pid) -> bool {
    let status = fs::read(format!("/proc/{}/status", process.as_raw_nonzero())).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let state = status.lines().find_map(|line| line.strip_prefix("State:"));
    state.is_some_and(|state| !state.trim_start().starts_with(['Z', 'X']))
}

pub(crate) struct Child {
    process: process::Child,
    pub(crate) group: Arc<ProcessGroup>,
    news: unix::Signal,
}

/// What has become of a child.
pub(crate) enum Change {
    /// It has ended, by this signal if there is one, and can be reaped.
    Ended(Option<Signal>),
    /// This signal has stopped it.
    Stopped(Signal),
}

impl Child {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        let news = unix::signal(SignalKind::child())?;
        let process = command.process_group(0).spawn()?;
        let id = Pid::from_child(&process);
        let group = Arc::new(ProcessGroup { id, reaped: Mutex::new(false), told_to_end: AtomicBool::new(false) });
        Ok(Self { process, group, news })
    }

    /// Waits until it has ended or was stopped. Dropping the future loses nothing.
    pub(crate) async fn change(&mut self) -> io::Result<Change> {
        loop {
            let child = WaitId::Pid(self.group.id);
            // Asks for both changes in one call. `waitid` for a stop alone fails if the child has already ended.
            let either = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
            match waitid(child.clone(), either)? {
                Some(status) if status.stopped() => {
                    // Takes the report, so that it comes only once. The child may have ended meanwhile.
                    let _ = waitid(child, WaitIdOptions::STOPPED | WaitIdOptions::NOHANG);
                    let signal = status.stopping_signal().and_then(Signal::from_named_raw);
                    return Ok(Change::Stopped(signal.unwrap_or(Signal::STOP)));
                }
                Some(status) => return Ok(Change::Ended(status.terminating_signal().and_then(Signal::from_named_raw))),
                None => {}
            }
            self.news.recv().await;
        }
    }

    /// How it ended. From here on its group cannot be signalled.
    pub(crate) fn reap(mut self) -> io::Result<ExitStatus> {
        *self.group.reaped.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.process.wait()
    }
}

/// Kills the child if nobody watches it any more.
impl Drop for Child {
    fn drop(&mut self) {
        if !*self.group.reaped.lock().unwrap_or_else(PoisonError::into_inner) {
            self.group.signal(Signal::KILL);
            let _ = self.process.wait();
        }
    }
}
