//! One process, as Linux shows it in `/proc`.

use std::fs;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, getpid, kill_process};

/// A process that lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Descendant {
    pub(crate) id: Pid,
    pub(crate) parent: Option<Pid>,
    pub(crate) group: i32,
    pub(crate) session: i32,
    /// In ticks since the boot.
    started: u64,
    /// Its group is that of the command.
    pub(crate) is_in_group: bool,
    /// It is the program `timeout`.
    pub(crate) is_timeout: bool,
    /// One bit for each signal.
    ignored: u64,
}

impl Descendant {
    /// `group` is that of the command.
    pub(super) fn read(id: Pid, group: Option<Pid>) -> Option<Self> {
        let stat = fs::read(format!("/proc/{}/stat", id.as_raw_nonzero())).ok()?;
        Self::parse(&String::from_utf8_lossy(&stat), group)
    }

    /// Returns whether this is the same process, and has not left its session since.
    pub(super) fn is(&self, other: &Self) -> bool {
        self.id == other.id && self.started == other.started && self.session == other.session
    }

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
            session: field(6)?.parse().ok()?,
            started: field(22)?.parse().ok()?,
            is_timeout: up_to_name.ends_with(" (timeout"),
            is_in_group: group.is_some_and(|group| group.as_raw_nonzero().get() == own_group),
            ignored: field(33)?.parse().ok()?,
        })
    }

    /// Returns the name that `ps` shows.
    pub(super) fn name(&self) -> Option<String> {
        let name = fs::read(format!("/proc/{}/comm", self.id.as_raw_nonzero())).ok()?;
        Some(String::from_utf8_lossy(&name).trim_end().to_owned())
    }

    /// Process 1 does not count. In a container it can be a `tenure`, and adopts orphans that it has not started.
    pub(crate) fn is_child_of_tenure(&self) -> bool {
        let parent = self.parent.filter(|parent| !parent.is_init());
        parent.and_then(program).is_some_and(|parent| Some(parent) == program(getpid()))
    }

    pub(super) fn may_be_shell(&self) -> bool {
        let endings = ["sh", "ksh93", "busybox", " (deleted)"];
        program(self.id).is_none_or(|program| endings.iter().any(|end| program.to_string_lossy().ends_with(end)))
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

fn program(id: Pid) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{}/exe", id.as_raw_nonzero())).ok()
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
            session: 0,
            started: 0,
            is_in_group: true,
            is_timeout: false,
            ignored: 2,
        });
        assert_eq!(parse("S", 1), living);
        assert_eq!(parse("Z", 2), living);
        assert_eq!(parse("Z", 1), None);
    }
}
