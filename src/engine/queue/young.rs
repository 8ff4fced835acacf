//! The places whose keys need no watch yet, so that a short hold costs none.

use std::mem::take;

use crate::engine::messages::PlaceId;

/// A place is young until the third tick after it entered: for 100 to 150 ms.
#[derive(Default)]
pub(super) struct Young {
    pub(super) before_first_tick: Vec<PlaceId>,
    after_one_tick: Vec<PlaceId>,
    after_two_ticks: Vec<PlaceId>,
}

impl Young {
    pub(super) fn is_empty(&self) -> bool {
        self.before_first_tick.is_empty() && self.after_one_tick.is_empty() && self.after_two_ticks.is_empty()
    }

    /// Counts a tick, and returns the places that are not young any more.
    pub(super) fn tick(&mut self) -> Vec<PlaceId> {
        let old = take(&mut self.after_two_ticks);
        self.after_two_ticks = take(&mut self.after_one_tick);
        self.after_one_tick = take(&mut self.before_first_tick);
        old
    }
}
