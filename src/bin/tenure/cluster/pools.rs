//! Finds the pools of numbers among the queues. No I/O.
//!
//! 1. The number `N` is the mutex `NAME/N`. Whoever is in the queue `NAME` waits for a number, also its first entry.
//! 2. The keys of a pool say so, except those of earlier releases. One key that says so is enough for the whole pool.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::numbered::numbered;

/// The kind of a pool in a list.
pub(crate) const POOL: &str = "pool";

/// What an entry is in its pool.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct PoolPart {
    pub(crate) count: u32,
    /// `None` if it waits for a number.
    pub(crate) number: Option<u32>,
}

impl PoolPart {
    /// Returns the name of the pool, for an entry of the queue `name`.
    pub(crate) fn pool(self, name: &str) -> Option<&str> {
        match self.number {
            None => Some(name),
            Some(stated) => numbered(name).filter(|(_, number)| *number == stated).map(|(pool, _)| pool),
        }
    }
}

/// The pools of which keys tell. For each: how many of its keys have which token, and state which count.
#[derive(Default)]
pub(crate) struct Pools(BTreeMap<String, BTreeMap<(i64, u32), usize>>);

impl Pools {
    /// Notes that the key with `token` states a count for `pool`.
    pub(crate) fn learn(&mut self, pool: &str, token: i64, count: u32) {
        *self.0.entry(pool.to_owned()).or_default().entry((token, count)).or_default() += 1;
    }

    /// Takes back what it has learnt from one key.
    pub(crate) fn forget(&mut self, pool: &str, token: i64, count: u32) {
        let Some(stated) = self.0.get_mut(pool) else { return };
        if let Some(keys @ 2..) = stated.remove(&(token, count)) {
            stated.insert((token, count), keys - 1);
        }
        if stated.is_empty() {
            self.0.remove(pool);
        }
    }

    /// Returns the count that the newest key of `pool` states.
    pub(crate) fn count(&self, pool: &str) -> Option<u32> {
        let ((_, count), _) = self.0.get(pool)?.last_key_value()?;
        Some(*count)
    }

    /// Returns the pool to which the queue `name` belongs, and what its entries are there.
    pub(crate) fn of<'a>(&self, name: &'a str) -> Option<(&'a str, PoolPart)> {
        let part = |pool, number| Some((pool, PoolPart { count: self.count(pool)?, number }));
        part(name, None).or_else(|| numbered(name).and_then(|(pool, number)| part(pool, Some(number))))
    }
}
