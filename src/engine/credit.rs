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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Credit(u32);

impl Credit {
    /// Ten copies, and the reserve. If one of three members hangs, a request and ten copies all reach it once in 177,147
    /// times.
    pub(crate) const FULL: Self = Self(12);

    /// Only repeats may spend this, since a caller cannot go on without them.
    pub(crate) const RESERVE: Self = Self(2);

    pub(crate) fn covers(self, extra: Extra) -> bool {
        match extra {
            Extra::Copy => self > Self::RESERVE,
            Extra::Repeat => self.0 > 0,
        }
    }

    /// Pays for a request, if the credit covers it.
    #[must_use = "the request may only be sent if it is paid"]
    pub(crate) fn pay(&mut self, extra: Extra) -> bool {
        let is_covered = self.covers(extra);
        if is_covered {
            self.0 -= 1;
        }
        is_covered
    }

    pub(crate) fn earn(&mut self, requests: u32) {
        *self = Self(self.0.saturating_add(requests)).min(Self::FULL);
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

    /// Returns what needs the least credit.
    pub(super) fn cheapest(&self) -> Option<Extra> {
        if self.repeats.is_empty() { self.copies.first().map(|_| Extra::Copy) } else { Some(Extra::Repeat) }
    }
}
