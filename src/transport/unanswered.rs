//! Which kinds of request a member has left unanswered for too long. Pure functions of times.
//!
//! 1. A kind is *overdue* if the member has refused it, or if it has answered none of that kind for half a second after it
//!    was asked. Only an answer to the same kind ends that.
//! 2. If the member has lately been slow with any kind, it gets three times as long in addition. So a slow etcd or a slow link
//!    causes one search, and not one for each request.
//! 3. If a search finds nobody who does better, the kind is not overdue again for as long as it has been failing. So the
//!    pauses between searches double.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::request_kind::RequestKind;

/// The least time that a member has for an answer.
pub(super) const SILENCE: Duration = Duration::from_millis(500);

/// The default time limit of a call. No member earns more patience, and a kind that fails for longer is worth a warning.
pub(super) const CALL: Duration = Duration::from_secs(5);

/// A slow answer counts half as much after this time.
const HALF_LIFE: Duration = Duration::from_secs(5);

/// The longest pause between two searches for a member that does better.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Unanswered {
    waits: BTreeMap<RequestKind, AnswerWait>,
    /// When the last answer to each kind came.
    answers: BTreeMap<RequestKind, Instant>,
    pace: Option<Pace>,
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
    Excused,
    /// The user was told.
    Reported,
}

/// The longest that the member has lately kept somebody waiting.
#[derive(Clone, Copy, Debug)]
struct Pace {
    waited: Duration,
    ended: Instant,
}

/// What has been failing for long.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Complaint {
    pub(super) kinds: Vec<RequestKind>,
    pub(super) refusal: Option<String>,
}

impl Unanswered {
    /// Notes a request. Returns whether it begins a wait.
    pub(super) fn ask(&mut self, kind: RequestKind, now: Instant) -> bool {
        if self.waits.contains_key(&kind) {
            return false;
        }
        let due = now + SILENCE + (3 * self.pace(now)).min(CALL);
        self.waits.insert(kind, AnswerWait { since: now, due, refusal: None, stage: WaitStage::New });
        true
    }

    /// Notes that the member cannot serve a request.
    pub(super) fn refuse(&mut self, kind: RequestKind, refusal: String, now: Instant) {
        self.ask(kind, now);
        let wait = self.waits.get_mut(&kind).expect("it was just asked for");
        wait.refusal = Some(refusal);
        if wait.stage == WaitStage::New {
            wait.due = now;
        }
    }

    pub(super) fn hear(&mut self, kind: RequestKind, now: Instant) {
        self.answers.insert(kind, now);
        let Some(AnswerWait { since, refusal: None, .. }) = self.waits.remove(&kind) else { return };
        let waited = (now - since).min(CALL / 2);
        if waited > self.pace(now) {
            self.pace = Some(Pace { waited, ended: now });
        }
    }

    /// Notes that nobody else serves the overdue kinds, either.
    pub(super) fn excuse(&mut self, now: Instant) {
        for wait in self.waits.values_mut().filter(|wait| wait.due <= now) {
            wait.due = now + (now - wait.since).min(LONGEST_PAUSE);
            wait.stage = wait.stage.max(WaitStage::Excused);
        }
    }

    /// Returns the kinds that have been failing for long, unless the user was told of one that still does.
    pub(super) fn complain(&mut self, now: Instant) -> Option<Complaint> {
        if self.is_reported() {
            return None;
        }
        let mut complaint = Complaint { kinds: Vec::new(), refusal: None };
        for (kind, wait) in self.waits.iter_mut().filter(|(_, wait)| now - wait.since >= CALL) {
            wait.stage = WaitStage::Reported;
            complaint.kinds.push(*kind);
            complaint.refusal = complaint.refusal.or(wait.refusal.clone());
        }
        (!complaint.kinds.is_empty()).then_some(complaint)
    }

    pub(super) fn is_reported(&self) -> bool {
        self.waits.values().any(|wait| wait.stage == WaitStage::Reported)
    }

