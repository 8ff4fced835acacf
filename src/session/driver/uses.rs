//! What a session holds, and which queues it uses. Any other key that it wrote there would stand in the queue, and block it.
//!
//! Four places record that, and each check reads another mix of them:
//!
//! | record | what it knows | `txn` | `register` | the check for a hang |
//! |---|---|---|---|---|
//! | the engine's `Queue` | which places hold (`holders`), even if no caller has their guard yet, and which wait | those that hold | all | |
//! | [`PlaceOwner`] | whether the user's code has the guard of a place | | | yes |
//! | `NameUses` | that the session campaigns or leads, also between the terms of a `run` | | yes | |
//! | [`Core::pools`] | the pools of which the session has a number, which has a queue of its own | yes | yes | |
//!
//! For a put, `txn` asks [`Core::holds_above`]. The check for a hang asks [`Core::has_hold`]. `register` asks
//! `QueueHandle::is_in_use`, which adds `NameUses` to [`Core::uses_name`].
//!
//! The deletion of a range harms only the keys in it. So for that, `txn` asks [`Core::find_key_in_use`].

use std::sync::Arc;

use super::view::{PlaceOwner, PlaceView};
use crate::engine::prefix_of;
use crate::name::{Key, Name};
use crate::session::core::Core;

impl Core {
    /// Returns whether a caller has a valid guard, under which it may be working.
    pub(crate) fn has_hold(&self) -> bool {
        let is_hold = |place: &Arc<PlaceView>| place.stands() && place.status().owner == PlaceOwner::Caller;
        self.driver_state().running.as_ref().is_some_and(|running| running.views.values().any(is_hold))
    }

    /// Returns whether `key` lies directly below a name that the session holds, or the pool of one of its numbers.
    pub(crate) fn holds_above(&self, key: &[u8]) -> bool {
        str::from_utf8(prefix_of(key)).is_ok_and(|prefix| self.pools.contains(prefix))
            || self.driver_state().running.as_ref().is_some_and(|running| running.engine.holds_above(key))
    }

    /// Returns whether `key` is that of a place of the session.
    pub(crate) fn has_created(&self, key: &[u8]) -> bool {
        self.driver_state().running.as_ref().is_some_and(|running| running.engine.has_created(key))
    }

    /// Returns a wanted key with which the session holds or waits. etcd may not have created it yet.
    pub(crate) fn find_key_in_use(&self, is_wanted: impl Fn(&[u8]) -> bool) -> Option<Key> {
        let state = self.driver_state();
        let running = state.running.as_ref()?;
        let is_found = |place: &&Arc<PlaceView>| is_wanted(&place.key) && place.stands() && !running.is_given_up(place);
        running.views.values().find(is_found).map(|place| place.key.clone())
    }

    /// Returns whether the session holds `name` or waits for it, or has a number of the pool with that name.
    ///
    /// **This first releases the places** of `name` whose callers have just given up. They are only kept for a new call
    /// to take over, and must not count as a use.
    pub(crate) fn uses_name(self: &Arc<Self>, name: &Name) -> bool {
        let has_place = self.report(|running| {
            running.release_given_up_of(name);
            running.engine.uses_above(name.prefix().as_bytes())
        });
        has_place == Some(true) || self.pools.contains(name.prefix())
    }
}
