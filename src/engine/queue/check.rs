//! How a queue finds the deletions that its watches have lost.
//!
//! 1. A *check* probes what a [poll](super::poll) does, beside watches that have started. The owner paces the probes.
//! 2. Nothing waits for a check. It takes no in-flight permit, and goes beside the read for the waiters.
//! 3. A probe that fails is dropped: it is neither hedged nor retried, and ends no place.
//! 4. Each probe has the key of the first waiter. So a check lets no place hold whose own deletion was lost, too.

use super::{Context, Queue};
use crate::engine::messages::{CheckProgress, Failure, Op, Reply};
use crate::name::Key;

/// How many of the session's oldest waiters a check reads. The others are checked as they move up.
const CHECKED_WAITERS: usize = 32;

impl Queue {
    /// Sends the next probe of a check.
    pub(in crate::engine) fn check(&mut self, context: &mut Context) -> CheckProgress {
        // A slow etcd gets no copy of what it is still working on. And the turn of a second lane sends nothing more.
        if self.waits.to_check.is_empty() && !self.is_checking() {
            self.waits.to_check = self.watched_keys(CHECKED_WAITERS);
        }
        let Some(id) = self.reader().filter(|_| !self.waits.to_check.is_empty()) else { return CheckProgress::NotDue };
        let length = self.waits.to_check.len().min(self.room_beside_own_key(context));
        let mut keys: Vec<Key> = self.waits.to_check.drain(..length).collect();
        if let Some((_, first)) = self.first()
            && !keys.contains(&self.places[&first].key)
        {
            keys.push(self.places[&first].key.clone());
        }
        self.send(context, id, Op::Check(keys));
        if self.waits.to_check.is_empty() { CheckProgress::SentLast } else { CheckProgress::SentOneOfMore }
    }

    pub(super) fn check_answered(&mut self, context: &mut Context, asked: &[Key], reply: Reply) {
        match reply {
            Reply::Listed(listing) => self.probed(context, asked, listing),
            // The next probe is shorter.
            Reply::Failed(Failure::Never) if asked.len() > 2 => self.exits.refused = Some(asked.len()),
            _ => {}
        }
    }

    fn is_checking(&self) -> bool {
        self.requests.values().any(|sent| matches!(sent.request.op, Op::Check(_)))
    }
}
