//! Checks with the session's own keys whether etcd's history was rewound: see [`history`](crate::client::history).
//!
//! The user can put keys on the session's lease, too, and name them as the keys of locks are named. So a name does not
//! prove that a key is the session's. The value of a lock's key does. Of all other keys, the session remembers the last
//! change.

use std::sync::Arc;

use super::core::{Core, Phase};
use super::driver::view::PlaceView;
use super::lease::Lease;
use crate::engine::value::Value;
use crate::error::CallError;
use crate::kind::Kind;
use crate::name::Revision;
use etcd_client::{KeyValue, LeaseTimeToLiveOptions};

/// Limits the memory of a session that registers ever new keys.
const MAX_REMEMBERED_CHANGES: usize = 256;

impl Core {
    /// Remembers that `key` no longer has any state from before the revision `at`.
    pub(super) fn remember_change(self: &Arc<Self>, lease: &Arc<Lease>, key: &str, at: Revision) {
        let mut changes = lease.changes();
        let known = changes.get(key.as_bytes()).copied();
        changes.insert(key.as_bytes().into(), at.max(known.unwrap_or(0)));
        if known.is_none() && changes.len().is_multiple_of(MAX_REMEMBERED_CHANGES) {
            let core = self.clone();
            let lease = lease.clone();
            // A snapshot that lacks one of these changes also lacks the rewrite of the session key.
            self.spawn(async move {
                tokio::select! {
                    rewritten = core.rewrite_session_key(&lease) => if let Ok(revision) = rewritten {
                        lease.changes().retain(|_, at| *at > revision);
                    },
                    () = lease.over() => {}
                }
            });
        }
    }

    /// Remembers that the key of a place does not exist any more, if its value is the user's.
    pub(super) fn remember_end(self: &Arc<Self>, place: &PlaceView) {
        if place.lock_request.rule.kind == Kind::Election && place.lease.loss().is_none() {
            self.remember_change(&place.lease, &String::from_utf8_lossy(&place.key), self.kv.known().revision() + 1);
        }
    }

    /// Asks etcd until it has answered, or the lease has ended. Ends the lease if the history was rewound.
    pub(super) async fn doubt_history(self: &Arc<Self>) {
        let lease = match &*self.phase.borrow() {
            Phase::Leased(lease) => lease.clone(),
            // The session has no lease. The present history will grant the next one.
            _ => return,
        };
        let is_as_it_was = tokio::select! {
            // If the user may not read these keys, they prove nothing.
            found = self.retry(|| self.is_as_it_was(&lease)) => found.unwrap_or(true),
            () = lease.over() => return,
        };
        // Nobody uses the keys of a lease that has ended, so they prove nothing, either.
        if !is_as_it_was && lease.loss().is_none() {
            lease.mark_rewound();
        }
    }

    /// Returns whether the session's own keys are as it left them: none is older than its last change, and the lease
    /// has no key that the session has deleted.
    async fn is_as_it_was(self: &Arc<Self>, lease: &Arc<Lease>) -> Result<bool, CallError> {
        let changes = lease.changes().clone();
        if self.is_older(self.session_key(lease.id).as_bytes(), lease.session_key_revision()).await? {
            return Ok(false);
        }
        let mut client = self.client.lease_client();
        let options = LeaseTimeToLiveOptions::new().with_keys();
        let found = self.call(client.time_to_live(lease.id, Some(options))).await?;
        for (key, changed) in found.keys().iter().filter_map(|key| changes.get_key_value(key.as_slice())) {
            if self.is_older(key, *changed).await? {
                return Ok(false);
            }
        }
        let mut keys: Vec<_> = found.keys().iter().collect();
        self.report(|running| keys.retain(|key| !running.engine.has_created(key)));
        for key in keys {
            if self.is_revived(key, lease.id).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn is_older(&self, key: &[u8], known: Revision) -> Result<bool, CallError> {
        Ok(self.find(key).await?.is_some_and(|found| found.mod_revision() < known))
    }

    /// Returns whether the key of a lock exists although nobody in this session uses it. Somebody may use its number
    /// for a moment while the key is read. So two reads must find the same key.
    async fn is_revived(&self, key: &[u8], lease: i64) -> Result<bool, CallError> {
        let is_of_lock =
            |found: &KeyValue| Value::parse(found.value()).is_some_and(|value| value.identity == *self.identity);
        let mut seen = None;
        while let Some(until) = self.numbers.strange_until(key, lease) {
            match self.find(key).await?.filter(is_of_lock) {
                None => return Ok(false),
                Some(found) if found.create_revision() > until => return Ok(false),
                Some(found) if Some(found.mod_revision()) == seen => return Ok(true),
                Some(found) => seen = Some(found.mod_revision()),
            }
        }
        Ok(false)
    }

    async fn find(&self, key: &[u8]) -> Result<Option<KeyValue>, CallError> {
        let mut kv = self.kv.clone();
        Ok(self.call(kv.get(key, None)).await?.take_kvs().pop())
    }
}
