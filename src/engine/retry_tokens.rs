//! What is left of a session's budget for hedges and retries. `client/budget.rs` says how it is refilled.

use std::collections::BTreeSet;

use crate::name::Key;

/// A request that would not be sent if etcd answered every request at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryKind {
    /// It is sent beside a request that has no answer yet, because a member may hang.
    Hedge,
    /// It is sent after a request that has failed.
    Retry,
}

/// How many extra requests may be sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RetryTokens {
    hedges: u32,
    retries: u32,
}

impl RetryTokens {
    /// If one of three members hangs, a request and ten hedges all reach it once in 177,147 times.
    pub(crate) const FULL: Self = Self { hedges: 10, retries: 12 };

    /// The retries that a session has without any answer of etcd.
    const UNANSWERED_RETRIES: u32 = 2;

    pub(crate) fn allows(self, kind: RetryKind) -> bool {
        match kind {
            RetryKind::Hedge => self.hedges > 0,
            RetryKind::Retry => self.retries > 0,
        }
    }

    /// Takes a token for a request, if there is one.
    #[must_use = "the request may only be sent with a token"]
    pub(crate) fn try_acquire(&mut self, kind: RetryKind) -> bool {
        match kind {
            _ if !self.allows(kind) => return false,
            RetryKind::Hedge => self.hedges -= 1,
            RetryKind::Retry => self.retries -= 1,
        }
        true
    }

    /// Retries come first, since a caller cannot go on without them.
    pub(crate) fn refill(&mut self, requests: u32) {
        let retries = requests.min(Self::UNANSWERED_RETRIES.saturating_sub(self.retries));
        self.retries += retries;
        self.hedges += (requests - retries).min(Self::FULL.hedges - self.hedges);
    }

    pub(crate) fn refill_all_retries(&mut self) {
        self.retries = Self::FULL.retries;
    }

    pub(crate) fn remove_hedges(&mut self) {
        self.hedges = 0;
    }

    pub(crate) fn cut(&mut self) {
        self.hedges = 0;
        self.retries = self.retries.min(Self::UNANSWERED_RETRIES);
    }
}

/// The queues that wait for a retry token, by their prefixes.
#[derive(Default)]
pub(super) struct Throttled {
    hedges: BTreeSet<Key>,
    retries: BTreeSet<Key>,
}

impl Throttled {
    pub(super) fn of(&mut self, kind: RetryKind) -> &mut BTreeSet<Key> {
        match kind {
            RetryKind::Hedge => &mut self.hedges,
            RetryKind::Retry => &mut self.retries,
        }
    }

    /// Returns the kind that time refills first.
    pub(super) fn first_refilled(&self) -> Option<RetryKind> {
        if self.retries.is_empty() { self.hedges.first().map(|_| RetryKind::Hedge) } else { Some(RetryKind::Retry) }
    }
}
