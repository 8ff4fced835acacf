//! The command as a child, in a process group of its own.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{self, Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::Instant;

use super::descendants::Descendants;
use super::reached::Reached;
use super::stat::Descendant;
use crate::failure::{Exit, OTHER};

/// The child and its descendants, for the threads that signal them.
#[derive(Debug)]
pub(crate) struct Processes {
    /// The id of the child, and of its group.
    pub(crate) id: Pid,
    /// `None` once the child is reaped, because the system may give its id to another process.
    all: Mutex<Option<Descendants>>,
    end_request: OnceLock<EndRequest>,
    reached: Mutex<Reached>,
}

/// The first request to end that the child has got from this process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndRequest {
    pub(crate) signal: Signal,
    pub(crate) at: Instant,
}

impl Processes {
    /// Passes a signal on to the child's group.
    pub(crate) fn forward(&self, signal: Signal) {
        if let Some(all) = self.all().as_ref() {
            all.signal_group(signal);
        }
    }

    /// Tells the child's group to end. Returns false if the child belongs to another user, as under `sudo`.
    pub(crate) fn tell(&self, signal: Signal) -> bool {
        if !self.has_child_ended() {
            self.end_request.get_or_init(|| EndRequest { signal, at: Instant::now() });
        }
        let all = self.all();
        let Some(all) = all.as_ref() else { return true };
        // These come first, so that they see nothing that the processes do to clean up.
        let living = all.living();
        let beside_group = self.reached().request(signal, &living);
        // The group is told before the others. Otherwise a shell could see its step end, and begin the next one.
        let is_sent = all.signal_group(signal);
        all.signal_group(Signal::CONT);
        for process in beside_group {
            process.tell(signal);
        }
        // Some systems do not let anybody signal a group that has ended.
        is_sent || self.has_child_ended()
    }

    /// The terminal has sent `signal` to the child's group.
    pub(crate) fn typed(&self, signal: Signal) {
        let Some(living) = self.all().as_ref().map(Descendants::living) else { return };
        for process in self.reached().request(signal, &living) {
            process.tell(signal);
        }
    }

    pub(crate) fn end_request(&self) -> Option<EndRequest> {
        self.end_request.get().copied()
    }

    /// Returns whether the child's group has got a request to end, before or after the end of the child.
    pub(crate) fn were_told(&self) -> bool {
        self.reached().has_request()
    }

    /// After the end of the child, sends SIGTERM to the processes whose turn has come.
    pub(crate) fn tell_the_rest(&self) {
        let Some(living) = self.all().as_ref().map(Descendants::living) else { return };
        for process in self.reached().take_due(&living) {
            process.tell(Signal::TERM);
        }
    }

    pub(crate) fn kill(&self) {
        if let Some(all) = self.all().as_ref() {
            all.kill();
        }
    }

    pub(crate) fn have_ended(&self) -> bool {
        self.all().as_ref().is_none_or(Descendants::have_ended)
    }

    /// Returns when to call it again. After a request to end, all processes stay remembered.
    pub(crate) fn remember_steps(&self) -> Duration {
        self.all().as_ref().filter(|_| self.end_request().is_none()).map_or(Duration::MAX, Descendants::remember_steps)
    }

    /// Returns whether the child is known to ignore `signal`.
    pub(crate) fn ignores(&self, signal: Signal) -> bool {
        Descendant::read(self.id, None).is_some_and(|child| child.ignores(signal))
    }

    /// Returns the names of those that live, where the system shows them.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        let living = self.all().as_ref().map_or_default(Descendants::living);
        living.iter().filter_map(Descendant::name).collect()
    }

    pub(crate) fn spared(&self) -> Vec<Pid> {
        self.all().as_ref().map_or_default(Descendants::spared)
    }

    fn has_child_ended(&self) -> bool {
        let ended = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        matches!(waitid(WaitId::Pid(self.id), ended), Ok(Some(_)))
    }

    fn reached(&self) -> MutexGuard<'_, Reached> {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn all(&self) -> MutexGuard<'_, Option<Descendants>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct Child {
    process: process::Child,
    pub(crate) processes: Arc<Processes>,
    news: unix::Signal,
}

/// What has become of a child.
pub(crate) enum Change {
    /// It has ended in this way, and can be reaped.
    Ended(Exit),
    /// This signal has stopped it.
    Stopped(Signal),
}

impl Child {
    pub(crate) fn spawn(command: &mut Command, descendants: Descendants) -> io::Result<Self> {
        let news = unix::signal(SignalKind::child())?;
        let process = command.process_group(0).spawn()?;
        let id = Pid::from_child(&process);
        let all = Mutex::new(Some(Descendants { group: Some(id), ..descendants }));
        let processes = Arc::new(Processes { id, all, end_request: OnceLock::new(), reached: Mutex::default() });
        Ok(Self { process, processes, news })
    }

    /// Waits until it has ended or was stopped. Dropping the future loses nothing.
    pub(crate) async fn change(&mut self) -> io::Result<Change> {
        loop {
            let child = WaitId::Pid(self.processes.id);
            // Asks for both changes in one call. `waitid` for a stop alone fails if the child has already ended.
            let either = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
            match waitid(child.clone(), either)? {
                Some(status) if status.stopped() => {
                    // Takes the report, so that it comes only once. The child may have ended meanwhile.
                    let _ = waitid(child, WaitIdOptions::STOPPED | WaitIdOptions::NOHANG);
                    let signal = status.stopping_signal().and_then(Signal::from_named_raw);
                    return Ok(Change::Stopped(signal.unwrap_or(Signal::STOP)));
                }
                Some(status) => {
                    let code = status.exit_status().and_then(|code| u8::try_from(code).ok()).unwrap_or(OTHER);
                    return Ok(Change::Ended(status.terminating_signal().map_or(Exit::Code(code), Exit::Signal)));
                }
                None => {}
            }
            self.news.recv().await;
        }
    }

    /// How it ended. From here on its processes cannot be signalled.
    pub(crate) fn reap(mut self) -> io::Result<ExitStatus> {
        *self.processes.all() = None;
        self.process.wait()
    }
}

/// Kills the processes if nobody watches them any more.
impl Drop for Child {
    fn drop(&mut self) {
        let unreaped = self.processes.all().take();
        if let Some(all) = unreaped {
            all.kill();
            let _ = self.process.wait();
        }
    }
}
