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

/// The pools that are in use, each with the count that was stated last.
#[derive(Default)]
pub(crate) struct Pools(BTreeMap<String, u32>);

impl Pools {
    /// Notes what an entry of the queue `name` states. Returns the name of its pool if that was not known.
    pub(crate) fn learn<'a>(&mut self, name: &'a str, part: PoolPart) -> Option<&'a str> {
        let pool = part.pool(name)?;
        let known = self.0.insert(pool.to_owned(), part.count);
        known.is_none().then_some(pool)
    }

    /// Returns the pool to which the queue `name` belongs, and what its entries are there.
    pub(crate) fn of<'a>(&self, name: &'a str) -> Option<(&'a str, PoolPart)> {
        let part = |pool, number| Some((pool, PoolPart { count: *self.0.get(pool)?, number }));
        part(name, None).or_else(|| numbered(name).and_then(|(pool, number)| part(pool, Some(number))))
    }

    pub(crate) fn retain(&mut self, is_in_use: impl Fn(&str) -> bool) {
        self.0.retain(|pool, _| is_in_use(pool));
    }
}
