//! The main difference between the kinds of lock: which older keys a key has to wait for.
//!
//! > A place holds when the weights of all older keys that it waits for, and its own, come to `permits` at most.

use std::num::NonZeroU32;
use std::ops::{Index, IndexMut};

use crate::error::Error;
use crate::kind::Kind;

/// Where the key of a place lies, and which keys it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) kind: Kind,
    /// The total weight that can hold at the same time.
    pub(crate) permits: u32,
    /// Its own weight, from 1 to `permits`.
    pub(crate) weight: u32,
}

/// The keys of readers come last in key order, so that a reader can list everybody else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Plain,
    Readers,
}

/// One value for each [`Lane`].
#[derive(Default)]
pub(crate) struct PerLane<T> {
    pub(crate) plain: T,
    pub(crate) readers: T,
}

/// What the value of a key says about its rule. Candidates and other clients say nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stated {
    pub(crate) kind: Kind,
    pub(crate) weight: Option<NonZeroU32>,
    pub(crate) capacity: Option<u32>,
}

impl Lane {
    pub(crate) const BOTH: [Self; 2] = [Self::Plain, Self::Readers];

    pub(crate) fn of(key: &[u8]) -> Self {
        let tail = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        if tail < Self::Readers.prefix().as_bytes() { Self::Plain } else { Self::Readers }
    }

    /// Returns what follows the prefix of the queue.
    pub(crate) fn prefix(self) -> &'static str {
        if self == Self::Readers { "r-" } else { "" }
    }
}

impl<T: PartialEq> PerLane<T> {
    pub(crate) fn contains(&self, value: &T) -> bool {
        self.plain == *value || self.readers == *value
    }
}

impl<T> Index<Lane> for PerLane<T> {
    type Output = T;

    fn index(&self, lane: Lane) -> &T {
        match lane {
            Lane::Plain => &self.plain,
            Lane::Readers => &self.readers,
        }
    }
}

impl<T> IndexMut<Lane> for PerLane<T> {
    fn index_mut(&mut self, lane: Lane) -> &mut T {
        match lane {
            Lane::Plain => &mut self.plain,
            Lane::Readers => &mut self.readers,
        }
    }
}

impl Rule {
    pub(crate) const MUTEX: Self = Self { kind: Kind::Mutex, permits: 1, weight: 1 };
    pub(crate) const ELECTION: Self = Self { kind: Kind::Election, ..Self::MUTEX };
    pub(crate) const WRITE: Self = Self { kind: Kind::Write, ..Self::MUTEX };
    pub(crate) const READ: Self = Self { kind: Kind::Read, ..Self::MUTEX };

    pub(crate) const fn semaphore(permits: u32, weight: u32) -> Self {
        assert!(0 < weight && weight <= permits);
        Self { kind: Kind::Semaphore, permits, weight }
    }

    pub(crate) fn lane(&self) -> Lane {
        if self.kind == Kind::Read { Lane::Readers } else { Lane::Plain }
    }

