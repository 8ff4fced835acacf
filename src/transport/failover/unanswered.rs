//! Which kinds of request a member has left unanswered for too long. Pure functions of times.
//!
//! 1. A kind is *overdue* if the member has refused it, or if it has answered none of that kind for half a second after
//!    it was asked. Only an answer to the same kind ends that.
//! 2. A slow answer earns the member three times as long for the next ones, so that a slow etcd causes few searches.
//!    But a member that was slow may hang next, which the renewals have to notice. They earn their time apart, by
//!    doubling it, up to 2 s.
//! 3. If a search finds nobody who does better, the kind is not overdue again for as long as it has been failing. So
//!    the pauses between searches double, which spares an overloaded etcd. The first one is short, because the search
//!    may have failed just as an election ended.
//! 4. While the sessions recover, a member that has just answered slowly is *busy*: only a refusal is overdue there.
//!    Silence does not end that: an overloaded etcd sends no byte for seconds, and the searches would keep it so.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::transport::connection::request_kind::RequestKind;
use crate::transport::times::{CALL_TIMEOUT, SILENCE_THRESHOLD};

/// With the default TTL, this leaves 3 s to find another member before jeopardy.
const LONGEST_RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A slow answer counts half as much after this time.
const SLOW_ANSWER_HALF_LIFE: Duration = Duration::from_secs(5);

/// The longest pause between two searches for a member that does better.
const LONGEST_SEARCH_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Unanswered {
    waits: BTreeMap<RequestKind, AnswerWait>,
    /// When the last answer to each kind came.
    answers: BTreeMap<RequestKind, Instant>,
    pace: Option<Pace>,
    renewal_pace: Option<Pace>,
    busy_until: Option<Instant>,
    /// When the first request left after which no byte has come.
    silent_since: Option<Instant>,
    /// How many bytes have come. It wraps around.
    received: usize,
}

/// The wait for the next answer to a kind.
#[derive(Debug)]
struct AnswerWait {
    since: Instant,
    due: Instant,
    /// What the member has said instead.
    refusal: Option<String>,
    stage: WaitStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WaitStage {
    New,
    /// A search has found nobody who does better.
    BackedOff,
    /// The user was told.
    Reported,
}

/// The time for an answer that the member has earned, and when.
#[derive(Clone, Copy, Debug)]
struct Pace {
    earned: Duration,
    ended: Instant,
}

/// What has been failing for long.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Complaint {
    pub(crate) kinds: Vec<RequestKind>,
    pub(crate) refusal: Option<String>,
}

impl Unanswered {
    /// Notes that anything leaves, also a health check.
    pub(crate) fn on_send(&mut self, now: Instant) {
        self.silent_since.get_or_insert(now);
    }

    /// Notes a request. Returns whether it begins a wait.
    pub(crate) fn on_request(&mut self, kind: RequestKind, now: Instant) -> bool {
        self.on_send(now);
        if self.waits.contains_key(&kind) {
            return false;
        }
        let due = now + self.timeout(kind, now);
        self.waits.insert(kind, AnswerWait { since: now, due, refusal: None, stage: WaitStage::New });
        true
    }

    /// Notes that the member cannot serve a request.
    pub(crate) fn refuse(&mut self, kind: RequestKind, refusal: String, now: Instant) {
        self.on_request(kind, now);
        self.silent_since = None;
        let wait = self.waits.get_mut(&kind).expect("it was just asked for");
        wait.refusal = Some(refusal);
        if wait.stage == WaitStage::New {
            wait.due = now;
        }
    }

    /// Notes whether the answer to a request that was `sent` then shows a busy member. The wait for its kind may be
    /// much older than the request, and a stream much older than the wait.
    pub(crate) fn note_load(&mut self, kind: RequestKind, sent: Instant, now: Instant) {
        let Some(AnswerWait { since, refusal: None, .. }) = self.waits.get(&kind) else { return };
        let took = now - sent.max(*since);
        // Other answers may come before an election, and so hide that a write is lost with the last leader.
        if took >= SILENCE_THRESHOLD && kind.needs_leader() {
            self.busy_until = self.busy_until.max(Some(now + LONGEST_SEARCH_INTERVAL.min(3 * took)));
        }
    }

    pub(crate) fn on_response(&mut self, kind: RequestKind, now: Instant) {
        self.answers.insert(kind, now);
        let Some(AnswerWait { since, due, refusal: None, .. }) = self.waits.remove(&kind) else { return };
        let (pace, most) = match kind {
            RequestKind::Renewal => (&mut self.renewal_pace, LONGEST_RENEWAL_TIMEOUT.min(2 * (due - since))),
            _ => (&mut self.pace, CALL_TIMEOUT),
        };
        let earned = most.min(3 * (now - since));
        if pace.is_none_or(|pace| earned > pace.left(now)) {
            *pace = Some(Pace { earned, ended: now });
        }
    }

