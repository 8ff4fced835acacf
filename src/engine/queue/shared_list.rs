//! When the waiters of a session share one list of all keys.
//!
//! That list is the largest reply that a waiter asks for. On a narrow link it may never arrive in time, while the
//! renewals do. If the session asked for it again and again, the queue would stand still behind a living lease.
//!
//! 1. After a shared list without an answer, the queue *asks for less*: its first waiter lists as a lone one does.
//! 2. That ends after so many answered reads, and needs no grant. On an overloaded name, each first waiter gives up
//!    before it has listed its [parts](super::long).
//! 3. Parts do not tell the length of the queue. If that is in doubt, a short list tells it before the next shared one.
//!    The session may have too few of the waiters by now.
//! 4. Each further failure doubles the number of reads. An answered shared list resets it.

use crate::engine::messages::{Op, Reply, Selection};

/// For so many answered reads a queue asks for less: after the first failure, and at most.
const FIRST_PAUSE: u32 = 64;
const LONGEST_PAUSE: u32 = 4_096;

/// What has become of the last shared list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SharedList {
    #[default]
    Answered,
    /// The queue asks for less for a `pause` of so many reads, of which some are `left`.
    Failed { pause: u32, left: u32 },
}

impl SharedList {
    pub(super) fn asks_for_less(self) -> bool {
        matches!(self, Self::Failed { left: 1.., .. })
    }

    /// Returns the state after a read for the waiters has ended.
    pub(super) fn after(self, op: &Op, reply: &Reply) -> Self {
        let is_shared = matches!(op, Op::List(Selection::EVERYONE));
        let failed = |pause| Self::Failed { pause, left: pause };
        match (self, reply) {
            (_, Reply::Listed(_)) if is_shared => Self::Answered,
            (Self::Failed { pause, left }, Reply::Listed(_)) => Self::Failed { pause, left: left.saturating_sub(1) },
            (Self::Answered, _) if is_shared => failed(FIRST_PAUSE),
            // The list that tells the length counts, too.
            (Self::Failed { pause, left: 0 }, _) if matches!(op, Op::List(_)) => failed(LONGEST_PAUSE.min(2 * pause)),
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::messages::{Failure, Listing};

    const SHARED: Op = Op::List(Selection::EVERYONE);
    const SHORT: Op = Op::List(Selection { limit: 4, ..Selection::EVERYONE });
    const LOST: Reply = Reply::Failed(Failure::Unknown);
    const ANSWER: Reply = Reply::Listed(Listing { at: 1, keys: Vec::new(), cut: None, length: 0 });

    /// Loses a list, and returns for how many answered reads the queue then asks for less.
    fn pause_after(state: &mut SharedList, lost: &Op) -> usize {
        *state = state.after(lost, &LOST);
        let mut reads = 0;
        while state.asks_for_less() {
            *state = state.after(&SHORT, &LOST).after(&SHORT, &ANSWER);
            reads += 1;
        }
        reads
    }

    #[test]
    fn the_pause_doubles_up_to_its_bound_until_a_shared_list_is_answered() {
        let mut state = SharedList::default();
        assert_eq!(pause_after(&mut state, &SHORT), 0);
        let pauses = [SHARED, SHORT, SHARED, SHARED, SHARED, SHARED, SHARED, SHARED];
        assert_eq!(pauses.map(|op| pause_after(&mut state, &op)), [64, 128, 256, 512, 1_024, 2_048, 4_096, 4_096]);
        state = state.after(&SHARED, &ANSWER);
        assert_eq!(pause_after(&mut state, &SHARED), 64);
    }
}
