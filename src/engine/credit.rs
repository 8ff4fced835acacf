//! What is left of a session's budget for copies and repeats. `client/budget.rs` says how it is earned.

use std::collections::BTreeSet;

use crate::name::Key;

/// A request that would not be sent if etcd answered every request at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extra {
    /// It is sent beside a request that has no answer yet, because a member may hang.
    Copy,
    /// It is sent after a request that has failed.
    Repeat,
}

/// How many extra requests may be sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Credit {
    copies: u32,
    repeats: u32,
}

impl Credit {
    /// If one of three members hangs, a request and ten copies all reach it once in 177,147 times.
    pub(crate) const FULL: Self = Self { copies: 10, repeats: 12 };

    pub(crate) fn covers(self, extra: Extra) -> bool {
        match extra {
            Extra::Copy => self.copies > 0,
            Extra::Repeat => self.repeats > 0,
        }
    }

    /// Pays for a request, if the credit covers it.
    #[must_use = "the request may only be sent if it is paid"]
    pub(crate) fn pay(&mut self, extra: Extra) -> bool {
        match extra {
            _ if !self.covers(extra) => return false,
            Extra::Copy => self.copies -= 1,
            Extra::Repeat => self.repeats -= 1,
        }
        true
    }

    /// Repeats come first, since a caller cannot go on without them.
    pub(crate) fn earn(&mut self, requests: u32) {
        let repeats = requests.min(Self::FULL.repeats - self.repeats);
        self.repeats += repeats;
        self.copies += (requests - repeats).min(Self::FULL.copies - self.copies);
    }

    pub(crate) fn earn_all_repeats(&mut self) {
        self.repeats = Self::FULL.repeats;
    }

    /// Leaves no copy, and two repeats at most.
    pub(crate) fn cut(&mut self) {
        self.copies = 0;
        self.repeats = self.repeats.min(2);
    }
}

/// The queues that wait for credit, by their prefixes.
#[derive(Default)]
pub(super) struct Unpaid {
    copies: BTreeSet<Key>,
    repeats: BTreeSet<Key>,
}

impl Unpaid {
    pub(super) fn of(&mut self, extra: Extra) -> &mut BTreeSet<Key> {
        match extra {
            Extra::Copy => &mut self.copies,
            Extra::Repeat => &mut self.repeats,
        }
    }

    /// Returns what time earns first.
    pub(super) fn cheapest(&self) -> Option<Extra> {
        if self.repeats.is_empty() { self.copies.first().map(|_| Extra::Copy) } else { Some(Extra::Repeat) }
    }
}