    pub(super) fn overdue(&self, now: Instant) -> Vec<RequestKind> {
        self.waits.iter().filter(|(_, wait)| wait.due <= now).map(|(kind, _)| *kind).collect()
    }

    /// Returns whether a request of `kind` may go to the member: nothing is overdue, or only other kinds are and the member has
    /// served a read since.
    pub(super) fn admits(&self, kind: RequestKind, now: Instant) -> bool {
        let read = self.answers.get(&RequestKind::Read).copied();
        let is_apart = |other: RequestKind, due| other != kind && other != RequestKind::Read && Some(due) <= read;
        self.waits.iter().all(|(other, wait)| now < wait.due || is_apart(*other, wait.due))
    }

    pub(super) fn has_answered_since(&self, since: Instant) -> bool {
        self.answers.values().any(|came| *came >= since)
    }

    /// Returns when the first kind is overdue, unless an answer comes.
    pub(super) fn due(&self) -> Option<Instant> {
        self.waits.values().map(|wait| wait.due).min()
    }

    pub(super) fn is_refused_with(&self, refusal: &str) -> bool {
        self.waits.values().any(|wait| wait.refusal.as_deref() == Some(refusal))
    }

    /// Returns since when the overdue kinds have been waiting, if the member has refused none of them: it may only be slow.
    pub(super) fn silent_since(&self, now: Instant) -> Option<Instant> {
        let overdue = || self.waits.values().filter(|wait| wait.due <= now);
        overdue().map(|wait| wait.since).min().filter(|_| overdue().all(|wait| wait.refusal.is_none()))
    }

    fn pace(&self, now: Instant) -> Duration {
        let Some(Pace { waited, ended }) = self.pace else { return Duration::ZERO };
        waited.mul_f64(0.5_f64.powf((now - ended).div_duration_f64(HALF_LIFE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RequestKind::{Read, Write};

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_answer_proves_only_its_own_kind() {
        let mut unanswered = Unanswered::default();
        let begun = Instant::now();
        unanswered.ask(Write, begun);
        unanswered.ask(Read, begun);
        unanswered.hear(Read, begun + SILENCE / 2);
        assert_eq!(unanswered.overdue(begun + SILENCE / 2), []);
        assert_eq!(unanswered.overdue(begun + SILENCE), [Write]);
    }

    #[test]
    fn other_kinds_go_on_once_the_member_has_served_a_read() {
        let mut unanswered = Unanswered::default();
        let begun = Instant::now();
        unanswered.ask(Write, begun);
        let now = begun + SILENCE;
        assert!(!unanswered.admits(Read, now), "the member may be frozen");
        unanswered.hear(Read, now);
        assert!(unanswered.admits(Read, now) && !unanswered.admits(Write, now));
    }

    #[test]
    fn a_slow_answer_earns_patience_for_a_while() {
        let patience = |takes, later| {
            let mut unanswered = Unanswered::default();
            let begun = Instant::now();
            unanswered.ask(Read, begun);
            unanswered.hear(Read, begun + takes);
            let now = begun + takes + later;
            unanswered.ask(Write, now);
            unanswered.due().unwrap() - now - SILENCE
        };
        assert_eq!(patience(SECOND, Duration::ZERO), 3 * SECOND);
        assert_eq!(patience(SECOND, HALF_LIFE), 3 * SECOND / 2);
        assert_eq!(patience(100 * SECOND, Duration::ZERO), CALL);
        assert!(patience(100 * SECOND, 60 * SECOND) < SECOND / 100);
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
            unanswered.excuse(now);
            complaints.extend(unanswered.complain(now));
            unanswered.refuse(Write, "timed out".to_owned(), now);
            let due = unanswered.due().unwrap();
            pauses.push((due - now).as_secs());
            now = due;
        }
        assert_eq!(pauses, [1, 2, 4, 8, 10, 10]);
        assert_eq!(complaints, [Complaint { kinds: vec![Write], refusal: Some("timed out".to_owned()) }]);
        unanswered.hear(Write, now);
        assert!(!unanswered.is_reported());
    }
}
