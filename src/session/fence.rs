//! The fence key of a lease, which makes etcd reject the session's late requests. It is no fencing token.
//!
//! 1. Every request that creates a key demands that the fence key has the mod revision that the session knows. So a write
//!    of the fence key voids all such requests that are still on their way.
//! 2. The [`Lease`] keeps that revision. The engine has a copy, and the driver passes the newer one to the other side.
//! 3. The value of the key is the identity of the session. The key is deleted with the lease, so the session watches it.

use std::sync::{Arc, Weak};

use super::core::Core;
use super::lease::Lease;
use super::watch::Watcher;
use crate::client::kv::Kv;
use crate::client::requests::Requests;
use crate::engine::messages::{Notice, fence_proves_rewind};
use crate::error::CallError;
use crate::name::{self, Key, Revision};
use crate::transport::LeaseMark;
use etcd_client::{PutOptions, TxnOp};

impl Core {
    pub(crate) fn fence_key(&self, lease: i64) -> String {
        name::fence_key(&self.namespace, lease)
    }

    /// Rewrites the fence key, and returns its new revision.
    pub(super) async fn rewrite_fence(&self, lease: &Lease) -> Result<Revision, CallError> {
        let known = lease.fence();
        let written = self.call(self.put_fence_key(self.kv.clone(), lease.id)).await?;
        lease.fence_rewritten(known, written);
        Ok(written)
    }

    /// Writes the fence key with a request of its own, and returns its revision.
    pub(super) async fn put_fence_key(&self, mut kv: Kv, lease: i64) -> Result<Revision, etcd_client::Error> {
        let (key, value, options) = self.fence_put(lease);
        let reply = kv.put(key, value, Some(options)).await?;
        Ok(reply.header().map_or(0, |header| header.revision()))
    }

    /// Returns the operation that rewrites the fence key in a transaction. Pass the revision of the reply to
    /// [`Lease::fence_rewritten`].
    pub(super) fn fence_op(&self, lease: i64) -> TxnOp {
        let (key, value, options) = self.fence_put(lease);
        TxnOp::put(key, value, Some(options))
    }

    fn fence_put(&self, lease: i64) -> (String, &str, PutOptions) {
        (self.fence_key(lease), &self.fence_value, PutOptions::new().with_lease(lease))
    }

    /// Tells the session's connections, and those of `renewing`, that the lease was alive at the revision `seen`. So they can
    /// recognise this store at another address.
    pub(super) fn remember_lease(&self, renewing: &Requests, lease: &Lease, seen: Revision) {
        for transport in [&renewing.transport, &self.transport].into_iter().flatten() {
            let key = self.fence_key(lease.id).into();
            transport.remember_lease(LeaseMark { id: lease.id, key, seen: seen.max(lease.fence()) });
        }
    }

    /// Watches the fence key of a new lease, and no longer that of the last one.
    pub(super) fn watch_fence(self: &Arc<Self>, lease: &Lease) {
        let key = Key::from(self.fence_key(lease.id).into_bytes());
        self.watches.watch_fence(key, Arc::new(FenceWatch(Arc::downgrade(self))));
    }
}

impl Lease {
    /// Accounts for a write of the fence key at the revision `written`. The session knew the revision `known` when it sent
    /// the request. A reply without a revision, which is 0, proves nothing.
    pub(super) fn fence_rewritten(&self, known: Revision, written: Revision) {
        if written != 0 && fence_proves_rewind(known, written) {
            self.mark_rewound();
        } else {
            self.learn_fence(written);
        }
    }
}

/// Watches the session's fence key. If it is deleted, the lease may have been revoked.
struct FenceWatch(Weak<Core>);

impl Watcher for FenceWatch {
    fn tell(self: Arc<Self>, notice: &Notice) {
        // A watch that has just started may have missed the deletion.
        if matches!(notice, Notice::Changed { .. } | Notice::Covered { .. })
            && let Some(core) = self.0.upgrade()
        {
            core.doubt_lease();
        }
    }
}
