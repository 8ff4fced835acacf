//! Finds and signals the processes of the command: its descendants, except daemons.
//!
//! 1. The command's group is not enough, because `timeout` and shells with job control make groups of their own.
//! 2. The ids of parents are not enough either. A process forgets a parent that has ended, and a subreaper would take
//!    its knowledge along if it were killed. So on Linux the command gets a random *mark*, which all descendants
//!    inherit.
//! 3. The mark is the soft limit `RLIMIT_LOCKS`, which has had no effect since Linux 2.4. Unlike a variable or an open
//!    file, programs do not clear it, and everybody may read it.
//! 4. A `tenure` below the command gives its own command another mark, and ends those processes itself.
//! 5. [`Steps`] finds those that have lost the mark, or have a session of their own and are no daemons.
//! 6. Without Linux's `/proc`, the processes are the group.

use std::cell::RefCell;
use std::collections::HashSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::unistd::{self, getsid};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group, test_kill_process_group};

use super::stat::Descendant;
use super::steps::Steps;

/// How often the steps of a running command are looked for.
pub(super) const STEPS_INTERVAL: Duration = Duration::from_millis(100);

/// What tells the processes of one command from all others.
#[derive(Debug)]
pub(crate) struct Descendants {
    /// `None` until the command has started.
    pub(crate) group: Option<Pid>,
    /// `None` if only the group counts.
    pub(crate) mark: Option<usize>,
    /// In a PID namespace it is 0 for a session from outside.
    pub(crate) session: i32,
    pub(super) steps: RefCell<Steps>,
}

impl Descendants {
    /// For a command that is yet to start, and of which only the group counts.
    pub(crate) fn unmarked() -> Self {
        Self {
            group: None,
            mark: None,
            session: getsid(None).map_or(0, unistd::Pid::as_raw),
            steps: RefCell::default(),
        }
    }

    /// For a command that is yet to start.
    pub(crate) fn marked() -> Self {
        // Other generators start from the clock, which two processes can read in the same tick.
        let random = getrandom::u64().expect("the system has random numbers") as usize;
        Self { mark: Some(usize::MAX / 4 + random / 4), ..Self::unmarked() }
    }

    /// Sends a signal to the group alone. An empty group is no error. Returns false if all of its processes belong to
    /// another user, as under `sudo`.
    pub(crate) fn signal_group(&self, signal: Signal) -> bool {
        self.group.is_none_or(|group| kill_process_group(group, signal) != Err(Errno::PERM))
    }

    /// Sends all of them SIGKILL, also those that start meanwhile.
    pub(crate) fn kill(&self) {
        // While their parents live.
        self.find_steps();
        self.signal_group(Signal::KILL);
        let mut killed = HashSet::new();
        loop {
            let before = killed.len();
            for process in self.living() {
                if kill_process(process.id, Signal::KILL) != Err(Errno::PERM) {
                    killed.insert(process.id);
                }
            }
            if killed.len() == before {
                return;
            }
        }
    }

    /// Returns whether none of them is seen to live.
    pub(crate) fn have_ended(&self) -> bool {
        if cfg!(target_os = "macos") {
            // It refuses if all have ended.
            return self.group.is_none_or(|group| test_kill_process_group(group).is_err());
        }
        // One list misses a process whose parent starts it and ends while the list is read.
        self.living().is_empty() && self.living().is_empty()
    }

    /// Lists them, where the system can.
    pub(crate) fn living(&self) -> Vec<Descendant> {
        if !has_own_proc() {
            return Vec::new();
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let in_session = all.filter(|&id| getsid(Some(unistd::Pid::from_raw(id))).map(i32::from) == Ok(self.session));
        let mut living: Vec<_> = in_session.filter_map(|id| self.find(id)).collect();
        self.find_steps();
        let known: HashSet<_> = living.iter().map(|process| process.id).collect();
        living.extend(self.steps.borrow().found.iter().filter(|step| !known.contains(&step.id)).cloned());
        living
    }

    /// Remembers the steps of a command that runs, in case their parents are killed. Returns when to do so again:
    /// later, if there are many processes.
    pub(crate) fn remember_steps(&self) -> Duration {
        let begun = Instant::now();
        self.find_steps();
        self.steps.borrow_mut().forget_finished(self.session);
        (100 * begun.elapsed()).clamp(STEPS_INTERVAL, 10 * STEPS_INTERVAL)
    }

    /// Returns the processes that may be steps or daemons.
    pub(crate) fn spared(&self) -> Vec<Pid> {
        self.steps.borrow().spared.iter().map(|process| process.id).collect()
    }

    fn find_steps(&self) {
        if let Some(group) = self.group.filter(|_| self.mark.is_some() && has_own_proc()) {
            self.steps.borrow_mut().update(group);
        }
    }

    fn find(&self, id: i32) -> Option<Descendant> {
        let process = Descendant::read(Pid::from_raw(id)?, self.group)?;
        (process.is_in_group || self.mark.is_some_and(|mark| mark_of(id) == Some(mark))).then_some(process)
    }
}

/// Marks this process and all that it will start. Under a hard limit this fails, and only the group counts.
#[cfg(target_os = "linux")]
pub(crate) fn set_mark(mark: usize) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let _ = setrlimit(Resource::Locks, Rlimit { current: Some(mark as u64), ..getrlimit(Resource::Locks) });
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn set_mark(_: usize) {}

/// The `/proc` of another PID namespace has other ids.
fn has_own_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&getpid().as_raw_nonzero().to_string()))
}

fn mark_of(id: i32) -> Option<usize> {
    let limits = fs::read_to_string(format!("/proc/{id}/limits")).ok()?;
    limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?.split_whitespace().next()?.parse().ok()
}
