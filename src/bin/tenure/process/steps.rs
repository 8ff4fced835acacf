//! Finds the processes of the command that neither its group nor its mark shows, by their parents. Only on Linux.
//!
//! 1. A child in the session of its parent belongs where the parent does, also if `runuser` has reset its mark.
//! 2. A child in a session of its own is a *step* if its parent plainly waits for it, as `su -c` does: the parent is in
//!    `wait`, has no other child, and is no shell, which waits for its background jobs in the same way. Any other may
//!    be a daemon, and is spared.
//! 3. A process forgets a parent that has ended. So what was found is remembered, with its start time, since ids are
//!    used again.
//! 4. What a finished step has left in its session is a daemon from the next look on. Until then, the step may have
//!    ended by the same signal as the command.

use std::fs;
use std::path::Path;

use rustix::process::Pid;

use super::stat::Descendant;

/// Bounds the cost for a program with thousands of threads.
const THREAD_LIMIT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Steps {
    pub(super) found: Vec<Descendant>,
    pub(super) spared: Vec<Descendant>,
}

impl Steps {
    /// Looks below the command, whose id is that of its `group`, and below what was found before. Forgets what has
    /// ended.
    pub(super) fn update(&mut self, group: Pid) {
        let refresh = |known: &Descendant| Descendant::read(known.id, Some(group)).filter(|now| now.is(known));
        let mut parents: Vec<_> = self.found.iter().filter_map(refresh).collect();
        parents.extend(Descendant::read(group, Some(group)).filter(|command| command.is_in_group));
        self.spared = self.spared.iter().filter_map(refresh).collect();
        self.found.clear();
        while let Some(parent) = parents.pop() {
            if self.found.iter().any(|found| found.is(&parent)) {
                continue;
            }
            let children = children(parent.id).into_iter().filter_map(|id| Descendant::read(id, Some(group)));
            // A `tenure` ends its own.
            for child in children.filter(|child| child.parent == Some(parent.id) && !child.is_child_of_tenure()) {
                if child.session == parent.session || waits_for(&parent, &child) {
                    parents.push(child);
                } else if !self.spared.iter().any(|spared| spared.is(&child)) {
                    self.spared.push(child);
                }
            }
            self.found.push(parent);
        }
        self.spared.retain(|spared| !self.found.iter().any(|found| found.is(spared)));
    }

    /// Forgets the sessions of finished steps. A step that was interrupted is not finished until its parent has reaped
    /// it.
    pub(super) fn forget_finished(&mut self, session_of_command: i32) {
        let has_leader = |session: i32| Path::new(&format!("/proc/{session}")).exists();
        self.found.retain(|found| found.session == session_of_command || has_leader(found.session));
    }
}

fn waits_for(parent: &Descendant, child: &Descendant) -> bool {
    let is_only_child = || children(parent.id) == [child.id];
    let is_waiting =
        || fs::read(format!("/proc/{}/wchan", parent.id.as_raw_nonzero())).is_ok_and(|at| at == b"do_wait");
    // Twice, since the parent may start or reap another child meanwhile.
    !parent.may_be_shell() && is_only_child() && is_waiting() && is_only_child()
}

fn children(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero())).into_iter().flatten().flatten();
    let lists = threads.take(THREAD_LIMIT).filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    // A space follows each id.
    let listed: String = lists.collect();
    listed.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)).collect()
}
