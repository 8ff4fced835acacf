//! Finds out from etcd's replies whether its history was rewound.
//!
//! A history is the sequence of revisions of one store. An operator rewinds it by restoring an older snapshot, or by
//! starting the cluster with an empty data directory. Keys and leases that were written since are gone then, keys that
//! were deleted since exist again, and revisions start over from a lower number. Nothing that the session knew is true
//! any more.
//!
//! # What proves it
//!
//! 1. A linearizable reply whose revision is lower than one that was known when its request was sent. Replies to
//!    requests that travelled together have no order among each other.
//! 2. A linearizable reply from another cluster: a restored snapshot mostly makes one.
//! 3. A state of the session's own keys that its requests cannot have caused: a key is older than its last write, a key
//!    exists before the session has written it, or a key exists that the session has deleted. This also finds a rewound
//!    history whose revisions are already higher than the old ones, because others wrote many keys or the snapshot was
//!    restored with `--bump-revision`. It is also a proof if a write leaves the revision of the session key unchanged.
//!
//! The session checks all three whenever it had to open its watch stream again, because etcd cannot change its history
//! without a restart.
//!
//! # What does not
//!
//! - A lower revision in a watch response, in the reply to a renewal or in a serializable read: the member may lag. A
//!   higher one counts, since no member is ahead of the history.
//! - One linearizable read with a lower revision. Before etcd 3.4.42 and 3.5.28, a member whose process was paused can
//!   answer from the past (etcd #20418). So such a read is repeated, and only the second reply counts.
//! - A reply to a request that was sent before the rewind was noticed: it may be the old history's.
//! - The raft term: a member that campaigns raises its own, and may lower it again.
//! - A missing key or lease: an operator may have deleted it. It is lost, but nothing else is.
//!
//! If a session has neither written nor read since the snapshot, everything that it knows is still true, and it
//! continues.
//!
//! A rewind to higher revisions can stay unnoticed if the session key is rewritten before the check reads it.
//!
//! A place in a queue does not rely on the proof: after every break of the watch stream it reads its own key and its
//! predecessors again before it may hold.

use crate::name::Revision;
use etcd_client::ResponseHeader;

/// What a session knows of the history that it is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// How often it was rewound.
    pub(crate) rewinds: u64,
    /// The id of the cluster, once there was a reply.
    cluster: Option<u64>,
    /// The highest revision of a linearizable reply.
    revision: Revision,
}

impl History {
    /// Takes a linearizable reply into account. `sent` is what was known when the request was sent. Returns whether the
    /// reply proves that the history was rewound.
    pub(crate) fn hear(&mut self, sent: &Self, cluster: u64, revision: Revision) -> bool {
        if sent.rewinds != self.rewinds {
            return false;
        }
        let is_other = sent.cluster.is_some_and(|known| known != cluster);
        if is_other || revision < sent.revision {
            self.rewind();
            self.cluster = Some(cluster);
            self.revision = revision;
            return true;
        }
        self.cluster = Some(cluster);
        self.revision = self.revision.max(revision);
        false
    }

    /// Returns whether a reply to a read, which was sent when this was known, may be from the past of the same history.
    pub(crate) fn may_be_older(&self, header: Option<&ResponseHeader>) -> bool {
        header.is_some_and(|header| self.cluster == Some(header.cluster_id()) && header.revision() < self.revision)
    }

    /// The id of the cluster, or 0 before the first reply.
    pub(crate) fn cluster(&self) -> u64 {
        self.cluster.unwrap_or_default()
    }

    /// Returns a revision that the history has reached.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Takes the revision of a member into account, which may lag. The stream that reported it was opened after
    /// `rewinds` rewinds. The member may have been left behind in the cluster of the former history. A proxy may not
    /// tell the cluster: then it is 0.
    pub(crate) fn reach(&mut self, rewinds: u64, cluster: u64, revision: Revision) {
        let is_same = cluster == 0 || self.cluster.is_none_or(|known| known == cluster);
        if rewinds == self.rewinds && is_same {
            self.revision = self.revision.max(revision);
        }
    }

    /// Something else than a revision has proved that the history was rewound.
    pub(crate) fn rewind(&mut self) {
        *self = Self { rewinds: self.rewinds + 1, cluster: None, revision: 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(revision: Revision) -> History {
        let mut history = History::default();
        assert!(!history.hear(&History::default(), 1, revision));
        history
    }

    #[test]
    fn a_lower_revision_or_another_cluster_proves_it() {
        for (cluster, revision) in [(1, 9), (2, 10), (2, 99)] {
            let mut history = at(10);
            let sent = history;
            assert!(history.hear(&sent, cluster, revision), "{cluster} {revision}");
            assert_eq!(history.rewinds, 1);
        }
    }

    #[test]
    fn replies_to_requests_that_travelled_together_prove_nothing() {
        let mut history = at(10);
        let sent = history;
        assert!(!history.hear(&sent, 1, 12));
        assert!(!history.hear(&sent, 1, 11));
        assert!(!history.hear(&history.clone(), 1, 12));
    }

    /// Otherwise the known revision would be too high for the new history, and its next reply would look like another
    /// rewind.
    #[test]
    fn a_member_that_was_left_in_the_old_cluster_is_ignored() {
        let mut history = at(10);
        let sent = history;
        assert!(history.hear(&sent, 2, 3));
        history.reach(1, 1, 11);
        assert_eq!(history.revision(), 3);
        history.reach(1, 2, 4);
        assert_eq!(history.revision(), 4);
    }

    /// For the same reason.
    #[test]
    fn a_late_reply_of_the_old_history_is_ignored() {
        let mut history = at(10);
        let sent = history;
        assert!(history.hear(&sent, 1, 3));
        assert!(!history.hear(&sent, 1, 11));
        assert!(!history.hear(&history.clone(), 1, 4));
    }
}
