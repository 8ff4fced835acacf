//! Keeps the callers of a session in their order through an outage.
//!
//! 1. etcd applies requests that travel together in any order. So waiters that an outage has delayed enter one after
//!    the other, and later ones wait for them. Readers that follow each other enter together.
//! 2. That takes [`MOST_ROUND_TRIPS`]. If more have been delayed, neighbours enter together, too.
//! 3. Without an outage, nobody waits for the request of another.

use super::{Context, EntryOrder, Queue, Stage};
use crate::engine::messages::PlaceId;
use crate::engine::rule::Lane;

/// Each one makes the outage longer for all later callers.
const MOST_ROUND_TRIPS: usize = 50;

impl Queue {
    pub(in crate::engine) fn keep_order(&mut self, id: PlaceId) {
        if self.is_entering_waiter(id) {
            self.order.delayed.insert(id);
        }
    }

    pub(in crate::engine) fn give_up_order(&mut self) {
        self.order.delayed.clear();
    }

    pub(super) fn is_entering_waiter(&self, id: PlaceId) -> bool {
        self.places.get(&id).is_some_and(|place| place.stage == Stage::Enters && place.tries.is_none())
    }

    /// Makes the steps due whose turn has come. Returns the youngest place that may enter.
    pub(super) fn admit_in_order(&mut self, context: &Context) -> PlaceId {
        let EntryOrder { delayed, parked, most } = &mut self.order;

        // Size the groups by the longest backlog, so that they do not shrink while it drains.
        *most = if delayed.is_empty() { 0 } else { delayed.len().max(*most) };
        let last_neighbour = delayed.iter().nth(most.saturating_sub(1) / MOST_ROUND_TRIPS).or(delayed.last());

        // Readers at the front hold together, so their order does not matter.
        let is_reader = |id: &&PlaceId| self.places[*id].rule.lane() == Lane::Readers;
        let readers = delayed.iter().take(context.config.limits.in_flight_permits).take_while(is_reader);
        let youngest = readers.last().max(last_neighbour).copied().unwrap_or(PlaceId::MAX);

        // The youngest is pushed first, which leaves the oldest at the front.
        while let Some(&id) = parked.range(..=youngest).next_back() {
            parked.remove(&id);
            self.due.push_front(id);
        }
        youngest
    }
}
