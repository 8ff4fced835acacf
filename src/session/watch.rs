//! Who waits for which key on the session's watch stream. It does no I/O: [`stream`] does, or the simulator.
//!
//! 1. A watch starts at the present revision. etcd serves watches that start earlier only every 100 ms. The watcher
//!    learns from which revision on it gets all deletions, and reads what happened before.
//! 2. If a watch breaks, it starts again at the present revision, and its watchers hear that.
//! 3. Watchers of the same key share one watch. The watch stays open for a while after the last of them, so a session
//!    that takes the same lock again and again finds it open. No watcher is called while the state is locked.
//! 4. While no watch starts, [`poll`] tells the watchers when to read. Otherwise [`check`] finds what a watch has lost.

mod check;
pub(crate) mod list;
mod poll;
pub(super) mod stream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::engine::messages::{CheckProgress, Notice};
use crate::name::{Key, Revision};
use crate::sync::lock;

/// How long a watch stays open when nobody needs it, and how many such watches there may be.
const IDLE_WATCH_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_IDLE_WATCHES: usize = 64;

/// A watch that nobody needs is closed after more deletions than this. The first deletion is that of the session's own
/// key, which the session may use again.
const MAX_IDLE_DELETIONS: u8 = 1;

/// Waits for a key. It is called in the stream's own task, so it must not block.
pub(crate) trait Watcher: Send + Sync {
    fn tell(self: Arc<Self>, notice: &Notice);

    /// Sends one request to [`check`] its watch of this key, if one is due.
    fn check(self: Arc<Self>, _: &Key, _: Scope) -> CheckProgress {
        CheckProgress::NotDue
    }
}

#[derive(Default)]
pub(crate) struct Watches {
    state: Mutex<WatchTable>,
    wake: Notify,
}

#[derive(Default)]
struct WatchTable {
    watches: BTreeMap<Key, Watch>,
    ids: BTreeMap<i64, Key>,
    last_id: i64,
    requests: VecDeque<QueuedWatch>,
    /// Watches that must be closed.
    surplus: Vec<i64>,
    /// The key whose refusal ended the last stream. The next stream asks for it first, while its token is fresh.
    doubted: Option<Key>,
    /// Keys whose watches nobody needs, with the time since when. They may be needed again.
    idle: VecDeque<(Instant, Key)>,
    /// The watch on the session key of the present lease. It keeps the stream open.
    session_key_watch: Option<(Key, Arc<dyn Watcher>)>,
}

/// What a watch reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The deletions of one key.
    Key,
    /// The deletions of the keys with a prefix.
    Deletions,
    /// Whatever happens to the keys with a prefix.
    Prefix,
}

/// Orders the watchers. Hundreds can share a key.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatcherPosition {
    pub(crate) key: Key,
    index: usize,
}

/// A watch, and everybody who waits for it.
struct Watch {
    id: i64,
    scope: Scope,
    watchers: Vec<Arc<dyn Watcher>>,
    /// The revision after which it starts, if not at the present one.
    after: Option<Revision>,
    /// The request was sent to etcd.
    sent: bool,
    /// What a new watcher has to know, once it has started: see [`Notice::Covered`].
    from: Option<Revision>,
    deleted: Option<Revision>,
    /// Since when nobody needs it.
    idle_since: Option<Instant>,
    /// How many deletions it has reported since nobody needs it.
    unheard: u8,
}

enum QueuedWatch {
    Create(Key, i64),
    /// A second watch on the session key, which tests whether the stream works.
    Probe(Key, i64),
}

/// A request to etcd.
#[derive(Debug)]
pub(crate) enum Sending {
    Create { key: Key, id: i64, scope: Scope, start: Option<Revision> },
    Cancel(i64),
}

