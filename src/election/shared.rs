//! What the clones of an [`Election`](crate::Election) share, and the role of its replica.

use std::sync::{Mutex, Weak};

use tokio::sync::watch;

use super::leader::Leader;
use super::leadership::Leadership;
use crate::token::FencingToken;

/// Whether a replica leads or follows. See [`Election::role`](crate::Election::role).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// It does not lead, and knows of no other replica that does. etcd has not answered yet, the connection is lost, or
    /// a term of its own is about to begin or has just ended.
    Unknown,
    /// It does not lead. The leader is never of its own session. `None` means that there is no leader.
    Following(Option<Leader>),
    /// It leads, with this fencing token.
    Leading(FencingToken),
}

/// What the clones of a handle share.
#[derive(Default)]
pub(super) struct Shared {
    /// The last term of a `run`. It may have ended.
    pub(super) term: watch::Sender<Weak<Leadership>>,
    /// Belongs to the task that follows the role, while somebody listens.
    pub(super) role: Mutex<Weak<watch::Sender<Role>>>,
}
