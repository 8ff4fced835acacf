//! The session key of a lease, which makes etcd reject the session's late requests.
//!
//! 1. Every request that creates a key demands that this key has the mod revision that the session knows. So a write
//!    of the session key voids all such requests that are still on their way.
//! 2. The [`Lease`] keeps that revision. The engine has a copy, and the driver passes the newer one to the other side.
//! 3. The value of the key is the identity of the session. The key is deleted with the lease, so the session watches
//!    it.

use std::sync::{Arc, Weak};

use super::core::Core;
use super::lease::Lease;
use super::watch::Watcher;
use crate::client::kv::Kv;
use crate::client::requests::Requests;
use crate::engine::messages::{Notice, rewrite_proves_rewind};
use crate::error::CallError;
use crate::name::{self, Key, Revision};
use crate::transport::LeaseProof;
use etcd_client::{PutOptions, TxnOp};

impl Core {
    pub(crate) fn session_key(&self, lease: i64) -> String {
        name::session_key(&self.namespace, lease)
    }

    /// Rewrites the session key, and returns its new revision.
    pub(super) async fn rewrite_session_key(&self, lease: &Lease) -> Result<Revision, CallError> {
        let known = lease.session_key_revision();
        let written = self.call(self.put_session_key(self.kv.clone(), lease.id)).await?;
        lease.session_key_rewritten(known, written);
        Ok(written)
    }

    /// Writes the session key with a request of its own, and returns its revision.
    pub(super) async fn put_session_key(&self, mut kv: Kv, lease: i64) -> Result<Revision, etcd_client::Error> {
        let (key, value, options) = self.session_key_put(lease);
        let reply = kv.put(key, value, Some(options)).await?;
        Ok(reply.header().map_or(0, |header| header.revision()))
    }

    /// Returns the operation that rewrites the session key in a transaction. Pass the revision of the reply to
    /// [`Lease::session_key_rewritten`].
    pub(super) fn session_key_op(&self, lease: i64) -> TxnOp {
        let (key, value, options) = self.session_key_put(lease);
        TxnOp::put(key, value, Some(options))
    }

    fn session_key_put(&self, lease: i64) -> (String, &str, PutOptions) {
        (self.session_key(lease), &self.session_key_value, PutOptions::new().with_lease(lease))
    }

    /// Tells the session's connections, and those of `renewing`, that the lease was alive at the revision `seen`. So
    /// they can recognise this store at another address.
    pub(super) fn remember_lease(&self, renewing: &Requests, lease: &Lease, seen: Revision) {
        for transport in [&renewing.transport, &self.transport].into_iter().flatten() {
            let key = self.session_key(lease.id).into();
            transport.remember_lease(LeaseProof { id: lease.id, key, seen: seen.max(lease.session_key_revision()) });
        }
    }

    /// Watches the session key of a new lease, and no longer that of the last one.
    pub(super) fn watch_session_key(self: &Arc<Self>, lease: &Lease) {
        let key = Key::from(self.session_key(lease.id).into_bytes());
        self.watches.watch_session_key(key, Arc::new(SessionKeyWatch(Arc::downgrade(self))));
    }
}

impl Lease {
    /// Accounts for a write of the session key at the revision `written`. The session knew the revision `known` when it
    /// sent the request. A reply without a revision, which is 0, proves nothing.
    pub(super) fn session_key_rewritten(&self, known: Revision, written: Revision) {
        if written != 0 && rewrite_proves_rewind(known, written) {
            self.mark_rewound();
        } else {
            self.learn_session_key_revision(written);
        }
    }
}

/// Watches the session key. If it is deleted, the lease may have been revoked.
struct SessionKeyWatch(Weak<Core>);

impl Watcher for SessionKeyWatch {
    fn tell(self: Arc<Self>, notice: &Notice) {
        // A watch that has just started may have missed the deletion.
        if matches!(notice, Notice::Changed { .. } | Notice::Covered { .. })
            && let Some(core) = self.0.upgrade()
        {
            core.doubt_lease();
        }
    }
}
