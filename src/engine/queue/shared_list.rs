//! When the waiters of a session share one list of all keys.
//!
//! That list is the largest reply that a waiter asks for. On a narrow link it may never arrive in time, while the
//! renewals do. If the session asked for it again and again, the queue would stand still behind a living lease.
//!
//! 1. After a shared list without an answer, the queue *asks for less*: its first waiter lists as a lone one does.
//! 2. That *pause* ends after so many answered reads, and needs no grant. On an overloaded name, each first waiter gives
//!    up before it has listed its [parts](super::long).
//! 3. The pause is long only if the list was slow. A quick failure usually comes from a closed connection. It counts all
//!    the same, because a proxy may close the connection at every large reply.
//! 4. Parts do not tell the length of the queue. If that is in doubt, a short list tells it before the next shared one.
//!    The session may have too few of the waiters by now.
//! 5. Each failure after a pause doubles the number of reads.
//! 6. An answered shared list makes the queue forget its failures. So do enough other reads after the pause, because a
//!    short queue needs no shared list, and outages would add up.

use crate::engine::messages::{Op, Reply, Selection, TICKS_OF_SLOW_READ};

/// For so many answered reads a queue asks for less: at least after a quick failure and after a slow one, and at most.
const QUICK_PAUSE: u32 = 1;
const SLOW_PAUSE: u32 = 64;
const LONGEST_PAUSE: u32 = 4_096;

/// So many answered reads after its pause, a failure is forgotten.
const READS_UNTIL_FORGOTTEN: u32 = 64;

/// What has become of the last shared list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SharedList {
    #[default]
    Answered,
    /// The queue asks for less for a `pause` of so many reads. So many were `answered` since the failure.
    Failed { pause: u32, answered: u32 },
}

impl SharedList {
    /// Returns the length of the pause, while it lasts.
    pub(super) fn pause(self) -> Option<u32> {
        match self {
            Self::Failed { pause, answered } if answered < pause => Some(pause),
            _ => None,
        }
    }

    pub(super) fn asks_for_less(self) -> bool {
        self.pause().is_some()
    }

    /// Returns the state after a read for the waiters has ended, at the age of so many `ticks`.
    pub(super) fn after(self, op: &Op, reply: &Reply, ticks: u32) -> Self {
        let is_shared = matches!(op, Op::List(Selection::EVERYONE));
        let least = if ticks >= TICKS_OF_SLOW_READ { SLOW_PAUSE } else { QUICK_PAUSE };
        match (self, reply) {
            (_, Reply::Listed(_)) if is_shared => Self::Answered,
            (Self::Failed { pause, answered }, Reply::Listed(_)) => {
                let answered = answered + 1;
                if answered < pause + READS_UNTIL_FORGOTTEN { Self::Failed { pause, answered } } else { Self::Answered }
            }
            (Self::Answered, _) if is_shared => Self::Failed { pause: least, answered: 0 },
            // The list that tells the length counts, too.
            (Self::Failed { pause, .. }, _) if !self.asks_for_less() && matches!(op, Op::List(_)) => {
                Self::Failed { pause: (2 * pause).clamp(least, LONGEST_PAUSE), answered: 0 }
            }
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
    const QUICK: u32 = 5;
    const SLOW: u32 = 6;

    /// Loses a list, and returns for how many answered reads the queue then asks for less. Other lists fail meanwhile.
    fn pause_after(state: &mut SharedList, lost: &Op, ticks: u32) -> usize {
        *state = state.after(lost, &LOST, ticks);
        let mut reads = 0;
        while state.asks_for_less() {
            *state = state.after(&SHORT, &LOST, SLOW).after(&SHORT, &ANSWER, QUICK);
            reads += 1;
            assert!(reads <= 4_096, "the pause has no end");
        }
        reads
    }

    #[test]
    fn the_pause_doubles_up_to_its_bound_until_a_shared_list_is_answered() {
        let mut state = SharedList::default();
        assert_eq!(pause_after(&mut state, &SHORT, SLOW), 0);
        let lost = [SHARED, SHORT, SHARED, SHARED, SHARED, SHARED, SHARED, SHARED];
        assert_eq!(lost.map(|op| pause_after(&mut state, &op, SLOW)), [64, 128, 256, 512, 1_024, 2_048, 4_096, 4_096]);
        state = state.after(&SHARED, &ANSWER, SLOW);
        assert_eq!(pause_after(&mut state, &SHARED, SLOW), 64);
    }

    #[test]
    fn the_pause_begins_with_one_read_until_a_list_is_slow() {
        let mut state = SharedList::default();
        let ticks = [QUICK, QUICK, QUICK, SLOW, QUICK];
        assert_eq!(ticks.map(|ticks| pause_after(&mut state, &SHARED, ticks)), [1, 2, 4, 64, 128]);
    }

    #[test]
    fn a_failure_is_forgotten_64_reads_after_its_pause() {
        for (reads, next_pause) in [(63, 128), (64, 1)] {
            let mut state = SharedList::default();
            pause_after(&mut state, &SHARED, SLOW);
            for _ in 0..reads {
                state = state.after(&SHORT, &ANSWER, QUICK);
            }
            assert_eq!(pause_after(&mut state, &SHARED, QUICK), next_pause);
        }
    }
}
