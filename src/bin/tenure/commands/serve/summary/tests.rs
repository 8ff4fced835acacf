//! What the page reports to operators, and what it does not: no etcd, no browser.

use std::ops::Range;
use std::time::Instant;

use super::*;
use crate::cluster::live::model::tests::{gone, model, put, says};

const BEGUN: SystemTime = UNIX_EPOCH;

/// A board that begins before anything is held, and the time of its last update.
struct Page {
    summary: Summary,
    model: Model,
    now: SystemTime,
}

impl Page {
    fn new() -> Self {
        let mut page = Self { summary: Summary::new(), model: model(), now: BEGUN };
        page.findings_after(0);
        page
    }

    /// What is reported when so many seconds have passed.
    fn findings_after(&mut self, seconds: u64) -> Vec<String> {
        self.now += Duration::from_secs(seconds);
        let shown = self.summary.show(&self.model, None, self.now);
        shown.findings.into_iter().map(|finding| format!("{}: {}", finding.name, finding.what)).collect()
    }

    /// Somebody holds `a` for so many seconds, at these two revisions.
    fn hold(&mut self, seconds: u64, revisions: [i64; 2]) {
        self.model.apply(&[put("a/1-0", &says("one", "mutex"), revisions[0])]);
        self.findings_after(0);
        self.findings_after(seconds);
        self.model.apply(&[gone("a/1-0", revisions[1])]);
        self.findings_after(0);
    }

    /// Nobody holds anything for an hour.
    fn rest(&mut self) {
        self.findings_after(3_600);
        self.model.tick(Instant::now() + self.now.duration_since(BEGUN).expect("it is later"));
        assert_eq!(self.model.names().count(), 0);
        self.findings_after(0);
    }

    fn learn(&mut self, lease: i64, granted: u64, remaining: u64) {
        self.model.learn(lease, Some((Duration::from_secs(granted), Duration::from_secs(remaining))));
    }
}

#[test]
fn numbered_keys_that_keep_nobody_waiting_raise_no_alert() {
    let mut page = Page::new();
    page.model.apply(&[put("users/1", "", 5), put("users/2", "", 6)]);
    assert_eq!(page.findings_after(0), [""; 0]);
}

#[test]
fn a_key_without_a_lease_is_reported() {
    let mut page = Page::new();
    page.model.apply(&[put("a/by-hand", "", 5), put("a/1-0", &says("one", "mutex"), 6)]);
    let findings = page.findings_after(0);
    let finding = "a: the key a/by-hand has no lease: it does not expire, and blocks this name";
    assert_eq!(findings, [format!("{finding}; if nobody needs it: etcdctl del a/by-hand")]);
}

/// The first key looks like other data, and the second like a lock of its own.
#[test]
fn a_key_that_takes_a_number_is_reported_while_somebody_waits_for_the_pool() {
    let waiter = r#"{"identity":"one","kind":"mutex","pool":{"count":1}}"#;
    for (key, findings) in [("pool/0/x", 1), ("pool/0/0", 1), ("pool/1/x", 0), ("pool/00/x", 0)] {
        let mut page = Page::new();
        page.model.apply(&[put(key, "", 5)]);
        assert_eq!(page.findings_after(0), [""; 0]);
        page.model.apply(&[put("pool/1-0", waiter, 6)]);
        let found = page.findings_after(0);
        assert_eq!(found.len(), findings, "{key}");
        assert!(found.iter().all(|found| found.starts_with(&format!("pool: the key {key} has no lease"))), "{found:?}");
        page.model.apply(&[gone("pool/1-0", 7)]);
        assert_eq!(page.findings_after(0), [""; 0]);
    }
}

/// The page lists only the first findings.
#[test]
fn a_blocked_lock_comes_before_other_findings() {
    let mut page = Page::new();
    let waiter = says("one", "mutex");
    page.model.apply(&[put("a/1-0", &waiter, 5), put("z/by-hand", "", 6), put("z/2-0", &waiter, 7)]);
    page.learn(1, 20, 4);
    let findings = page.findings_after(0);
    assert!(findings[0].starts_with("z: the key") && findings[1].starts_with("a: "), "{findings:?}");
}

#[test]
fn a_hold_that_takes_much_longer_than_the_last_ones_is_reported() {
    let mut page = Page::new();
    for revision in [5, 7, 9] {
        page.hold(6, [revision, revision + 1]);
        page.rest();
    }
    page.model.apply(&[put("a/2-0", &says("two", "mutex"), 20)]);
    page.findings_after(0);
    assert!(page.findings_after(18).is_empty());
    assert_eq!(page.findings_after(1), ["a: held for 19 s; the longest of the last holds took 6 s"]);
}

/// Leaders stay for as long as they run.
#[test]
fn a_long_term_of_a_leader_is_not_reported() {
    let mut page = Page::new();
    for revision in [5, 7, 9] {
        page.hold(6, [revision, revision + 1]);
    }
    page.model.apply(&[put("a/2-0", "10.0.0.7:80", 20)]);
    page.findings_after(0);
    assert!(page.findings_after(3_600).is_empty());
}

#[test]
fn a_queue_that_grows_is_reported() {
    let mut page = Page::new();
    let join = |page: &mut Page, numbers: Range<i64>| {
        let keys = numbers.map(|n| put(&format!("a/{n:x}-0"), &says("one", "mutex"), n));
        page.model.apply(&keys.collect::<Vec<_>>());
    };
    join(&mut page, 1..7);
    for _ in 0..12 {
        assert!(page.findings_after(5).is_empty());
    }
    join(&mut page, 7..11);
    assert!(page.findings_after(0).is_empty());
    join(&mut page, 11..12);
    assert_eq!(page.findings_after(0), ["a: the queue grows: 10 wait, 5 a minute ago"]);
}

/// The page shows one line for each name and concern.
#[test]
fn the_findings_of_a_name_have_different_concerns() {
    let mut page = Page::new();
    for revision in [5, 7, 9] {
        page.hold(6, [revision, revision + 1]);
    }
    page.model.apply(&[put("a/1-0", &says("one", "mutex"), 20)]);
    for _ in 0..12 {
        page.findings_after(5);
    }
    let waiters = (21..31).map(|n| put(&format!("a/{n:x}-0"), &says("two", "mutex"), n));
    page.model.apply(&waiters.collect::<Vec<_>>());
    let findings = page.summary.show(&page.model, None, page.now).findings;
    let concerns: Vec<_> = findings.iter().map(|finding| finding.concern).collect();
    assert_eq!(concerns, [Concern::LongHold, Concern::GrowingQueue]);
}

#[test]
fn a_lease_that_its_owner_does_not_renew_is_reported() {
    let mut page = Page::new();
    page.model.apply(&[put("a/1-0", &says("one", "mutex"), 5)]);
    page.learn(1, 20, 5);
    assert!(page.findings_after(0).is_empty());
    page.learn(1, 20, 4);
    assert_eq!(page.findings_after(0), ["a: the holder's lease expires in less than 5 s unless it is renewed"]);
}

/// With thousands of sessions, the last answer about a lease is older than its TTL.
#[test]
fn an_old_answer_is_no_alarm() {
    let mut page = Page::new();
    page.model.apply(&[put("a/1-0", &says("one", "mutex"), 5)]);
    page.learn(1, 10, 8);
    page.model.tick(Instant::now() + Duration::from_secs(60));
    assert!(page.findings_after(60).is_empty());
}
