//! The command as a child, in a process group of its own.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{self, Command, ExitStatus};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::signal::unix::{self, SignalKind};

/// The process group of the child.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: Pid,
    /// Once the child is reaped, the system may give its id to another process.
    reaped: Mutex<bool>,
}

impl Group {
    /// Sends a signal to the whole group. An empty group is no error. Returns false if all of its processes belong to
    /// another user, as under `sudo`.
    pub(crate) fn signal(&self, signal: Signal) -> bool {
        let reaped = self.reaped.lock().unwrap_or_else(PoisonError::into_inner);
        *reaped || kill_process_group(self.id, signal) != Err(Errno::PERM) || self.has_ended()
    }

    /// Some systems do not let anybody signal a group that has ended.
    fn has_ended(&self) -> bool {
        let ended = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        matches!(waitid(WaitId::Pid(self.id), ended), Ok(Some(_)))
    }
}

pub(crate) struct Child {
    process: process::Child,
    pub(crate) group: Arc<Group>,
    news: unix::Signal,
}

/// What has become of a child.
pub(crate) enum Change {
    /// It has ended, and can be reaped.
    Ended,
    /// This signal has stopped it.
    Stopped(Signal),
}

impl Child {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Self> {
        let news = unix::signal(SignalKind::child())?;
        let process = command.process_group(0).spawn()?;
        let id = Pid::from_child(&process);
        Ok(Self { process, group: Arc::new(Group { id, reaped: Mutex::new(false) }), news })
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
                Some(_) => return Ok(Change::Ended),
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