    /// A reader waits for everybody but readers. Everybody else waits for all.
    pub(crate) fn waits_for(&self) -> &'static [Lane] {
        if self.kind == Kind::Read { &[Lane::Plain] } else { &Lane::BOTH }
    }

    /// Returns the weight of an older key. A key that states none, or one of another capacity, takes all permits.
    /// Weights are added in 64 bits, where the sum is exact for any queue that etcd can hold.
    pub(crate) fn weigh(&self, stated: Option<Stated>) -> u64 {
        let weight = stated.filter(|_| self.mismatch(stated).is_none()).and_then(|stated| stated.weight);
        weight.map_or(self.permits, u32::from).into()
    }

    /// Returns whether its weight fits beside `ahead`.
    pub(crate) fn has_room(&self, ahead: u64) -> bool {
        ahead + u64::from(self.weight) <= u64::from(self.permits)
    }

    /// Returns the length of a list that has as many keys as can hold together, and `more`.
    pub(crate) fn holders_and(&self, more: usize) -> usize {
        (self.permits as usize).saturating_add(more)
    }

    /// Returns whether a holder proves that all older places have ended.
    pub(crate) fn is_exclusive(&self) -> bool {
        !matches!(self.kind, Kind::Read | Kind::Semaphore)
    }

    /// Returns whether a hold can pass on before its key is deleted. In an election it cannot, because other processes
    /// take the oldest key for the leader.
    pub(crate) fn hands_over(&self) -> bool {
        self.kind != Kind::Election
    }

    /// Returns whether a holder may prove its release to other sessions. The proof covers all older keys.
    pub(crate) fn gives_receipts(&self) -> bool {
        self.is_exclusive() && self.hands_over()
    }

    /// Returns what the value of its key states.
    pub(crate) fn stated(&self) -> Stated {
        let shared = |number| (self.kind == Kind::Semaphore).then_some(number);
        Stated {
            kind: self.kind,
            weight: shared(self.weight).and_then(NonZeroU32::new),
            capacity: shared(self.permits),
        }
    }

    /// Returns why this place cannot share the queue with such a key. Only semaphores and members of groups
    /// cannot be mixed with other kinds. Elections state no kind and do not check it.
    pub(crate) fn mismatch(&self, stated: Option<Stated>) -> Option<Mismatch> {
        let Stated { kind, capacity, .. } = stated?;
        match (kind, self.kind) {
            (Kind::Election, _) | (_, Kind::Election) => None,
            (Kind::Semaphore, Kind::Semaphore) => {
                let stored = capacity.filter(|stored| *stored != self.permits)?;
                Some(Mismatch::Capacity { stored, asked: self.permits })
            }
            (Kind::Semaphore | Kind::Member, _) | (_, Kind::Semaphore) => {
                Some(Mismatch::Kind { stored: kind, asked: self.kind })
            }
            _ => None,
        }
    }
}

/// Why two users cannot share a name.
#[derive(Debug)]
pub(crate) enum Mismatch {
    Kind { stored: Kind, asked: Kind },
    Capacity { stored: u32, asked: u32 },
}

impl Mismatch {
    pub(crate) fn of(self, name: &str) -> Error {
        let name = name.to_owned();
        match self {
            Self::Kind { stored, asked } => {
                Error::KindMismatch { name, stored: stored.as_str(), asked: asked.as_str() }
            }
            Self::Capacity { stored, asked } => Error::CapacityMismatch { name, stored, asked },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_key_without_a_weight_or_of_another_capacity_fills_a_semaphore() {
        let rule = Rule::semaphore(4, 1);
        let three = Rule::semaphore(4, 3).stated();
        assert_eq!(rule.weigh(Some(three)), 3);
        for stated in [None, Some(Stated { weight: None, ..three }), Some(Rule::semaphore(5, 1).stated())] {
            assert_eq!(rule.weigh(stated), 4);
        }
    }

    #[test]
    fn a_semaphore_shares_its_queue_with_semaphores_only() {
        let mismatch = |rule: Rule, other: Rule| rule.mismatch(Some(other.stated()));
        let semaphore = Rule::semaphore(4, 1);
        let locks = [Rule::MUTEX, Rule::READ, Rule::WRITE];
        for rule in locks {
            assert_matches!(mismatch(rule, semaphore), Some(Mismatch::Kind { .. }));
            assert_matches!(mismatch(semaphore, rule), Some(Mismatch::Kind { .. }));
            assert!(locks.iter().all(|other| mismatch(rule, *other).is_none()));
        }
        assert!(mismatch(semaphore, Rule::semaphore(4, 2)).is_none());
        let other = mismatch(semaphore, Rule::semaphore(5, 1));
        assert_matches!(other, Some(Mismatch::Capacity { stored: 5, asked: 4 }));
    }
}
