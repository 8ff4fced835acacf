//! Finds and signals the processes of the command: its descendants, except those with a session of their own.
//!
//! 1. The command's group is not enough, because `timeout` and shells with job control make groups of their own.
//! 2. The ids of parents are not enough either. A process forgets a parent that has ended, and a subreaper would take
//!    its knowledge along if it were killed. So on Linux the command gets a random *mark*, which all descendants inherit.
//! 3. The mark is the soft limit `RLIMIT_LOCKS`, which has had no effect since Linux 2.4. Unlike a variable or an open
//!    file, programs do not clear it, and everybody may read it.
//! 4. A `tenure` below the command gives its own command another mark, and ends those processes itself.
//! 5. Without Linux's `/proc`, the processes are the group.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use nix::unistd::{self, getsid};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group, test_kill_process_group};

/// What tells the processes of one command from all others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Descendants {
    /// `None` until the command has started.
    pub(crate) group: Option<Pid>,
    /// `None` if only the group counts.
    pub(crate) mark: Option<usize>,
    /// In a PID namespace it is 0 for a session from outside.
    pub(crate) session: i32,
}

/// A process that lives.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Descendant {
    pub(crate) id: Pid,
    pub(crate) parent: Option<Pid>,
    pub(crate) group: i32,
    /// Its group is that of the command.
    pub(crate) is_in_group: bool,
    /// It is the program `timeout`.
    pub(crate) is_timeout: bool,
    /// One bit for each signal.
    ignored: u64,
}

impl Descendants {
    /// For a command that is yet to start, and of which only the group counts.
    pub(crate) fn unmarked() -> Self {
        Self { group: None, mark: None, session: getsid(None).map_or(0, unistd::Pid::as_raw) }
    }

    /// For a command that is yet to start.
    pub(crate) fn marked() -> Self {
        Self { mark: Some(fastrand::usize(usize::MAX / 4..usize::MAX / 2)), ..Self::unmarked() }
    }

    /// Sends a signal to the group alone. An empty group is no error. Returns false if all of its processes belong to
    /// another user, as under `sudo`.
    pub(crate) fn signal_group(&self, signal: Signal) -> bool {
        self.group.is_none_or(|group| kill_process_group(group, signal) != Err(Errno::PERM))
    }

    /// Sends all of them SIGKILL, also those that start meanwhile.
    pub(crate) fn kill(&self) {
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
        // The `/proc` of another PID namespace has other ids.
        if !fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&getpid().as_raw_nonzero().to_string())) {
            return Vec::new();
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let in_session = all.filter(|&id| getsid(Some(unistd::Pid::from_raw(id))).map(i32::from) == Ok(self.session));
        in_session.filter_map(|id| self.find(id)).collect()
    }

    fn find(&self, id: i32) -> Option<Descendant> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        let process = Descendant::parse(&String::from_utf8_lossy(&stat), self.group)?;
        (process.is_in_group || self.mark.is_some_and(|mark| mark_of(id) == Some(mark))).then_some(process)
    }
}

impl Descendant {
    /// Reads `/proc/PID/stat`. A process that has ended is `None` even if nobody reaps it, as in many containers.
    fn parse(stat: &str, group: Option<Pid>) -> Option<Self> {
        let (id, _) = stat.split_once(' ')?;
        let (up_to_name, after_name) = stat.rsplit_once(") ")?;
        // By the numbers that proc(5) gives them.
        let field = |number: usize| after_name.split(' ').nth(number - 3);
        // The state is that of the first thread.
        if matches!(field(3)?, "Z" | "X") && matches!(field(20)?, "0" | "1") {
            return None;
        }
        let own_group = field(5)?.parse::<i32>().ok()?;
        Some(Self {
            id: Pid::from_raw(id.parse().ok()?)?,
            parent: Pid::from_raw(field(4)?.parse().ok()?),
            group: own_group,
            is_timeout: up_to_name.ends_with(" (timeout"),
            is_in_group: group.is_some_and(|group| group.as_raw_nonzero().get() == own_group),
            ignored: field(33)?.parse().ok()?,
        })
    }

    pub(crate) fn is_child_of_tenure(&self) -> bool {
        let program = |id: Pid| fs::read_link(format!("/proc/{}/exe", id.as_raw_nonzero())).ok();
        self.parent.and_then(program).is_some_and(|parent| Some(parent) == program(getpid()))
    }

    pub(crate) fn ignores(&self, signal: Signal) -> bool {
        self.ignored & (1 << (signal.as_raw() - 1)) != 0
    }

    /// Sends a signal that ends programs. A stopped process must be continued, otherwise it cannot end.
    pub(crate) fn tell(&self, signal: Signal) {
        for signal in [signal, Signal::CONT] {
            let _ = kill_process(self.id, signal);
        }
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

fn mark_of(id: i32) -> Option<usize> {
    let limits = fs::read_to_string(format!("/proc/{id}/limits")).ok()?;
    limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(state: &str, threads: u32) -> Option<Descendant> {
        let stat = format!("7 (a) Z (b) {state} 1 5 {}{threads} {}2 0", "0 ".repeat(14), "0 ".repeat(12));
        Descendant::parse(&stat, Pid::from_raw(5))
    }

    #[test]
    fn a_process_lives_until_its_last_thread_has_ended() {
        let parent = Pid::from_raw(1);
        let living = Pid::from_raw(7).map(|id| Descendant {
            id,
            parent,
            group: 5,
            is_in_group: true,
            is_timeout: false,
            ignored: 2,
        });
        assert_eq!(parse("S", 1), living);
        assert_eq!(parse("Z", 2), living);
        assert_eq!(parse("Z", 1), None);
    }
}