    /// Takes back what the wait for a lost write has earned: the member was not slow.
    pub(crate) fn forget_pace(&mut self) {
        self.pace = None;
    }

    /// Notes that nobody else serves the overdue kinds, either.
    pub(crate) fn back_off(&mut self, now: Instant) {
        let first_pause = self.least_timeout(now);
        for wait in self.waits.values_mut().filter(|wait| wait.due <= now) {
            let pause = if wait.stage == WaitStage::New { first_pause } else { now - wait.since };
            wait.due = now + pause.min(LONGEST_SEARCH_INTERVAL);
            wait.stage = wait.stage.max(WaitStage::BackedOff);
        }
    }

    /// Returns the kinds that have been failing for long, unless the user was told of one that still does.
    pub(crate) fn take_warning(&mut self, now: Instant) -> Option<Complaint> {
        if self.is_reported() {
            return None;
        }
        let mut complaint = Complaint { kinds: Vec::new(), refusal: None };
        for (kind, wait) in self.waits.iter_mut().filter(|(_, wait)| now - wait.since >= CALL_TIMEOUT) {
            wait.stage = WaitStage::Reported;
            complaint.kinds.push(*kind);
            complaint.refusal = complaint.refusal.or(wait.refusal.clone());
        }
        (!complaint.kinds.is_empty()).then_some(complaint)
    }

    pub(crate) fn is_reported(&self) -> bool {
        self.waits.values().any(|wait| wait.stage == WaitStage::Reported)
    }

    pub(crate) fn overdue(&self, now: Instant) -> Vec<RequestKind> {
        self.waits.iter().filter(|(_, wait)| wait.due <= now).map(|(kind, _)| *kind).collect()
    }

    /// Returns whether a request of `kind` may go to the member: nothing is overdue, or only other kinds are and the
    /// member has served a read since.
    pub(crate) fn admits(&self, kind: RequestKind, now: Instant) -> bool {
        let read = self.answers.get(&RequestKind::Read).copied();
        let is_apart = |other: RequestKind, due| other != kind && other != RequestKind::Read && Some(due) <= read;
        self.waits.iter().all(|(other, wait)| now < wait.due || is_apart(*other, wait.due))
    }

    /// Returns when somebody has last read an answer.
    pub(crate) fn last_answer(&self) -> Option<Instant> {
        self.answers.values().max().copied()
    }

    pub(crate) fn has_answered_since(&self, since: Instant) -> bool {
        self.last_answer() >= Some(since)
    }

    /// Returns when the first kind is overdue, unless an answer comes.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.waits.values().map(|wait| wait.due).min()
    }

    /// Does the same for sessions that recover.
    pub(crate) fn due_in_recovery(&self) -> Option<Instant> {
        let busy_until = |wait: &AnswerWait| self.busy_until.filter(|_| wait.refusal.is_none());
        self.waits.values().filter_map(|wait| busy_until(wait).max(Some(wait.due))).min()
    }

    /// Returns the overdue kinds, and reads unless the member has served one `since` then.
    pub(crate) fn doubted(&self, since: Instant, now: Instant) -> Vec<RequestKind> {
        let mut kinds = self.overdue(now);
        if !kinds.contains(&RequestKind::Read) && self.answers.get(&RequestKind::Read) < Some(&since) {
            kinds.push(RequestKind::Read);
        }
        kinds
    }

    /// Returns whether the member has refused nothing that is overdue: it may only be slow.
    pub(crate) fn is_only_silent(&self, now: Instant) -> bool {
        self.waits.values().all(|wait| now < wait.due || wait.refusal.is_none())
    }

    /// Notes that bytes have come. A member that is slow still acknowledges each request in HTTP/2.
    pub(crate) fn receive(&mut self, bytes: usize) {
        self.received = self.received.wrapping_add(bytes);
        self.silent_since = None;
    }

    pub(crate) fn received(&self) -> usize {
        self.received
    }

    /// Returns for how long no byte has come after a request.
    pub(crate) fn silence(&self, now: Instant) -> Duration {
        now - self.silent_since.unwrap_or(now)
    }

    /// Returns the least time that the member has for an answer of an overdue kind.
    pub(crate) fn least_timeout(&self, now: Instant) -> Duration {
        self.overdue(now).into_iter().map(|kind| self.timeout(kind, now)).min().unwrap_or(SILENCE_THRESHOLD)
    }

    fn timeout(&self, kind: RequestKind, now: Instant) -> Duration {
        let pace = if kind == RequestKind::Renewal { self.renewal_pace } else { self.pace };
        pace.map_or(Duration::ZERO, |pace| pace.left(now)).max(SILENCE_THRESHOLD)
    }
}

