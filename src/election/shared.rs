//! What the clones of an [`Election`](crate::Election) share.

use std::sync::{Mutex, Weak};

use tokio::sync::watch;

use super::leadership::Leadership;
use super::role::Role;

/// What the clones of a handle share.
#[derive(Default)]
pub(super) struct Shared {
    /// The last term of a `run`. It may have ended.
    pub(super) term: watch::Sender<Weak<Leadership>>,
    /// Belongs to the task that follows the role, while somebody listens.
    pub(super) role: Mutex<Weak<watch::Sender<Role>>>,
}
