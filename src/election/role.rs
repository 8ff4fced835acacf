//! The role of a replica in an election.

use super::leader::Leader;
use crate::token::FencingToken;

/// Whether a replica leads or follows. See [`Election::role`](crate::Election::role).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// It does not lead, and knows of no other replica that does. etcd has not answered yet, the connection is lost, or
    /// a term of its own is about to begin or has just ended.
    Unknown,
    /// It does not lead. The leader is never of its own session. `None` means that there is no leader.
    ///
    /// After a crash and a restart, the leader can be this replica's old key. Do not forward to your own address.
    Following(Option<Leader>),
    /// It leads, with this fencing token.
    ///
    /// The work of this term may not have loaded its state yet: see [`Election::role`](crate::Election::role).
    Leading(FencingToken),
}