impl Pace {
    fn left(self, now: Instant) -> Duration {
        self.earned.mul_f64(0.5_f64.powf((now - self.ended).div_duration_f64(SLOW_ANSWER_HALF_LIFE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RequestKind::{Read, Renewal, Watch, Write};

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_answer_proves_only_its_own_kind() {
        let mut unanswered = Unanswered::default();
        let begun = Instant::now();
        unanswered.on_request(Write, begun);
        unanswered.on_request(Read, begun);
        unanswered.on_response(Read, begun + SILENCE_THRESHOLD / 2);
        assert_eq!(unanswered.overdue(begun + SILENCE_THRESHOLD / 2), []);
        assert_eq!(unanswered.overdue(begun + SILENCE_THRESHOLD), [Write]);
    }

    #[test]
    fn other_kinds_go_on_once_the_member_has_served_a_read() {
        let mut unanswered = Unanswered::default();
        let begun = Instant::now();
        unanswered.on_request(Write, begun);
        let now = begun + SILENCE_THRESHOLD;
        assert!(!unanswered.admits(Read, now), "the member may be frozen");
        unanswered.on_response(Read, now);
        assert!(unanswered.admits(Read, now) && !unanswered.admits(Write, now));
    }

    #[test]
    fn slow_answers_earn_patience_for_a_while_and_renewals_little() {
        let timeout = |answers: &[RequestKind], later, kind| {
            let mut unanswered = Unanswered::default();
            let mut now = Instant::now();
            for kind in answers {
                unanswered.on_request(*kind, now);
                now += SECOND;
                unanswered.on_response(*kind, now);
            }
            unanswered.on_request(kind, now + later);
            unanswered.due().unwrap() - now - later
        };
        assert_eq!(timeout(&[Read], Duration::ZERO, Write), 3 * SECOND);
        assert_eq!(timeout(&[Read], SLOW_ANSWER_HALF_LIFE, Write), 3 * SECOND / 2);
        assert_eq!(timeout(&[Read], 30 * SECOND, Write), SILENCE_THRESHOLD);
        assert_eq!(timeout(&[Read], Duration::ZERO, Renewal), SILENCE_THRESHOLD);
        assert_eq!(timeout(&[Renewal], Duration::ZERO, Renewal), SECOND);
        assert_eq!(timeout(&[Renewal; 9], Duration::ZERO, Renewal), LONGEST_RENEWAL_TIMEOUT);
    }

    #[test]
    fn only_a_slow_answer_that_needs_a_leader_makes_a_member_busy() {
        for (kind, took, spared) in [
            (Renewal, SILENCE_THRESHOLD / 2, None),
            (Renewal, SECOND, Some(3)),
            (Read, 4 * SECOND, Some(10)),
            (Watch, 4 * SECOND, None),
        ] {
            let mut unanswered = Unanswered::default();
            let begun = Instant::now();
            unanswered.on_request(Write, begun);
            unanswered.on_request(kind, begun);
            let now = begun + 20 * SECOND;
            unanswered.note_load(kind, now - took, now);
            unanswered.on_response(kind, now);
            let due = spared.map_or(begun + SILENCE_THRESHOLD, |seconds| now + seconds * SECOND);
            assert_eq!(unanswered.due_in_recovery(), Some(due), "{kind:?} after {took:?}");
        }
    }

    #[test]
    fn searches_in_vain_become_rare_and_cause_one_complaint() {
        let mut unanswered = Unanswered::default();
        let begun = Instant::now();
        unanswered.refuse(Write, "timed out".to_owned(), begun);
        assert_eq!(unanswered.due(), Some(begun));
        let mut now = begun + SECOND;
        let mut pauses = Vec::new();
        let mut complaints = Vec::new();
        for _ in 0..6 {
            unanswered.back_off(now);
            complaints.extend(unanswered.take_warning(now));
            unanswered.refuse(Write, "timed out".to_owned(), now);
            let due = unanswered.due().unwrap();
            pauses.push((due - now).as_millis());
            now = due;
        }
        assert_eq!(pauses, [500, 1_500, 3_000, 6_000, 10_000, 10_000]);
        assert_eq!(complaints, [Complaint { kinds: vec![Write], refusal: Some("timed out".to_owned()) }]);
        unanswered.on_response(Write, now);
        assert!(!unanswered.is_reported());
    }
}