impl Watches {
    /// Watches `key` for `watcher`, from now on or from `after` on. If the key is already watched, returns what was
    /// reported before. A key and a prefix must not be the same.
    pub(crate) fn watch(
        &self,
        key: &Key,
        scope: Scope,
        after: Option<Revision>,
        watcher: Arc<dyn Watcher>,
    ) -> Option<Notice> {
        let mut state = self.lock();
        if let Some(watch) = state.watches.get_mut(key) {
            watch.watchers.push(watcher);
            watch.idle_since = None;
            watch.unheard = 0;
            return Some(Notice::Covered { key: key.clone(), from: watch.from?, deleted: watch.deleted });
        }
        let id = state.fresh_id(key);
        let watch = Watch {
            id,
            scope,
            watchers: vec![watcher],
            after,
            sent: false,
            from: None,
            deleted: None,
            idle_since: None,
            unheard: 0,
        };
        state.watches.insert(key.clone(), watch);
        state.requests.push_back(QueuedWatch::Create(key.clone(), id));
        drop(state);
        self.wake.notify_one();
        None
    }

    pub(crate) fn unwatch(&self, key: &Key, watcher: &Arc<dyn Watcher>) {
        let mut state = self.lock();
        let Some(watch) = state.watches.get_mut(key) else { return };
        watch.watchers.retain(|other| !Arc::ptr_eq(other, watcher));
        if !watch.watchers.is_empty() {
            return;
        }
        if !watch.sent {
            return state.forget(key);
        }
        let since = Instant::now();
        watch.idle_since = Some(since);
        state.idle.push_back((since, key.clone()));
        // Wake the stream, so that it closes the watch in time.
        if state.idle.len() == 1 || state.idle.len() > MAX_IDLE_WATCHES {
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Watches the session key of the present lease. If the lease is revoked, this is the first sign.
    pub(super) fn watch_session_key(&self, key: Key, watcher: Arc<dyn Watcher>) {
        self.watch(&key, Scope::Key, None, watcher.clone());
        let last = self.lock().session_key_watch.replace((key, watcher));
        if let Some((key, watcher)) = last {
            self.unwatch(&key, &watcher);
        }
    }

    /// Returns the next request to send. Watches that nobody needs any more are skipped.
    pub(crate) fn next_request(&self, now: Instant) -> Option<Sending> {
        let mut state = self.lock();
        let WatchTable { watches, requests, .. } = &mut *state;
        loop {
            let Some(request) = requests.pop_front() else { return state.tidy(now).map(Sending::Cancel) };
            match request {
                QueuedWatch::Probe(key, id) => {
                    return Some(Sending::Create { key, id, scope: Scope::Key, start: None });
                }
                QueuedWatch::Create(key, id) => match watches.get_mut(&key) {
                    Some(watch) if watch.id == id && !watch.sent => {
                        watch.sent = true;
                        // Not at the next revision: if that was compacted, some versions of etcd do not report a
                        // deletion there, and no error either (etcd #18089).
                        return Some(Sending::Create { key, id, scope: watch.scope, start: watch.after });
                    }
                    _ => {}
                },
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, WatchTable> {
        lock(&self.state)
    }

    /// Returns whether the session waits for the deletion of a key, other than its session key.
    fn has_waiter(&self) -> bool {
        let state = self.lock();
        let is_session_key =
            |key: &Key| state.session_key_watch.as_ref().is_some_and(|(session_key, _)| session_key == key);
        state
            .watches
            .iter()
            .any(|(key, watch)| watch.scope == Scope::Key && !watch.watchers.is_empty() && !is_session_key(key))
    }

    /// Returns whether any watch has started on the present stream.
    fn has_started(&self) -> bool {
        self.lock().watches.values().any(|watch| watch.from.is_some())
    }

    /// Returns all watchers, in their order.
    pub(crate) fn watchers(&self) -> Vec<(WatcherPosition, Scope, Arc<dyn Watcher>)> {
        let mut all = Vec::new();
        for (key, watch) in &self.lock().watches {
            for (index, watcher) in watch.watchers.iter().enumerate() {
                all.push((WatcherPosition { key: key.clone(), index }, watch.scope, watcher.clone()));
            }
        }
        all
    }

    /// Returns when the next watch has to be closed. What is due but was not done waits for an answer of etcd.
    pub(crate) fn next_tidy(&self, now: Instant) -> Option<Instant> {
        self.lock().idle.front().map(|(since, _)| *since + IDLE_WATCH_TIMEOUT).filter(|at| *at > now)
    }

    /// Requests the watches that are still needed again.
    pub(crate) fn broken(&self) {
        let mut state = self.lock();
        let WatchTable { watches, ids, last_id, requests, surplus, idle, doubted, .. } = &mut *state;
        surplus.clear();
        let doubted = doubted.take();
        idle.clear();
        watches.retain(|_, watch| !watch.watchers.is_empty());
        requests.clear();
        ids.clear();
        for (key, watch) in watches {
            *last_id += 1;
            watch.id = *last_id;
            watch.after = None;
            watch.sent = false;
            watch.from = None;
            watch.deleted = None;
            ids.insert(watch.id, key.clone());
            let request = QueuedWatch::Create(key.clone(), watch.id);
            if doubted.as_ref() == Some(key) {
                requests.push_front(request);
            } else {
                requests.push_back(request);
            }
        }
    }

    /// etcd has created a watch at the revision `at`.
    pub(crate) fn started(&self, id: i64, at: Revision) {
        self.tell(id, |key, watch| {
            let from = watch.after.unwrap_or(at);
            watch.from = Some(from);
            Notice::Covered { key: key.clone(), from, deleted: None }
        });
    }

    /// A watch has reported events, with these deletions among them.
    pub(crate) fn changed(&self, id: i64, deleted: Vec<(Key, Revision)>) {
        self.tell(id, |_, watch| {
            if let Some(&(_, at)) = deleted.last() {
                // With a prefix, it could not tell a later watcher which keys were deleted.
                let last = if watch.scope == Scope::Key { &mut watch.deleted } else { &mut watch.from };
                *last = Some(at).max(*last);
                if watch.watchers.is_empty() {
                    watch.unheard += 1;
                }
            }
            Notice::Changed { deleted }
        });
    }

    /// etcd refuses a watch for good.
    pub(crate) fn denied(&self, id: i64, reason: &str) {
        self.tell(id, |key, _| Notice::Denied { key: key.clone(), reason: reason.into() });
    }

    /// No watch has started for a while.
    pub(crate) fn tell_unwatched(&self) {
        let ids: Vec<i64> = self.lock().ids.keys().copied().collect();
        for id in ids {
            self.tell(id, |key, _| Notice::Unwatched { key: key.clone() });
        }
    }

    /// Updates a watch, unless it was closed, and calls its watchers.
    fn tell(&self, id: i64, update: impl FnOnce(&Key, &mut Watch) -> Notice) {
        let mut state = self.lock();
        let Some(key) = state.ids.get(&id).cloned() else { return };
        let watch = state.watches.get_mut(&key).expect("an id is forgotten with its watch");
        let notice = update(&key, watch);
        let watchers = watch.watchers.clone();
        if watch.unheard > MAX_IDLE_DELETIONS {
            state.surplus.push(id);
            state.forget(&key);
        } else if matches!(notice, Notice::Denied { .. }) {
            state.forget(&key);
        }
        drop(state);
        for watcher in watchers {
            watcher.tell(&notice);
        }
    }
}

impl WatchTable {
    fn fresh_id(&mut self, key: &Key) -> i64 {
        self.last_id += 1;
        self.ids.insert(self.last_id, key.clone());
        self.last_id
    }

    fn forget(&mut self, key: &Key) {
        if let Some(watch) = self.watches.remove(key) {
            self.ids.remove(&watch.id);
        }
    }

    /// Returns the next watch to close: one that nobody has needed for a while, or one of too many.
    fn tidy(&mut self, now: Instant) -> Option<i64> {
        while self.surplus.is_empty() {
            let are_too_many = self.idle.len() > MAX_IDLE_WATCHES;
            let (since, key) = self
                .idle
                .pop_front_if(|(since, _)| are_too_many || now.duration_since(*since) >= IDLE_WATCH_TIMEOUT)?;
            if let Some(watch) = self.watches.get(&key)
                && watch.idle_since == Some(since)
            {
                self.surplus.push(watch.id);
                self.forget(&key);
            }
        }
        self.surplus.pop()
    }
}
