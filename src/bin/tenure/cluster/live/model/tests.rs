//! Changes of keys, and what they make of the model: no etcd, no terminal.

use std::time::SystemTime;

use tenure::Waiter;
use tenure::etcd_client::proto::{PbEvent, PbKeyValue};

use super::*;

pub(crate) fn model() -> Model {
    Model::new("", Instant::now())
}

/// A key of the lease that its last part names.
fn kv(key: &str, value: &str, created: i64, modified: i64) -> PbKeyValue {
    let lease = key.rsplit('/').next().unwrap_or_default().trim_start_matches("r-").split('-').next();
    PbKeyValue {
        key: key.into(),
        value: value.into(),
        create_revision: created,
        mod_revision: modified,
        version: 1,
        lease: lease.and_then(|lease| i64::from_str_radix(lease, 16).ok()).unwrap_or(0),
    }
}

pub(crate) fn put(key: &str, value: &str, created: i64) -> Event {
    Event(PbEvent { r#type: 0, kv: Some(kv(key, value, created, created)), prev_kv: None })
}

pub(crate) fn gone(key: &str, revision: i64) -> Event {
    let kv = PbKeyValue { key: key.into(), mod_revision: revision, ..PbKeyValue::default() };
    Event(PbEvent { r#type: 1, kv: Some(kv), prev_kv: None })
}

pub(crate) fn says(identity: &str, kind: &str) -> String {
    format!(r#"{{"identity":"{identity}","kind":"{kind}","since":1700000000}}"#)
}

fn holders(model: &Model, name: &str) -> Vec<String> {
    let queue = &model.names[name].queue;
    queue.holders().map(|place| model.sessions.identity(place).to_owned()).collect()
}

fn names(model: &Model) -> Vec<&str> {
    model.names().map(|name| &*name.queue.name).collect()
}

fn rate(model: &Model, name: &str) -> f64 {
    model.rate(model.names[name].handoffs())
}

/// After the counting has become exact.
fn later(model: &Model) -> Instant {
    model.begun + RATE_WINDOW
}

#[test]
fn a_hand_off_moves_the_hold_to_the_next_and_is_counted() {
    let mut model = model();
    model.tick(later(&model));
    model.apply(&[put("jobs/a/1-0", &says("one", "mutex"), 5), put("jobs/a/2-0", &says("two", "mutex"), 6)]);
    assert_eq!(holders(&model, "jobs/a"), ["one"]);
    assert_eq!(model.names["jobs/a"].queue.waiting(), 1);
    model.apply(&[gone("jobs/a/1-0", 7)]);
    assert_eq!(holders(&model, "jobs/a"), ["two"]);
    assert_eq!(rate(&model, "jobs/a"), 2.0 / RATE_WINDOW.as_secs_f64());
    assert_eq!(model.revision, 7);
    let since = model.names["jobs/a"].queue.places()[0].waiter.since();
    assert_eq!(since, SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(1_700_000_000)));
}

/// A waiter that leaves the queue is no hand-off.
#[test]
fn a_waiter_that_gives_up_is_no_hand_off() {
    let mut model = model();
    model.tick(later(&model));
    model.apply(&[put("a/1-0", "", 5), put("a/2-0", "", 6), gone("a/2-0", 7)]);
    assert_eq!((holders(&model, "a").len(), model.names["a"].queue.waiting()), (1, 0));
    assert_eq!(rate(&model, "a"), 1.0 / RATE_WINDOW.as_secs_f64());
}

/// A lease that ends takes all of its keys at one revision: those between do not hold for a moment.
#[test]
fn what_happens_at_one_revision_happens_at_once() {
    let mut model = model();
    model.tick(later(&model));
    model.apply(&[put("a/1-0", "", 5), put("a/1-1", "", 6), put("a/2-0", "", 7)]);
    model.apply(&[gone("a/1-0", 8), gone("a/1-1", 8)]);
    assert_eq!(rate(&model, "a"), 2.0 / RATE_WINDOW.as_secs_f64());
}

#[test]
fn readers_hold_together_and_permits_until_they_run_out() {
    let mut model = model();
    model.apply(&[
        put("config/r-1-0", &says("one", "read"), 5),
        put("config/r-2-0", &says("two", "read"), 6),
        put("config/3-0", &says("three", "write"), 7),
        put("config/r-4-0", &says("four", "read"), 8),
    ]);
    assert_eq!(holders(&model, "config"), ["one", "two"]);
    let permit = r#"{"identity":"x","kind":"semaphore","weight":1,"capacity":2}"#;
    model.apply(&[put("gpu/1-0", permit, 9), put("gpu/2-0", permit, 10), put("gpu/3-0", permit, 11)]);
    let queue = &model.names["gpu"].queue;
    assert_eq!((queue.holding(), queue.waiting(), queue.places()[0].request()), (2, 1, "semaphore 1/2".to_owned()));
}

/// A candidate's key contains its value. Its identity is in the key of its session.
#[test]
fn a_candidate_is_told_by_its_session_or_by_its_key() {
    let mut model = model();
    model.apply(&[put("office/1f-0", "10.0.0.7:80", 5)]);
    assert_eq!(holders(&model, "office"), ["1f-0"]);
    model.apply(&[put("~session/1f", r#"{"identity":"api-7"}"#, 4)]);
    assert_eq!(holders(&model, "office"), ["api-7"]);
    // What else lies there says nothing of it.
    model.apply(&[put("~session/revoke/office/1f-1", r#"{"identity":"ops"}"#, 6)]);
    model.apply(&[gone("~session/revoke/office/1f-1", 7)]);
    assert_eq!(holders(&model, "office"), ["api-7"]);
    assert_eq!(names(&model), ["office"]);
    // A proclamation is the same term.
    let proclaimed = kv("office/1f-0", "10.0.0.7:90", 5, 8);
    model.apply(&[Event(PbEvent { r#type: 0, kv: Some(proclaimed), prev_kv: None })]);
    let office = &model.names["office"];
    assert_eq!(office.queue.places()[0].value.as_deref(), Some("10.0.0.7:90"));
    assert_eq!((office.handoffs(), model.revision), (1, 8));
    model.apply(&[gone("~session/1f", 9)]);
    assert_eq!(holders(&model, "office"), ["1f-0"]);
}

/// Queues are read after the revision from which on they are watched.
#[test]
fn changes_older_than_what_was_read_take_nothing_back() {
    let mut model = model();
    let place = Place::new(Waiter::from(&KeyValue(kv("a/1-0", &says("again", "mutex"), 9, 9))));
    let queues = vec![Queue::new("a".into(), vec![place])];
    model.read(Snapshot { revision: 5, queues, ..Snapshot::default() });
    model.apply(&[put("a/1-0", &says("before", "mutex"), 6), gone("a/1-0", 7)]);
    assert_eq!(holders(&model, "a"), ["again"]);
    model.apply(&[put("a/1-0", &says("again", "mutex"), 9)]);
    assert_eq!((holders(&model, "a"), model.names["a"].handoffs()), (vec!["again".to_owned()], 0));
    // And what is read again replaces everything.
    model.read(Snapshot { revision: 10, ..Snapshot::default() });
    assert!(names(&model).is_empty());
}

/// A directory without entries is no queue, but its other keys count as waiting.
#[test]
fn keys_that_are_nobodys_are_no_queue_and_yet_block_one() {
    let mut model = model();
    model.apply(&[put("config/colour", "blue", 5)]);
    assert!(names(&model).is_empty());
    model.apply(&[put("config/1-0", &says("one", "mutex"), 6)]);
    assert_eq!((names(&model), holders(&model, "config")), (vec!["config"], vec!["colour".to_owned()]));
    model.apply(&[gone("config/colour", 7), put("config/colour", "red", 8)]);
    assert_eq!((holders(&model, "config"), model.names["config"].queue.waiting()), (vec!["one".to_owned()], 1));
    model.apply(&[gone("config/1-0", 9)]);
    assert!(holders(&model, "config").is_empty() && model.queue("config").is_empty());
    assert_eq!(model.names["config"].queue.waiting(), 0);
}

#[test]
fn a_name_is_shown_for_a_while_after_its_last_holder() {
    let mut model = model();
    let begun = later(&model);
    model.tick(begun);
    model.apply(&[put("a/1-0", "", 5), gone("a/1-0", 6)]);
    model.tick(begun + RATE_WINDOW);
    assert_eq!((names(&model), holders(&model, "a").len()), (vec!["a"], 0));
    model.tick(begun + RATE_WINDOW + Duration::from_millis(1));
    assert!(names(&model).is_empty() && !model.names.contains_key("a"));
}

#[test]
fn names_are_relative_to_the_namespace() {
    let mut model = Model::new("prod/", Instant::now());
    model.apply(&[
        put("prod/a/1-0", "", 5),
        put("test/a/1-0", "", 6),
        put("prod/~session/1", r#"{"identity":"x"}"#, 7),
    ]);
    assert_eq!((names(&model), holders(&model, "a")), (vec!["a"], vec!["x".to_owned()]));
}

#[test]
fn slashes_are_part_of_a_name() {
    let mut model = model();
    model.apply(&[put("/a//1-0", "", 5), put("/a/1-0", "", 6), put("a//1-0", "", 7), put("/1-0", "", 8)]);
    assert_eq!(names(&model), ["/a", "/a/", "a/"], "and no name is empty");
}

/// A busy cluster has more leases than can be asked for in their TTL. Most of them are renewed between two answers.
#[test]
fn leases_are_asked_for_in_turn_and_stay_as_etcd_answered() {
    let mut model = model();
    let begun = model.begun;
    assert_eq!(model.due([0, 7, 7, 8, 9], 2), [7, 8]);
    let answer = Some((Duration::from_secs(10), Duration::from_secs(9)));
    model.learn(7, answer);
    assert_eq!(model.due([0, 7, 8, 9], 2), [8, 9]);
    model.learn(8, None);
    assert!(model.due([0, 7, 8], 2).is_empty());
    model.tick(begun + Duration::from_secs(4));
    assert_eq!(model.lease(7), answer);
    assert_eq!((model.lease(8), model.lease(9)), (None, None));
    model.learn(8, None);
    model.tick(begun + Duration::from_secs(8));
    assert_eq!(model.due([8, 7, 9], 3), [9, 7, 8], "unknown ones first, then the oldest answers");
}

#[test]
fn partitions_of_one_name_share_a_line() {
    let mut model = model();
    let share = |identity: &str| format!(r#"{{"identity":"{identity}","kind":"mutex","member":0}}"#);
    model.apply(&[put("indexer/1-0", &says("one", "member"), 5), put("indexer/lock/1-1", &says("one", "mutex"), 6)]);
    for partition in 0..11 {
        let owner = if partition % 2 == 0 { ("1-2", share("one")) } else { ("2-2", share("two")) };
        model.apply(&[put(&format!("indexer/{partition}/{}", owner.0), &owner.1, 7 + partition)]);
    }
    model.apply(&[put("indexer/10/2-3", &share("two"), 20)]);
    let listed = model.listed();
    let lines: Vec<_> = listed.iter().map(|line| (&*line.name, line.kind(), line.holding(), line.waiting())).collect();
    assert_eq!(
        lines,
        [("indexer", "member", 1, 0), ("indexer/*", "partition", 11, 1), ("indexer/lock", "mutex", 1, 0)]
    );
    assert_eq!(listed[1].identities(&model.sessions).collect::<Vec<_>>(), ["one", "two"]);
    let partitions: Vec<_> = listed[1].places().map(Place::request).collect();
    assert_eq!(partitions[9..], ["partition 9", "partition 10", "partition 10"]);
}

/// A replica that stops has left the group before its work ends.
#[test]
fn a_holder_that_has_left_the_group_is_not_mistaken_for_the_next() {
    let mut model = model();
    let member = r#"{"identity":"two","kind":"member","capacity":2}"#;
    let share =
        |identity: &str, number: u64| format!(r#"{{"identity":"{identity}","kind":"mutex","member":{number}}}"#);
    model.apply(&[put("indexer/2-0", member, 5)]);
    model.apply(&[put("indexer/0/1-2", &share("one", 7), 6), put("indexer/0/2-2", &share("two", 0), 8)]);
    model.apply(&[put("indexer/1/2-3", &share("two", 0), 9)]);
    let shares = crate::cluster::partitions::of_group(&model, "indexer")["partitions"].take();
    let expected = serde_json::json!([
        { "partition": 0, "holder": null, "token": 6, "next": "two", "value": null },
        { "partition": 1, "holder": "two", "token": 9, "next": null, "value": "" },
    ]);
    assert_eq!(shares, expected);
}

/// A key of other data, with a lease.
fn data(key: &str, value: &str, revision: i64) -> Event {
    Event(PbEvent { r#type: 0, kv: Some(PbKeyValue { lease: 7, ..kv(key, value, revision, revision) }), prev_kv: None })
}

/// Whatever happens at intervals walks through the names, and a change walks through the queue of its name.
#[test]
fn other_data_is_in_no_name_however_it_is_laid_out() {
    let mut model = model();
    for n in 1..=100 {
        model.apply(&[put(&format!("wide/item{n}"), "x", 2 * n), put(&format!("deep/{n}/item"), "x", 2 * n + 1)]);
    }
    model.apply(&[gone("wide/item1", 300)]);
    assert!(model.names.is_empty() && model.unread.is_empty());
    assert_eq!(model.others["wide"].places().len(), 99);
}

#[test]
fn a_value_is_kept_only_while_it_is_shown() {
    let has_value = |model: &Model| {
        let queues: Vec<_> = model.names.values().map(|name| &name.queue).collect();
        format!("{queues:?} {:?}", model.others).contains("115, 51, 99, 114, 101, 116")
    };
    let mut model = model();
    let copied_lock = says("s3cret", "mutex");
    model.apply(&[put("a/password", "s3cret", 5), data("a/copy", &copied_lock, 6)]);
    assert!(!has_value(&model));
    model.apply(&[put("a/1-0", "", 7), put("a/password", "s3cret", 8), data("a/token", "s3cret", 8)]);
    assert!(!has_value(&model));
    model.apply(&[data("a/copy", &copied_lock, 9)]);
    assert!(has_value(&model));
    model.apply(&[gone("a/1-0", 10)]);
    assert!(!has_value(&model));
}

#[test]
fn a_read_of_values_takes_no_newer_value_back() {
    let copied_lock = |identity| data("a/x", &says(identity, "mutex"), 5);
    let read = |identity| Some(Queue::new("a".into(), vec![Place::of(copied_lock(identity).kv().unwrap())]));
    let mut model = model();
    model.apply(&[copied_lock("old"), put("a/1-0", "", 6)]);
    assert_eq!(model.take_unread().len(), 1);
    model.apply(&[gone("a/1-0", 7), copied_lock("new"), put("a/1-0", "", 9)]);
    for (answer, revision) in [(read("old"), 6), (None, 9), (read("new"), 9)] {
        assert_eq!(model.take_unread().len(), 1);
        model.fill("a".into(), answer, revision);
    }
    model.fill("a".into(), read("old"), 9);
    assert_eq!(model.queue("a")[0].waiter.identity(), "new");
}

#[test]
fn keys_without_a_lease_are_not_read_again_for_each_lock() {
    let mut model = model();
    model.apply(&[put("a/data", "x", 5), put("a/1-0", "", 6), gone("a/1-0", 7), put("a/1-0", "", 8)]);
    assert!(model.take_unread().is_empty());
}
