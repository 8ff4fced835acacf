//! Decides who gets a request to end beside the command's group, and when. Plain data: the processes are an argument.
//!
//! 1. A process that starts another group, as a supervisor does, ends that group in its own time. So such a group gets
//!    SIGTERM only after the command has ended, and when no parent of its members lives in another group.
//! 2. `timeout` is the exception. It makes its group by itself, and the shell that waits for it passes nothing on.
//! 3. A `tenure` below the command surely passes the request on, so the group of its command does not get it again.
//! 4. A process that ignored the request gets SIGTERM after the command. One that has begun to ignore it since is
//!    cleaning up.

use std::collections::{HashMap, HashSet};

use rustix::process::{Pid, Signal};

use super::stat::Descendant;

/// Who has got a request to end.
#[derive(Debug, Default)]
pub(super) struct Reached {
    groups: HashSet<i32>,
    /// Who has ignored all requests. `None` before the first one.
    ignoring: Option<HashSet<Pid>>,
}

impl Reached {
    /// Notes that the command's group gets `signal`. Returns the other processes that have to get it at once.
    pub(super) fn request<'a>(&mut self, signal: Signal, living: &'a [Descendant]) -> Vec<&'a Descendant> {
        let ignoring = living.iter().filter(|process| process.ignores(signal)).map(|process| process.id);
        let ignoring = ignoring.filter(|id| self.ignoring.as_ref().is_none_or(|before| before.contains(id))).collect();
        self.ignoring = Some(ignoring);
        let served = living.iter().filter(|process| process.is_in_group || process.is_child_of_tenure());
        let served: HashSet<_> = served.map(|process| process.group).collect();
        let is_in_group = |id| living.iter().any(|process| Some(process.id) == id && process.is_in_group);
        let timeouts = living.iter().filter(|process| process.is_timeout && is_in_group(process.parent));
        let timeouts: HashSet<_> =
            timeouts.map(|process| process.group).filter(|group| !served.contains(group)).collect();
        self.groups.extend(served.union(&timeouts));
        living.iter().filter(|process| timeouts.contains(&process.group)).collect()
    }

    pub(super) fn has_request(&self) -> bool {
        self.ignoring.is_some()
    }

    /// After the end of the command, returns the processes that have to get SIGTERM now. It returns none of them again.
    pub(super) fn take_due<'a>(&mut self, living: &'a [Descendant]) -> Vec<&'a Descendant> {
        let groups: HashMap<_, _> = living.iter().map(|process| (process.id, process.group)).collect();
        let has_supervisor = |process: &&Descendant| {
            process.parent.and_then(|parent| groups.get(&parent)).is_some_and(|group| *group != process.group)
        };
        let supervised: HashSet<_> = living.iter().filter(has_supervisor).map(|process| process.group).collect();
        let ignoring = self.ignoring.get_or_insert_default();
        let is_due = |process: &&Descendant| {
            if self.groups.contains(&process.group) {
                ignoring.contains(&process.id)
            } else {
                !supervised.contains(&process.group)
            }
        };
        let due: Vec<_> = living.iter().filter(is_due).collect();
        for process in &due {
            self.groups.insert(process.group);
            ignoring.remove(&process.id);
        }
        due
    }
}
