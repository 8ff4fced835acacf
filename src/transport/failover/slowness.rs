//! When a member that answers is so slow that it is compared with another one. Pure functions.
//!
//! Each release on a slow member delays all waiters of the lock, wherever they are connected.
//!
//! 1. A member is *slow* if a write is late that left after a late answer, and none was prompt in between. So one stall
//!    does not count, however many writes it delays.
//! 2. A write is not late if it has shared the network with a large value. It would wait behind that value on any
//!    member.
//! 3. A pause follows each comparison and each move, or a session would go from member to member.
//! 4. The pause doubles with each comparison that finds nobody better, because all of etcd may be overloaded.
//! 5. The other member has to continue the history of the slow one, also at a given endpoint. The slow member still
//!    serves, so another history is no restore. A move there would end all holds, and could give a lock two holders.

use std::time::Duration;

use etcd_client::proto::PbResponseHeader;
use tokio::time::Instant;

use crate::transport::connection::transfers::Transfers;

/// A write that takes so long is late. A nearby etcd that is well needs some milliseconds.
const LATE_WRITE_THRESHOLD: Duration = Duration::from_millis(250);

/// The pause after a move. A renewal stream that is younger may have come with that move.
pub(super) const SHORTEST_COMPARISON_PAUSE: Duration = Duration::from_secs(30);
const LONGEST_COMPARISON_PAUSE: Duration = Duration::from_secs(240);

/// The writes of one connection.
#[derive(Debug, Default)]
pub(crate) struct LateWrites {
    /// When the first late answer came after the last prompt one.
    since: Option<Instant>,
}

impl LateWrites {
    /// Notes the answer to a write that was `sent` then. Returns whether it shows a slow member.
    pub(crate) fn on_answer(&mut self, sent: Instant, now: Instant, transfers: &Transfers) -> bool {
        if now - sent < LATE_WRITE_THRESHOLD {
            self.since = None;
            return false;
        }
        if transfers.last(now) >= Some(sent) {
            return false;
        }
        let since = *self.since.get_or_insert(now);
        since <= sent
    }
}

/// The pause between comparisons. All connections to a cluster share it.
#[derive(Debug, Default)]
pub(crate) struct ComparisonPause {
    length: Duration,
    end: Option<Instant>,
}

impl ComparisonPause {
    /// Returns whether a comparison may begin. If so, it counts as one that finds nobody better, until a move follows.
    pub(crate) fn try_compare(&mut self, now: Instant) -> bool {
        let last = match self.end {
            Some(end) if now < end => return false,
            Some(end) if now - end < LONGEST_COMPARISON_PAUSE => self.length,
            // Earlier trouble is long over.
            _ => SHORTEST_COMPARISON_PAUSE,
        };
        self.begin(LONGEST_COMPARISON_PAUSE.min(2 * last), now);
        true
    }

    pub(crate) fn on_move(&mut self, now: Instant) {
        self.begin(SHORTEST_COMPARISON_PAUSE, now);
    }

    fn begin(&mut self, length: Duration, now: Instant) {
        self.length = length;
        self.end = Some(now + length);
    }
}

/// Returns whether the reply to a write fits an `earlier` one, which had come before that write left. The cluster's id is
/// not enough: a sole founder that has lost its data founds a cluster with the same id again.
pub(crate) fn continues_history(earlier: &PbResponseHeader, later: &PbResponseHeader) -> bool {
    later.cluster_id == earlier.cluster_id && later.raft_term >= earlier.raft_term && later.revision >= earlier.revision
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::LazyLock;

    use super::*;

    fn at(millis: u64) -> Instant {
        static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
        *BEGUN + Duration::from_millis(millis)
    }

    /// Each write lasts for a range of milliseconds.
    fn show_slowness<const N: usize>(transfers: &Transfers, writes: [Range<u64>; N]) -> [bool; N] {
        let mut late = LateWrites::default();
        writes.map(|write| late.on_answer(at(write.start), at(write.end), transfers))
    }

    /// Returns in which of these seconds a comparison begins, if the member is slow in all of them.
    fn comparisons(pause: &mut ComparisonPause, seconds: Range<u64>) -> Vec<u64> {
        seconds.filter(|second| pause.try_compare(at(1_000 * second))).collect()
    }

    #[test]
    fn one_stall_shows_no_slow_member_but_a_late_write_after_it_does() {
        let writes = [0..900, 100..900, 899..1_149, 900..1_150];
        assert_eq!(show_slowness(&Transfers::default(), writes), [false, false, false, true]);
    }

    #[test]
    fn a_prompt_write_clears_the_member() {
        assert_eq!(show_slowness(&Transfers::default(), [0..300, 300..549, 600..900]), [false; 3]);
    }

    #[test]
    fn writes_beside_an_upload_do_not_count() {
        let mut transfers = Transfers::default();
        transfers.begin_upload();
        transfers.begin_upload();
        transfers.end_upload(at(0));
        assert_eq!(show_slowness(&transfers, [1..300, 300..600]), [false; 2]);
        transfers.end_upload(at(899));
        assert_eq!(show_slowness(&transfers, [600..900, 900..1_200, 1_200..1_500]), [false, false, true]);
    }

    #[test]
    fn a_write_behind_a_download_does_not_count() {
        let mut transfers = Transfers::default();
        transfers.on_download(at(299));
        assert_eq!(show_slowness(&transfers, [0..300, 300..600, 600..900]), [false, false, true]);
    }

    #[test]
    fn comparisons_in_vain_become_rare_until_the_trouble_is_over() {
        let mut pause = ComparisonPause::default();
        assert_eq!(comparisons(&mut pause, 0..1_000), [0, 60, 180, 420, 660, 900]);
        assert_eq!(comparisons(&mut pause, 2_000..2_100), [2_000, 2_060]);
    }

    #[test]
    fn a_history_goes_on_after_an_election_but_never_back_or_under_another_id() {
        let earlier = PbResponseHeader { cluster_id: 1, member_id: 1, revision: 10, raft_term: 3 };
        let continues = |cluster_id, revision, raft_term| {
            continues_history(&earlier, &PbResponseHeader { cluster_id, member_id: 2, revision, raft_term })
        };
        assert_eq!([continues(1, 10, 3), continues(1, 11, 3), continues(1, 10, 4)], [true; 3]);
        assert_eq!([continues(2, 10, 3), continues(1, 9, 3), continues(1, 11, 2), continues(1, 9, 4)], [false; 4]);
    }

    #[test]
    fn the_shortest_pause_follows_any_move() {
        let mut pause = ComparisonPause::default();
        pause.on_move(at(0));
        assert_eq!(comparisons(&mut pause, 0..100), [30, 90]);
        pause.on_move(at(100_000));
        assert_eq!(comparisons(&mut pause, 100..150), [130]);
    }
}
