//! How a queue learns of deletions while its watches do not start.
//!
//! 1. A *poll* is a probe of the keys that the watches are for: the predecessors, the first waiter and the holders. It
//!    costs little, however long the queue is.
//! 2. It gives up no request, and sends nothing beside a read that is on its way.

use super::{Context, Queue, Stage};
use crate::engine::messages::Op;
use crate::name::Key;

impl Queue {
    /// Begins a poll. The watch of the own keys speaks for all watches of the queue.
    pub(in crate::engine) fn unwatched(&mut self, watch: &Key) {
        if !self.own.contains(watch) || self.waits.read.is_some() {
            return;
        }
        self.waits.to_poll = self.watched_keys(1);
    }

    /// Returns the keys that the watches are for, with so many of the oldest `waiters`.
    pub(super) fn watched_keys(&self, waiters: usize) -> Vec<Key> {
        let predecessors = self.waits.watches.keys().filter(|key| self.line.created(key).is_some());
        let holders = self.places.values().filter(|place| place.stage == Stage::Holds);
        let waiters = self.waits.places.iter().take(waiters).map(|(_, id)| &self.places[id]);
        predecessors.chain(holders.chain(waiters).map(|place| &place.key)).cloned().collect()
    }

    pub(super) fn send_poll(&mut self, context: &mut Context) {
        if self.waits.to_poll.is_empty() || self.waits.read.is_some() {
            return;
        }
        let Some(id) = self.reader() else { return self.waits.to_poll.clear() };
        let length = self.waits.to_poll.len().min(self.chunk_size(context));
        self.read(context, id, Op::Probe(self.waits.to_poll[..length].to_vec()));
        if self.waits.read.is_some() {
            self.waits.to_poll.drain(..length);
        }
    }
}
