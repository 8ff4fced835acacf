//! Finds the processes of the command that neither its group nor its mark shows, by their parents. Only on Linux.
//!
//! 1. A child in the session of its parent belongs where the parent does, also if `runuser` has reset its mark.
//! 2. A child in a session of its own is a *step* if its parent plainly waits for it, as `su -c` does: the parent is in `wait`, has
//!    no other child, and has not started it in the background. Any other may be a daemon, and is spared.
//! 3. A process forgets a parent that has ended. So what was found is remembered, with its start time, since ids are used again.

use std::fs;

use rustix::process::{Pid, Signal};

use super::stat::Descendant;

#[derive(Clone, Debug, Default)]
pub(super) struct Steps {
    pub(super) found: Vec<Descendant>,
    pub(super) spared: Vec<Descendant>,
}

impl Steps {
    /// Looks below the command, whose id is that of its `group`, and below what was found before. Forgets what has ended.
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

    /// Forgets all but the leaders of groups. While the command runs, the others may yet become daemons.
    pub(super) fn keep_leaders(&mut self) {
        self.found.retain(|found| found.group == found.id.as_raw_nonzero().get());
    }
}

fn waits_for(parent: &Descendant, child: &Descendant) -> bool {
    // A shell lets its background commands ignore these signals.
    let is_background = parent.is_shell() && (child.ignores(Signal::INT) || child.ignores(Signal::QUIT));
    let is_only_child = || children(parent.id) == [child.id];
    let is_waiting =
        || fs::read(format!("/proc/{}/wchan", parent.id.as_raw_nonzero())).is_ok_and(|at| at == b"do_wait");
    // Twice, since the parent may start or reap another child meanwhile.
    !is_background && is_only_child() && is_waiting() && is_only_child()
}

/// Returns the children of a process's first thread.
fn children(parent: Pid) -> Vec<Pid> {
    let listed =
        fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.as_raw_nonzero())).unwrap_or_default();
    listed.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)).collect()
}
