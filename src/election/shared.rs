//! What the clones of an [`Election`](crate::Election) share, and which terms they answer for.

use std::sync::{Arc, Mutex, Weak};

use tokio::sync::watch;

use super::leadership::Leadership;
use super::role::Role;
use crate::session::Session;
use crate::sync::lock;

/// What the clones of a handle share.
pub(super) struct Shared {
    /// The last term of their own `run`, which may have ended. `None` until one of them calls `run`.
    pub(super) own_term: watch::Sender<Option<Weak<Leadership>>>,
    /// The last term of any `run` with this name in the session. It may have ended.
    pub(super) session_term: Arc<watch::Sender<Weak<Leadership>>>,
    /// Belongs to the task that follows the role, while somebody listens.
    pub(super) role: Mutex<Weak<watch::Sender<Role>>>,
}

impl Shared {
    pub(super) fn new(session: &Session, name: &str) -> Self {
        let session_term = session.core().terms.get(name, watch::Sender::default);
        Self { own_term: watch::Sender::default(), session_term, role: Mutex::default() }
    }

    /// Returns the present term that these handles answer for.
    pub(super) fn term(&self) -> Option<Arc<Leadership>> {
        let own = self.own_term.borrow().clone();
        let last = own.unwrap_or_else(|| self.session_term.borrow().clone());
        last.upgrade().filter(|term| term.is_valid())
    }

    /// From now on, these handles answer only for their own `run`. Otherwise two candidates of one session would both
    /// lead.
    pub(super) fn begin_run(&self) {
        let is_first = self.own_term.send_if_modified(|own| {
            let is_first = own.is_none();
            own.get_or_insert_default();
            is_first
        });
        // The task that follows the role would correct it only after the caller has looked.
        let role = lock(&self.role).upgrade();
        if let Some(role) = role.filter(|_| is_first) {
            role.send_if_modified(|role| {
                let is_leading = matches!(role, Role::Leading(_));
                if is_leading {
                    *role = Role::Unknown;
                }
                is_leading
            });
        }
    }

    pub(super) fn begin_term(&self, term: &Arc<Leadership>) {
        self.own_term.send_replace(Some(Arc::downgrade(term)));
        self.session_term.send_replace(Arc::downgrade(term));
    }
}
