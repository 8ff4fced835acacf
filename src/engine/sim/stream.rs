//! A watch stream: the real registry of a session at one end, and the model of etcd at the other.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::messages::Notice;
use crate::name::{Key, Revision};
use crate::session::watch::{Scope, Sending, Watcher, Watches};
use crate::testing::fake::store::{Change, Store};

pub(super) struct SimStream {
    pub(super) state: StreamState,
    /// Those that were sent to etcd.
    pub(super) watches: Vec<SimWatch>,
    /// The registry may have watches that nobody needs.
    pub(super) lingers: bool,
    registry: Watches,
    inbox: Arc<Inbox>,
    /// The time stands still, except when the session tidies.
    begun: Instant,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum StreamState {
    #[default]
    Open,
    /// It gets nothing new, and the session does not know that yet.
    Dead,
    Broken,
    /// It is open again, and the session has not checked the history yet.
    Reopened,
}

pub(super) struct SimWatch {
    id: i64,
    key: Key,
    scope: Scope,
    start: Option<Revision>,
    has_begun: bool,
    /// What has not reached the session yet: the keys that a revision has deleted, or none where the watch begins.
    pub(super) undelivered: VecDeque<(Revision, Vec<Key>)>,
}

#[derive(Default)]
struct Inbox(Mutex<Vec<Notice>>);

impl Watcher for Inbox {
    fn tell(self: Arc<Self>, notice: &Notice) {
        self.0.lock().unwrap().push(notice.clone());
    }
}

impl Default for SimStream {
    fn default() -> Self {
        Self {
            state: StreamState::Open,
            watches: Vec::new(),
            lingers: false,
            registry: Watches::default(),
            inbox: Arc::default(),
            begun: Instant::now(),
        }
    }
}

impl SimStream {
    pub(super) fn watch(&mut self, key: &Key, scope: Scope, after: Option<Revision>) {
        match self.registry.watch(key, scope, after, self.inbox.clone()) {
            Some(notice) => self.inbox.clone().tell(&notice),
            None => self.send(self.begun),
        }
    }

    pub(super) fn unwatch(&mut self, key: &Key) {
        self.registry.unwatch(key, &(self.inbox.clone() as Arc<dyn Watcher>));
        self.lingers = true;
    }

    pub(super) fn tidy(&mut self) {
        self.send(Instant::now() + Duration::from_secs(60));
        self.lingers = false;
    }

    pub(super) fn watches_of_own_keys(&self) -> Vec<Key> {
        let watchers = self.registry.watchers().into_iter();
        watchers.filter(|(_, scope, _)| *scope == Scope::Deletions).map(|(position, ..)| position.key).collect()
    }

    pub(super) fn take_notices(&self) -> Vec<Notice> {
        take(&mut self.inbox.0.lock().unwrap())
    }

    pub(super) fn note(&mut self, changes: &[Change]) {
        if self.state != StreamState::Dead {
            for watch in self.watches.iter_mut().filter(|watch| watch.has_begun) {
                watch.note(changes);
            }
        }
    }

    pub(super) fn can_advance(&self, w: usize) -> bool {
        let is_open = self.state != StreamState::Dead;
        self.watches.get(w).is_some_and(|watch| !watch.undelivered.is_empty() || is_open && !watch.has_begun)
    }

    /// A watch begins at a member that lags by so many revisions, or a response arrives. Returns its revision.
    pub(super) fn advance(&mut self, w: usize, store: &Store, lag: Revision) -> Option<Revision> {
        let watch = &mut self.watches[w];
        let Some((at, keys)) = watch.undelivered.pop_front() else {
            let now = (store.revision - lag).max(1);
            watch.has_begun = true;
            watch.undelivered.push_back((now, Vec::new()));
            watch.note(store.since(watch.start.unwrap_or(now + 1)));
            return None;
        };
        if keys.is_empty() {
            self.registry.started(watch.id, at);
        } else {
            self.registry.changed(watch.id, keys.into_iter().map(|key| (key, at)).collect());
            self.send(self.begun);
        }
        Some(at)
    }

    pub(super) fn deny(&mut self) -> Option<()> {
        let w = self.watches.iter().position(|watch| !watch.has_begun)?;
        self.registry.denied(self.watches.remove(w).id, "permission denied");
        Some(())
    }

    pub(super) fn broken(&mut self) {
        self.state = StreamState::Broken;
        self.watches.clear();
        self.registry.broken();
    }

    pub(super) fn poll(&self) -> Option<()> {
        (self.state == StreamState::Broken).then(|| self.registry.tell_unwatched())
    }

    pub(super) fn reopen(&mut self) {
        self.state = StreamState::Reopened;
        self.send(self.begun);
    }

    fn send(&mut self, now: Instant) {
        while self.state != StreamState::Broken
            && let Some(request) = self.registry.next_request(now)
        {
            match request {
                Sending::Create { key, id, scope, start } => {
                    self.watches.push(SimWatch {
                        id,
                        key,
                        scope,
                        start,
                        has_begun: false,
                        undelivered: VecDeque::new(),
                    });
                }
                Sending::Cancel(id) => self.watches.retain(|watch| watch.id != id),
            }
        }
    }
}

impl SimWatch {
    fn note(&mut self, changes: &[Change]) {
        for changes in changes.chunk_by(|one, other| one.at == other.at) {
            let deleted = changes.iter().filter(|change| change.after.is_none()).map(|change| &change.key);
            let is_watched = |key: &&Key| **key == self.key || self.scope != Scope::Key && key.starts_with(&self.key);
            let keys: Vec<Key> = deleted.filter(is_watched).cloned().collect();
            if !keys.is_empty() {
                self.undelivered.push_back((changes[0].at, keys));
            }
        }
    }
}
