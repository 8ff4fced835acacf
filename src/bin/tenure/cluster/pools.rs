//! Finds the pools of numbers among the queues. No I/O.
//!
//! 1. The number `N` is the mutex `NAME/N`. Whoever is in the queue `NAME` waits for a number, also its first entry.
//! 2. Each key of a pool says so. A queue without such a key belongs to no pool, whatever its name is.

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
