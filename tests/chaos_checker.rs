//! The checker of the chaos test finds every kind of broken promise.
//!
//! There is a small history with each broken promise, and a similar one that is correct or has an excuse.

#[allow(dead_code, reason = "figures are a run's")]
#[path = "chaos/check/mod.rs"]
mod check;
#[allow(dead_code, reason = "the clock is the workers'")]
#[path = "chaos/history.rs"]
mod history;

use std::ops::Range;

use check::measures::Measures;
use check::successes::{CHANCES, NOBODY};
use check::{RECOVERY, Rule, SCHEDULING, check, duty, long, steady};
use history::{
    COMMANDS, DIRECTOR, Event, Hold, How, Kind, Left, Nanos, Outcome, Process, SECOND, Seen, Share, What, lease_of,
};

const TTL: Nanos = 3 * SECOND;

/// Milliseconds.
const MS: Nanos = SECOND / 1_000;

fn hold(token: i64) -> Hold {
    Hold { name: "n".into(), token }
}

fn key(token: i64) -> String {
    format!("chaos/n/{token:x}-1")
}

fn at(at: Nanos, by: Process, what: What) -> Event {
    Event { at, by, what }
}

fn by_director(time: Nanos, what: What) -> Event {
    at(time, DIRECTOR, what)
}

/// A hold of process and token 1, say, that is valid at these instants, until the deadline.
fn held(process: Process, times: &[Nanos], deadline: Nanos) -> Vec<Event> {
    shared(Share::ALONE, process, times, deadline)
}

fn shared(share: Share, process: Process, times: &[Nanos], deadline: Nanos) -> Vec<Event> {
    let token = i64::from(process);
    let granted = What::Granted { ask: 0, hold: hold(token), key: key(token), share };
    let valid = times.iter().map(|&time| at(time, process, What::Valid { hold: hold(token), deadline }));
    [at(times[0], process, granted)].into_iter().chain(valid).collect()
}

fn worked(process: Process, from: Nanos, to: Nanos, deadline: Nanos) -> Vec<Event> {
    let hold = hold(process.into());
    let (began, ended) = (What::WorkBegan { hold: hold.clone() }, What::WorkEnded { hold, deadline });
    vec![at(from, process, began), at(to, process, ended)]
}

fn wrote(process: Process, element: u64, begun: Nanos, to: Nanos) -> Event {
    at(to, process, What::Wrote { hold: hold(process.into()), element, begun })
}

fn stopped(process: Process, from: Nanos, to: Nanos) -> Vec<Event> {
    vec![by_director(from, What::Stopping { process }), by_director(to, What::Woken { process })]
}

fn remains(file: &[u64]) -> Event {
    by_director(100 * SECOND, What::Remains { keys: vec![], leases: vec![], file: file.into() })
}

/// Which promises a history breaks, each once. Processes that finish are none of these histories' business.
fn broken(parts: &[Vec<Event>]) -> Vec<Rule> {
    let mut events = parts.concat();
    for process in 1..5 {
        if events.iter().any(|event| event.by == process) {
            events.push(at(90 * SECOND, process, What::Finished));
        }
    }
    let mut rules: Vec<_> = check(&events, TTL).into_iter().map(|violation| violation.rule).collect();
    rules.sort_unstable();
    rules.dedup();
    rules
}

const NOTHING: [Rule; 0] = [];

#[test]
fn holds_that_follow_each_other_are_fine() {
    assert_eq!(broken(&[held(1, &[10, 20], 90), held(2, &[21, 30], 90)]), NOTHING);
}

#[test]
fn two_valid_guards_at_one_instant_are_found() {
    assert_eq!(broken(&[held(1, &[10, 30], 90), held(2, &[20, 40], 90)]), [Rule::Exclusion]);
}

/// Even if a shorter hold lies between the two.
#[test]
fn a_guard_that_is_valid_long_after_is_found() {
    assert_eq!(broken(&[held(1, &[10, 90], 99), held(2, &[91, 92], 99), held(3, &[50, 60], 99)]), [Rule::Exclusion]);
}

#[test]
fn a_token_that_goes_back_is_found() {
    assert_eq!(broken(&[held(2, &[10, 20], 90), held(1, &[30, 40], 90)]), [Rule::Exclusion]);
}

#[test]
fn a_token_that_is_granted_twice_is_found() {
    let again = at(30, 2, What::Granted { ask: 1, hold: hold(1), key: key(1), share: Share::ALONE });
    assert_eq!(broken(&[held(1, &[10, 20], 90), vec![again]]), [Rule::Exclusion]);
}

#[test]
fn readers_hold_at_once_and_a_writer_beside_one_is_found() {
    let (read, write) = (Share::READ, Share::WRITE);
    let readers = [shared(read, 1, &[10, 50], 90), shared(read, 2, &[20, 40], 90)].concat();
    assert_eq!(broken(&[readers.clone(), shared(write, 3, &[51, 60], 90)]), NOTHING);
    assert_eq!(broken(&[readers.clone(), shared(write, 3, &[50, 60], 90)]), [Rule::Exclusion], "beside the longer");
    assert_eq!(broken(&[readers, shared(write, 3, &[41, 45], 90)]), [Rule::Exclusion], "within the longer");
    let writer = shared(write, 1, &[10, 20], 90);
    assert_eq!(broken(&[writer.clone(), shared(read, 2, &[21], 90), shared(read, 3, &[21], 90)]), NOTHING);
    assert_eq!(broken(&[writer.clone(), shared(read, 2, &[15], 90)]), [Rule::Exclusion], "a reader beside a writer");
    assert_eq!(broken(&[writer, shared(write, 2, &[15], 90)]), [Rule::Exclusion], "two writers");
    // A reader that passed a writer who was before it in the queue.
    assert_eq!(broken(&[shared(read, 2, &[5, 6], 90), shared(write, 1, &[10, 20], 90)]), [Rule::Exclusion]);
}

#[test]
fn more_weight_than_there_are_permits_is_found() {
    let permits = |weight, process, times: &[Nanos]| shared(Share { weight, of: 4 }, process, times, 90);
    assert_eq!(broken(&[permits(1, 1, &[10, 50]), permits(1, 2, &[20, 40]), permits(2, 3, &[30, 60])]), NOTHING);
    let three = [permits(1, 1, &[10, 50]), permits(1, 2, &[20, 40]), permits(3, 3, &[30, 60])];
    assert_eq!(broken(&three), [Rule::Exclusion]);
    // One goes in time, or is taken away by an operator.
    assert_eq!(broken(&[permits(1, 1, &[10, 50]), permits(1, 2, &[20, 29]), permits(3, 3, &[30, 60])]), NOTHING);
    let deleted = by_director(25, What::Deleting { key: key(2) });
    assert_eq!(broken(&[three.concat(), vec![deleted]]), NOTHING);
    // Who comes later may be seen earlier, if both were let in.
    assert_eq!(broken(&[permits(2, 2, &[10, 50]), permits(2, 1, &[20, 40])]), NOTHING);
    assert_eq!(broken(&[permits(3, 2, &[10, 50]), permits(2, 1, &[20, 40])]), [Rule::Exclusion]);
}

#[test]
fn work_of_too_many_at_once_is_found() {
    let working = |share, process: Process, from, to| {
        [shared(share, process, &[from], 90), worked(process, from, to, 90)].concat()
    };
    assert_eq!(broken(&[working(Share::READ, 1, 10, 30), working(Share::READ, 2, 11, 29)]), NOTHING);
    let writer = working(Share::WRITE, 3, 29, 40);
    let readers = [working(Share::READ, 1, 10, 30), working(Share::READ, 2, 11, 20)].concat();
    assert_eq!(broken(&[readers, writer]), [Rule::Work]);
}

#[test]
fn a_reader_s_key_is_of_its_lease_too() {
    assert_eq!(lease_of("chaos/n/1f-2"), Some(0x1f));
    assert_eq!(lease_of("chaos/n/r-1f-2"), Some(0x1f));
}

/// etcd gives the lock to the next at once; the holder hears of it a little later.
#[test]
fn two_guards_are_excused_once_an_operator_has_taken_the_key() {
    let overlap = [held(1, &[10, 30], 90), held(2, &[20, 40], 90)].concat();
    let deleted = by_director(15, What::Deleting { key: key(1) });
    assert_eq!(broken(&[overlap.clone(), vec![deleted]]), NOTHING);
    let revoked = by_director(15, What::Revoking { lease: 1 });
    assert_eq!(broken(&[overlap.clone(), vec![revoked]]), NOTHING);
    let too_late = by_director(25, What::Deleting { key: key(1) });
    assert_eq!(broken(&[overlap, vec![too_late]]), [Rule::Exclusion]);
}

/// A session uses its keys again.
#[test]
fn a_key_that_was_taken_long_ago_excuses_nobody() {
    let late = |times: [Nanos; 2]| times.map(|time| time + 20 * SECOND);
    let overlap = [held(1, &late([10, 30]), 90 * SECOND), held(2, &late([20, 40]), 90 * SECOND)].concat();
    let deleted = |time| vec![by_director(time, What::Deleting { key: key(1) })];
    assert_eq!(broken(&[overlap.clone(), deleted(5)]), [Rule::Exclusion]);
    assert_eq!(broken(&[overlap.clone(), deleted(5), deleted(20 * SECOND + 15)]), NOTHING);
    assert_eq!(broken(&[overlap, deleted(15 * SECOND)]), NOTHING, "it may have hung");
}

fn leader_back(away: u64) -> Event {
    by_director(18, What::LeaderBack { member: 2, kind: "StopLeaderForLong".into(), away })
}

/// A leader that was frozen revokes, on waking, what was renewed meanwhile (etcd #15247).
#[test]
fn two_guards_are_excused_once_etcd_has_given_the_lease_away() {
    let overlap = [held(1, &[10, 30], 90), held(2, &[20, 40], 90)].concat();
    let over = |kind: &str| by_director(18, What::FaultOver { kind: kind.into() });
    let deleted = |key: &str| by_director(19, What::Deleted { revision: 5, key: key.into() });
    let lease = deleted("chaos/~session/1");
    assert_eq!(broken(&[overlap.clone(), vec![leader_back(TTL), lease.clone()]]), NOTHING);
    for no_cause in [over("KillWaiter"), over("StopMemberForLong"), over("CutMembers"), leader_back(TTL / 2)] {
        assert_eq!(
            broken(&[overlap.clone(), vec![no_cause.clone(), lease.clone()]]),
            [Rule::Exclusion],
            "{no_cause:?}"
        );
    }
    let key = deleted(&key(1));
    assert_eq!(broken(&[overlap, vec![leader_back(TTL), key]]), [Rule::Exclusion], "the lease still stands");
}

/// The director's watch can be on a member that is seconds behind.
#[test]
fn a_holder_can_be_the_first_to_hear_that_its_lease_was_given_away() {
    let overlap = [held(1, &[10, 30], TTL), held(2, &[20, 40], TTL)].concat();
    let woken = leader_back(TTL);
    let heard = at(SECOND, 1, What::Ended { hold: hold(1), why: "Deleted".into() });
    let deleted = |revision, key: &str| by_director(2 * TTL, What::Deleted { revision, key: key.into() });
    let story =
        |revision| vec![woken.clone(), heard.clone(), deleted(revision, &key(1)), deleted(5, "chaos/~session/1")];
    assert_eq!(broken(&[overlap.clone(), story(5)]), NOTHING);
    assert_eq!(broken(&[overlap, story(4)]), [Rule::Exclusion], "the key went before its lease");
}

/// A session that closes revokes its lease before the deadline, too.
#[test]
fn a_lease_whose_holds_were_released_was_not_given_away() {
    let woken = leader_back(TTL);
    let gone = by_director(19, What::Deleted { revision: 5, key: "chaos/~session/1".into() });
    for (why, count) in [("Released", 0), ("Expired", 1)] {
        let ended = at(17, 1, What::Ended { hold: hold(1), why: why.into() });
        let measures = Measures::of(&[held(1, &[10], 90), vec![ended, woken.clone(), gone.clone()]].concat(), TTL);
        assert!(measures.to_string().ends_with(&format!("before their time: {count}")), "{why}: {measures}");
        assert_eq!(measures.to_string().matches("lease 1 is excused: member 2 led").count(), count);
    }
}

/// A guard looks at the clock when it is asked: that its process was stopped is no excuse.
#[test]
fn a_guard_that_is_valid_after_its_deadline_is_found() {
    assert_eq!(broken(&[held(1, &[10, 91], 90), stopped(1, 80, 91)]), [Rule::Deadline]);
}

#[test]
fn a_loss_that_is_told_late_is_found() {
    let told = |time| vec![at(time, 1, What::Ended { hold: hold(1), why: "Expired".into() })];
    assert_eq!(broken(&[held(1, &[10, 20], 90), told(90 + SCHEDULING)]), NOTHING);
    assert_eq!(broken(&[held(1, &[10, 20], 90), told(91 + SCHEDULING)]), [Rule::Deadline]);
    assert_eq!(broken(&[held(1, &[10, 20], 90), told(91 + SCHEDULING), stopped(1, 30, 100)]), NOTHING);
    // The lease was renewed since, as another hold on it has told.
    let other = Hold { name: "other".into(), token: 2 };
    let renewed = [
        at(25, 1, What::Granted { ask: 1, hold: other.clone(), key: key(1), share: Share::ALONE }),
        at(26, 1, What::Valid { hold: other, deadline: 95 }),
    ];
    assert_eq!(broken(&[held(1, &[10, 20], 90), told(91 + SCHEDULING), renewed.to_vec()]), NOTHING);
    // Lost before it was looked at: until when it held is not known.
    let granted = at(10, 1, What::Granted { ask: 0, hold: hold(1), key: key(1), share: Share::ALONE });
    assert_eq!(broken(&[vec![granted], told(91 + SCHEDULING)]), NOTHING);
}

#[test]
fn work_that_outlives_its_deadline_is_found() {
    let late = 91 * MS + SCHEDULING;
    let work = [held(1, &[10], 90 * MS), worked(1, 10, late, 90 * MS)].concat();
    assert_eq!(broken(std::slice::from_ref(&work)), [Rule::Work]);
    assert_eq!(broken(&[work.clone(), stopped(1, 20, 80 * MS)]), [Rule::Work], "awake before its deadline");
    assert_eq!(broken(&[work, stopped(1, 20, late - 1)]), NOTHING);
}

#[test]
fn work_of_two_at_once_is_found() {
    let first = [held(1, &[10], 90), worked(1, 10, 30, 90)].concat();
    assert_eq!(broken(&[first.clone(), held(2, &[31], 90), worked(2, 31, 40, 90)]), NOTHING);
    assert_eq!(broken(&[first.clone(), held(2, &[25], 90), worked(2, 25, 40, 90)]), [Rule::Work]);
    let deleted = by_director(15, What::Deleting { key: key(1) });
    assert_eq!(broken(&[first, held(2, &[25], 90), worked(2, 25, 40, 90), vec![deleted]]), NOTHING);
}

/// It was stopped between its grant and its work. What it tells as its deadline is when it looked.
#[test]
fn work_that_begins_after_a_stop_and_ends_at_once_is_fine() {
    // Its lease was last renewed some time before the stop. So the next one can begin less than a TTL after that.
    let (stop, woken, next) = (400 * MS, 6 * SECOND, TTL + 100 * MS);
    let late = [held(1, &[10], TTL), worked(1, woken, woken + MS, woken)].concat();
    let next = [held(2, &[next], 3 * TTL), worked(2, next, woken + SECOND, 3 * TTL)].concat();
    assert_eq!(broken(&[late.clone(), next.clone()]), [Rule::Work]);
    assert_eq!(broken(&[late, next, stopped(1, stop, woken)]), NOTHING);
}

#[test]
fn a_stop_that_ends_before_the_deadline_excuses_no_overlap() {
    let first = [held(1, &[10], TTL), worked(1, 10, TTL, TTL)].concat();
    let next = [held(2, &[TTL - MS], 3 * TTL), worked(2, TTL - MS, 2 * TTL, 3 * TTL)].concat();
    assert_eq!(broken(&[first, next, stopped(1, SECOND, TTL - 100 * MS)]), [Rule::Work]);
}

#[test]
fn work_that_never_ends_is_found_unless_its_process_was_killed() {
    let began = vec![at(10, 1, What::WorkBegan { hold: hold(1) })];
    assert_eq!(broken(&[held(1, &[10], 90), began.clone()]), [Rule::Work]);
    let killed = by_director(20, What::Killed { process: 1 });
    assert_eq!(broken(&[held(1, &[10], 90), began, vec![killed]]), NOTHING);
}

#[test]
fn unfenced_writes_at_once_are_found_unless_one_was_stopped_past_its_deadline() {
    let first = [held(1, &[10], 90), vec![wrote(1, 1, 10, 200)]].concat();
    let second = [held(2, &[100], 900), vec![wrote(2, 2, 100, 110)]].concat();
    // Its deadline had not passed when it wrote, and somebody else wrote.
    let early = [held(1, &[10], 300), vec![wrote(1, 1, 10, 200)]].concat();
    assert_eq!(broken(&[early, second.clone(), vec![remains(&[1, 2])]]), [Rule::Unfenced]);
    assert_eq!(broken(&[first.clone(), second.clone(), stopped(1, 20, 190), vec![remains(&[1])]]), NOTHING);
    // So late that the machine cannot be blamed.
    let late = [held(1, &[10], 90), vec![wrote(1, 1, 10, 91 + SCHEDULING)]].concat();
    assert_eq!(broken(&[late, second, vec![remains(&[1, 2])]]), [Rule::Unfenced]);
}

#[test]
fn an_unfenced_write_that_is_lost_for_no_reason_is_found() {
    let write = [held(1, &[10], 90), vec![wrote(1, 1, 10, 20)]].concat();
    assert_eq!(broken(&[write.clone(), vec![remains(&[1])]]), NOTHING);
    assert_eq!(broken(&[write, vec![remains(&[])]]), [Rule::Unfenced]);
}

fn put(revision: i64, key: &str, value: &str) -> Event {
    let created = revision;
    by_director(revision.unsigned_abs(), What::Put { revision, key: key.into(), created, value: value.into() })
}

fn element(revision: i64, place: u64, token: i64) -> Vec<Event> {
    let count = put(revision, "set/n/count", &(place + 1).to_string());
    vec![count, put(revision, &format!("set/n/e/{place}"), &format!("{token} {revision}"))]
}

#[test]
fn fenced_writes_out_of_order_are_found() {
    assert_eq!(broken(&[element(10, 0, 1), element(11, 1, 2), element(12, 2, 2)]), NOTHING);
    assert_eq!(broken(&[element(10, 0, 2), element(11, 1, 1)]), [Rule::Fenced]);
}

#[test]
fn a_fenced_write_that_is_lost_is_found() {
    let acknowledged = |place, element| vec![at(20, 1, What::Fenced { hold: hold(1), place, element })];
    assert_eq!(broken(&[element(10, 0, 1), acknowledged(0, 10)]), NOTHING);
    assert_eq!(broken(&[element(10, 0, 1), acknowledged(1, 11)]), [Rule::Fenced], "not there");
    assert_eq!(broken(&[element(10, 0, 1), acknowledged(0, 11)]), [Rule::Fenced], "another's");
    assert_eq!(broken(&[element(10, 0, 1), element(11, 0, 2)]), [Rule::Fenced], "written over");
    assert_eq!(broken(&[element(10, 1, 1)]), [Rule::Fenced], "the count is not that of the elements");
}

/// What is locked together is written together, each by the token of its own name.
#[test]
fn the_sets_of_two_names_are_told_apart() {
    let other = |revision, place: u64, token: i64| {
        let count = put(revision, "set/m/count", &(place + 1).to_string());
        vec![count, put(revision, &format!("set/m/e/{place}"), &format!("{token} {revision}"))]
    };
    assert_eq!(broken(&[element(10, 0, 5), other(10, 0, 2), element(11, 1, 6), other(12, 1, 3)]), NOTHING);
    assert_eq!(broken(&[element(10, 0, 5), other(10, 0, 2), element(11, 1, 6), other(12, 1, 1)]), [Rule::Fenced]);
    let hold = Hold { name: "m".into(), token: 5 };
    let acknowledged = vec![at(20, 1, What::Fenced { hold, place: 0, element: 10 })];
    assert_eq!(broken(&[element(10, 0, 5), acknowledged]), [Rule::Fenced], "written to another name");
}

/// One that is granted for several names at once overlaps in none of them.
#[test]
fn locks_taken_together_that_overlap_in_one_name_are_found() {
    let one = |name: &str, token, times: &[Nanos]| {
        let mut events = held(token, times, 90);
        for event in &mut events {
            if let What::Granted { hold, .. } | What::Valid { hold, .. } = &mut event.what {
                hold.name = name.into();
            }
        }
        events
    };
    assert_eq!(broken(&[one("a", 1, &[10, 20]), one("b", 1, &[10, 20]), one("b", 2, &[21, 30])]), NOTHING);
    assert_eq!(broken(&[one("a", 1, &[10, 20]), one("b", 1, &[10, 20]), one("b", 2, &[15])]), [Rule::Exclusion]);
}

/// The command of `etcdctl lock` is a hold as long as its key stands.
#[test]
fn a_command_of_etcdctl_beside_a_guard_is_found() {
    let command = |begun, ended| {
        let (hold, key) = (hold(5), "chaos/n/5".to_owned());
        let granted = What::Granted { ask: 0, hold: hold.clone(), key, share: Share::ALONE };
        let valid = |time| at(time, COMMANDS, What::Valid { hold: hold.clone(), deadline: ended });
        let finished = at(90 * SECOND, COMMANDS, What::Finished);
        vec![at(begun, COMMANDS, granted), valid(begun), valid(ended), finished]
    };
    assert_eq!(broken(&[held(1, &[10, 20], 90), command(21, 30)]), NOTHING);
    assert_eq!(broken(&[held(1, &[10, 20], 90), command(15, 30)]), [Rule::Exclusion]);
    assert_eq!(broken(&[command(15, 30), held(1, &[31, 40], 90)]), [Rule::Exclusion], "it was before it in the queue");
    let last = |what| vec![by_director(20, What::Healed), at(30, COMMANDS, what)];
    let asked = What::Asked { ask: 9, name: "n".into(), kind: Kind::Mutex, how: How::Lock };
    let waits = |granted: &[Event]| broken(&[last(asked.clone()), granted.to_vec()]);
    assert_eq!(waits(&[]), [Rule::Ending]);
    let granted = What::Granted { ask: 9, hold: hold(5), key: key(5), share: Share::ALONE };
    assert_eq!(waits(&[at(40, COMMANDS, granted), at(50, COMMANDS, What::Finished)]), NOTHING);
}

const CANDIDATE: &str = "chaos/leader/1-1";
const RIVAL: &str = "chaos/leader/2-1";

fn saw(time: Nanos, leader: Option<(i64, &str)>) -> Event {
    let seen = |(token, key): (i64, &str)| Seen { token, key: key.into(), value: key.into() };
    at(time, 1, What::Saw { election: "leader".into(), leader: leader.map(seen) })
}

/// The candidate leads from 10, and at 20 its rival, which stood at 15, does.
fn reigns() -> Vec<Event> {
    let gone = by_director(20, What::Deleted { revision: 20, key: CANDIDATE.into() });
    vec![put(10, CANDIDATE, CANDIDATE), put(15, RIVAL, RIVAL), gone]
}

#[test]
fn an_observer_that_sees_what_was_is_fine() {
    let seen = vec![saw(5, None), saw(11, Some((10, CANDIDATE))), saw(21, Some((15, RIVAL)))];
    assert_eq!(broken(&[reigns(), seen]), NOTHING);
    assert_eq!(broken(&[reigns(), vec![saw(21, Some((15, RIVAL)))]]), NOTHING);
}

#[test]
fn an_observer_that_goes_back_is_found() {
    let back = vec![saw(21, Some((15, RIVAL))), saw(22, Some((10, CANDIDATE)))];
    assert_eq!(broken(&[reigns(), back]), [Rule::Observers]);
}

/// At revision 15 the candidate leads, and nobody else.
#[test]
fn an_observer_that_sees_a_leader_who_never_was_is_found() {
    assert_eq!(broken(&[reigns(), vec![saw(16, Some((15, CANDIDATE)))]]), [Rule::Observers]);
    let vacancy = vec![saw(11, Some((10, CANDIDATE))), saw(21, None)];
    assert_eq!(broken(&[reigns(), vacancy]), [Rule::Observers]);
}

#[test]
fn an_observer_that_falls_asleep_is_found() {
    let healed = vec![by_director(30, What::Healed), at(40 + RECOVERY, 1, What::Finished)];
    assert_eq!(broken(&[reigns(), healed.clone(), vec![saw(11, Some((10, CANDIDATE)))]]), [Rule::Observers]);
    assert_eq!(broken(&[reigns(), healed, vec![saw(31, Some((15, RIVAL))), saw(11, None)]]), NOTHING);
}

/// One that was cut off sees the last vacancy, and not the leader before it.
#[test]
fn an_observer_that_skips_to_the_last_vacancy_is_fine() {
    let gone =
        |revision, key: &str| by_director(revision, What::Deleted { revision: revision as i64, key: key.into() });
    let history = vec![put(10, CANDIDATE, ""), gone(20, CANDIDATE), put(25, RIVAL, ""), gone(28, RIVAL)];
    let healed = vec![by_director(30, What::Healed), at(40 + RECOVERY, 1, What::Finished)];
    assert_eq!(broken(&[history.clone(), healed.clone(), vec![saw(5, None), saw(31, None)]]), NOTHING);
    // Nothing has changed since it was cut off.
    assert_eq!(broken(&[history.clone(), healed.clone(), vec![saw(5, None)]]), NOTHING);
    let later = vec![put(40, CANDIDATE, "")];
    assert_eq!(broken(&[history, healed, later, vec![saw(11, Some((10, CANDIDATE)))]]), [Rule::Observers]);
}

/// The term of the one who leads in [`reigns`], whose rival is called by its key.
fn term() -> Vec<Event> {
    let hold = Hold { name: "leader".into(), token: 10 };
    vec![at(11, 1, What::Granted { ask: 0, hold, key: CANDIDATE.into(), share: Share::ALONE })]
}

fn handed_over(to: &str, outcome: Outcome) -> Vec<Event> {
    let hold = Hold { name: "leader".into(), token: 10 };
    let told = What::HandedOver { hold: hold.clone(), to: to.into(), outcome: outcome.clone() };
    let mut events = vec![at(25, 1, told)];
    if outcome != Outcome::Done {
        events.push(at(26, 1, What::Releasing { hold }));
    }
    events
}

#[test]
fn a_hand_over_to_somebody_else_is_found() {
    assert_eq!(broken(&[reigns(), term(), handed_over(RIVAL, Outcome::Done)]), NOTHING);
    assert_eq!(broken(&[reigns(), term(), handed_over("chaos/leader/3-1", Outcome::Done)]), [Rule::Transfer]);
    let between = vec![put(12, "chaos/leader/3-1", "between")];
    assert_eq!(broken(&[reigns(), between, term(), handed_over(RIVAL, Outcome::Done)]), [Rule::Transfer]);
    let gone = by_director(19, What::Deleted { revision: 19, key: RIVAL.into() });
    assert_eq!(broken(&[reigns(), vec![gone], term(), handed_over(RIVAL, Outcome::Done)]), [Rule::Transfer]);
    let still = reigns()[..2].to_vec();
    assert_eq!(broken(&[still, term(), handed_over(RIVAL, Outcome::Done)]), [Rule::Transfer], "it leads still");
}

/// An error leaves the term as it is.
#[test]
fn a_hand_over_that_fails_and_ends_the_term_is_found() {
    let refused = || handed_over(RIVAL, Outcome::Refused("CannotBeAsked".into()));
    assert_eq!(broken(&[reigns(), term(), refused()]), [Rule::Transfer]);
    let later = [put(10, CANDIDATE, CANDIDATE), by_director(30, What::Deleted { revision: 20, key: CANDIDATE.into() })];
    assert_eq!(broken(&[later.to_vec(), term(), refused()]), NOTHING, "it was let go");
    let deleting = by_director(18, What::Deleting { key: CANDIDATE.into() });
    assert_eq!(broken(&[reigns(), term(), refused(), vec![deleting]]), NOTHING);
    let expired = by_director(20, What::Deleted { revision: 20, key: "chaos/~session/1".into() });
    assert_eq!(broken(&[reigns(), term(), refused(), vec![expired]]), NOTHING);
    // The key is used again: what becomes of it then is another term's.
    let before = by_director(5, What::Deleted { revision: 5, key: CANDIDATE.into() });
    assert_eq!(broken(&[vec![before], later.to_vec(), term(), refused()]), NOTHING);
    assert_eq!(broken(&[reigns(), term(), handed_over(RIVAL, Outcome::Lost)]), NOTHING);
}

#[test]
fn a_request_that_nobody_made_is_found() {
    let heard = || vec![at(20, 1, What::Heard { hold: hold(1) })];
    let request = |name: &str, tokens: &str| {
        vec![put(15, &format!("chaos/~session/revoke/{name}/2-1"), &format!("{{\"tokens\":{tokens}}}"))]
    };
    assert_eq!(broken(&[request("n", "[3,1]"), heard()]), NOTHING);
    assert_eq!(broken(&[request("n", "[3]"), heard()]), [Rule::Requests], "made to another");
    assert_eq!(broken(&[request("n/n", "[1]"), heard()]), [Rule::Requests], "by another name");
    assert_eq!(broken(&[heard()]), [Rule::Requests]);
}

#[test]
fn a_request_that_stays_is_found() {
    let left = |keys: &[String]| vec![at(20, 1, What::Requests { keys: keys.into() })];
    assert_eq!(broken(&[left(&[])]), NOTHING);
    assert_eq!(broken(&[left(&["chaos/~session/revoke/n/1-1".into()])]), [Rule::Requests]);
}

fn asked(time: Nanos, how: How) -> Event {
    at(time, 1, What::Asked { ask: 7, name: "n".into(), kind: Kind::Mutex, how })
}

fn left(time: Nanos, why: Left) -> Event {
    at(time, 1, What::Left { ask: 7, why })
}

#[test]
fn whoever_waits_without_a_limit_and_is_turned_away_is_found() {
    let failed = || left(20, Left::Failed("no leader".into()));
    assert_eq!(broken(&[vec![asked(10, How::Lock), failed()]]), [Rule::Patience]);
    assert_eq!(broken(&[vec![asked(10, How::Try), failed()]]), NOTHING);
}

#[test]
fn a_limit_that_is_cut_short_is_found() {
    let limited = |to| vec![asked(10, How::TryFor { millis: 5 }), left(to, Left::NotFree)];
    assert_eq!(broken(&[limited(10 + 5 * MS)]), NOTHING);
    assert_eq!(broken(&[limited(9 + 5 * MS)]), [Rule::Limit]);
}

#[test]
fn a_waiter_who_is_left_waiting_is_found() {
    let due = 20 + 2 * TTL + RECOVERY;
    let healed = || by_director(20, What::Healed);
    assert_eq!(broken(&[vec![asked(10, How::Lock), healed(), left(due, Left::GaveUp)]]), NOTHING);
    assert_eq!(broken(&[vec![asked(10, How::Lock), healed(), left(due + 1, Left::GaveUp)]]), [Rule::Ending]);
    assert_eq!(broken(&[vec![asked(10, How::Lock), healed()]]), [Rule::Ending]);
    let killed = by_director(15, What::Killed { process: 1 });
    assert_eq!(broken(&[vec![asked(10, How::Lock), healed(), killed]]), NOTHING);
}

#[test]
fn a_process_that_does_not_finish_is_found() {
    let events = [asked(10, How::Try), left(11, Left::NotFree), by_director(20, What::Healed)];
    let rules: Vec<_> = check(&events, TTL).into_iter().map(|violation| violation.rule).collect();
    assert_eq!(rules, [Rule::Ending]);
}

#[test]
fn partitions_without_an_owner_and_uneven_shares_are_found() {
    let told = |shares: &[usize]| {
        let shares = What::Shares { shares: shares.into(), of: 16 };
        // Who looks later finds that the first has left.
        let later = What::Shares { shares: vec![5], of: 16 };
        vec![
            by_director(20, What::Healed),
            at(30, 1, shares),
            at(31, 2, later),
            at(32, 1, What::Finished),
            at(32, 2, What::Finished),
        ]
    };
    assert_eq!(broken(&[told(&[5, 5, 6])]), NOTHING);
    assert_eq!(broken(&[told(&[5, 5, 5])]), [Rule::Ending]);
    assert_eq!(broken(&[told(&[4, 6, 6])]), [Rule::Ending]);
    assert_eq!(broken(&[told(&[16, 0])]), [Rule::Ending]);
    // Somebody must have looked.
    let took_part =
        at(10, 1, What::Asked { ask: 7, name: check::SHARED.into(), kind: Kind::Partitions, how: How::Run });
    assert_eq!(broken(&[vec![took_part.clone()], told(&[5, 5, 6])]), NOTHING);
    assert_eq!(broken(&[vec![took_part, by_director(20, What::Healed)]]), [Rule::Ending]);
}

#[test]
fn what_remains_is_found() {
    let healed = by_director(20, What::Healed);
    let left = |keys: &[String], leases: &[i64]| {
        vec![healed.clone(), by_director(30, What::Remains { keys: keys.into(), leases: leases.into(), file: vec![] })]
    };
    assert_eq!(broken(&[left(&[], &[])]), NOTHING);
    assert_eq!(broken(&[left(&[key(1)], &[])]), [Rule::Remains]);
    assert_eq!(broken(&[left(&[], &[1])]), [Rule::Remains]);
}

/// So many attempts of process 1, one a second, of which the first ones succeed.
fn tried(times: usize, successes: usize) -> Vec<Event> {
    let attempt = |time: usize| What::Tried { what: "proclaim".into(), succeeded: time < successes };
    (0..times).map(|time| at(time as Nanos * SECOND, 1, attempt(time))).collect()
}

/// Each refusal may have an excuse. All of them together have none.
#[test]
fn a_kind_of_request_that_never_succeeds_is_found() {
    assert_eq!(broken(&[tried(CHANCES, 0)]), [Rule::Successes]);
    assert_eq!(broken(&[tried(CHANCES, 1)]), NOTHING);
    assert_eq!(broken(&[tried(3 * CHANCES, 2)]), [Rule::Successes], "in proportion to how often it was made");
    assert_eq!(broken(&[tried(3 * CHANCES, 3)]), NOTHING);
    // A short run may have bad luck.
    assert_eq!(broken(&[tried(CHANCES - 1, 0)]), NOTHING);
}

#[test]
fn attempts_without_a_chance_are_not_counted() {
    // A process that is cut off fails at once, again and again.
    let mut burst = tried(10 * CHANCES, 0);
    for event in &mut burst {
        event.at /= 100;
    }
    assert_eq!(broken(&[burst]), NOTHING);
    let answers =
        |times: &[Nanos]| times.iter().map(|time| by_director(time * SECOND, What::Answered)).collect::<Vec<_>>();
    assert_eq!(broken(&[tried(CHANCES, 0), answers(&[0, CHANCES as Nanos])]), NOTHING, "the store was away");
    let each_second: Vec<_> = (0..CHANCES as Nanos).collect();
    assert_eq!(broken(&[tried(CHANCES, 0), answers(&each_second)]), [Rule::Successes]);
}

#[test]
fn transfers_that_are_always_refused_are_found() {
    let transfers = |to: &str, outcome: &Outcome| {
        let hold = Hold { name: "leader".into(), token: 10 };
        let told = What::HandedOver { hold, to: to.into(), outcome: outcome.clone() };
        (0..CHANCES as Nanos).map(|time| at(time * SECOND, 1, told.clone())).collect::<Vec<_>>()
    };
    let refused = Outcome::Refused("NotACandidate".into());
    assert_eq!(broken(&[transfers("2", &refused)]), [Rule::Successes]);
    assert_eq!(broken(&[transfers(NOBODY, &refused)]), NOTHING, "there is no such candidate");
    assert_eq!(broken(&[transfers("2", &Outcome::Lost), term()]), [Rule::Successes]);
    let revoked = vec![by_director(12, What::Revoking { lease: 1 })];
    assert_eq!(broken(&[transfers("2", &Outcome::Lost), term(), revoked]), NOTHING, "an operator ended the term");
    assert_eq!(broken(&[transfers("2", &Outcome::Unanswered { millis: 20_000 })]), [Rule::Successes]);
    assert_eq!(broken(&[transfers("2", &Outcome::Unanswered { millis: 20 })]), NOTHING, "the leader did not wait");
}

/// Somebody else may have each lock, but not the one that a task has for itself.
#[test]
fn tries_of_a_free_lock_that_always_fail_are_found() {
    let tries = |name: &str, how: How| {
        let attempt = |time: Nanos| {
            let asked = What::Asked { ask: time, name: name.into(), kind: Kind::Mutex, how };
            [at(time * SECOND, 1, asked), at((time + 1) * SECOND - 1, 1, What::Left { ask: time, why: Left::NotFree })]
        };
        (0..CHANCES as Nanos).flat_map(attempt).collect::<Vec<_>>()
    };
    for how in [How::Try, How::TryFor { millis: 9 }] {
        assert_eq!(broken(&[tries("own/1-0/jobs", how)]), [Rule::Successes]);
        assert_eq!(broken(&[tries("jobs", how)]), NOTHING);
    }
}

#[test]
fn campaigns_that_never_lead_are_found() {
    let runs = |grants: bool| {
        let run = |time: Nanos| {
            let (ask, name, begun) = (time, "shared".to_owned(), time * SECOND);
            let hold = Hold { name: "shared/3".into(), token: time as i64 };
            let asked = What::Asked { ask, name, kind: Kind::Partitions, how: How::Run };
            let granted = What::Granted { ask: 1_000 + time, hold, key: key(1), share: Share::ALONE };
            let left = What::Left { ask, why: Left::GaveUp };
            [(begun, asked), (begun + 1, granted), (begun + 2, left)].map(|(time, what)| at(time, 1, what))
        };
        let events = (0..CHANCES as Nanos).flat_map(run);
        events.filter(|event| grants || !matches!(event.what, What::Granted { .. })).collect::<Vec<_>>()
    };
    assert_eq!(broken(&[runs(true)]), NOTHING);
    assert_eq!(broken(&[runs(false)]), [Rule::Successes]);
}

#[test]
fn observers_that_see_nothing_are_found() {
    let candidate = |revision: i64| format!("chaos/leader/{revision:x}-1");
    let change = |revision: i64| {
        let (key, last) = (candidate(revision), candidate(revision - 1));
        [put(revision, &key, &key), by_director(revision as Nanos, What::Deleted { revision, key: last })]
    };
    let mut changes: Vec<_> = (1..=CHANCES as i64).flat_map(change).collect();
    for event in &mut changes {
        event.at *= SECOND;
    }
    let name = "leader".to_owned();
    let campaigns = at(0, 1, What::Asked { ask: 0, name, kind: Kind::Election, how: How::Run });
    assert_eq!(broken(&[changes.clone(), vec![campaigns.clone()]]), [Rule::Successes]);
    let seen = saw(SECOND, Some((1, &candidate(1))));
    assert_eq!(broken(&[changes, vec![campaigns, seen]]), NOTHING);
}

#[test]
fn holders_that_never_hear_a_request_are_found() {
    let asked = |time: Nanos| {
        let token = time as i64;
        let mut events = held(1, &[time * SECOND, (time + 1) * SECOND - 1], Nanos::MAX);
        for event in &mut events {
            if let What::Granted { hold, .. } | What::Valid { hold, .. } = &mut event.what {
                hold.token = token;
            }
        }
        let mut request =
            put(token, &format!("chaos/~session/revoke/n/2-{token}"), &format!("{{\"tokens\":[{token}]}}"));
        request.at = time * SECOND;
        events.push(request);
        events
    };
    let asked: Vec<_> = (1..=CHANCES as Nanos).flat_map(asked).collect();
    assert_eq!(broken(std::slice::from_ref(&asked)), [Rule::Successes]);
    assert_eq!(broken(&[asked, vec![at(SECOND + 1, 1, What::Heard { hold: hold(1) })]]), NOTHING);
}

/// A candidate that was told that it leads, by a session that campaigns.
fn told(time: Nanos, token: i64, key: &str) -> Vec<Event> {
    let (name, hold) = ("leader".to_owned(), Hold { name: "leader".into(), token });
    vec![
        at(1, 1, What::Asked { ask: 0, name, kind: Kind::Election, how: How::Lock }),
        at(time, 1, What::Granted { ask: 0, hold: hold.clone(), key: key.into(), share: Share::ALONE }),
        at(time, 1, What::Valid { hold, deadline: Nanos::MAX }),
    ]
}

/// Both keys vanish at once, and each has a watch of its own: the news of the other one may come first.
#[test]
fn a_candidate_that_leads_under_a_lease_that_is_gone_is_found() {
    let second = "chaos/leader/1-2";
    let gone = |revision: i64, key: &str| by_director(revision as Nanos, What::Deleted { revision, key: key.into() });
    let history = vec![put(10, CANDIDATE, ""), put(15, second, ""), gone(20, CANDIDATE), gone(20, second)];
    assert_eq!(broken(&[history.clone(), told(21, 15, second)]), [Rule::Leaders]);
    assert_eq!(broken(&[history, told(11, 10, CANDIDATE)]), NOTHING);
    // Another session led before it.
    let others = vec![put(10, RIVAL, ""), put(15, second, ""), gone(20, second), gone(21, RIVAL)];
    assert_eq!(broken(&[others.clone(), told(21, 15, second)]), NOTHING, "the news is on its way");
    assert_eq!(broken(&[others, told(21 + SCHEDULING, 15, second)]), [Rule::Leaders]);
}

#[test]
fn a_candidate_that_leads_before_an_older_one_has_gone_is_found() {
    let history = vec![put(10, CANDIDATE, ""), put(15, RIVAL, "")];
    assert_eq!(broken(&[history, told(16, 15, RIVAL)]), [Rule::Leaders]);
}

#[test]
fn a_leader_that_never_hears_of_its_end_is_found() {
    let history = vec![put(10, CANDIDATE, ""), by_director(20, What::Deleted { revision: 20, key: CANDIDATE.into() })];
    let valid = |time| {
        let hold = Hold { name: "leader".into(), token: 10 };
        vec![at(time, 1, What::Valid { hold, deadline: Nanos::MAX })]
    };
    let due = 20 + 2 * TTL + SCHEDULING;
    assert_eq!(broken(&[history.clone(), told(11, 10, CANDIDATE), valid(due)]), NOTHING);
    assert_eq!(broken(&[history, told(11, 10, CANDIDATE), valid(due + 1)]), [Rule::Leaders]);
}

/// The loss of a lease, 30 seconds after it was granted, by a worker whose questions were answered like this: when each
/// was sent, and how long the answer took.
fn lost_after(answers: &[(Nanos, Nanos)]) -> Vec<Event> {
    let hold = Hold { name: "steady/1".into(), token: 1 };
    let mut events = vec![
        at(0, 1, What::Granted { ask: 0, hold: hold.clone(), key: "chaos/steady/1/1-1".into(), share: Share::ALONE }),
        at(30 * SECOND, 1, What::Ended { hold, why: "Expired".into() }),
    ];
    events.extend(answers.iter().map(|&(sent, took)| at(sent + took, 1, What::Reached { sent })));
    events
}

/// One question each quarter of a second, except between two instants.
fn answers(took: Nanos, away: Range<Nanos>) -> Vec<(Nanos, Nanos)> {
    let sent = (0..160).map(|tick| tick * steady::INTERVAL);
    sent.filter(|sent| !away.contains(sent)).map(|sent| (sent, took)).collect()
}

#[test]
fn a_lease_that_is_lost_while_etcd_answers_is_found() {
    let lost = |took, away: Range<Nanos>| broken(&[lost_after(&answers(took, away))]);
    assert_eq!(lost(MS, 0..0), [Rule::Steady]);
    assert_eq!(lost(steady::TTL / 2, 0..0), [Rule::Steady], "slow answers");
    assert_eq!(lost(steady::TTL / 2 + MS, 0..0), NOTHING, "slower than promised");
    let begun = 23 * SECOND;
    assert_eq!(lost(MS, begun..begun + 7 * SECOND / 2), [Rule::Steady], "a restart of etcd");
    assert_eq!(lost(MS, begun..begun + 4 * SECOND), NOTHING, "a longer one");
    let twice = answers(MS, begun..begun + 3 * SECOND).into_iter().filter(|(sent, _)| *sent < 28 * SECOND);
    assert_eq!(broken(&[lost_after(&twice.collect::<Vec<_>>())]), NOTHING, "two restarts");
    assert_eq!(lost(SECOND, begun..begun + 7 * SECOND / 2), NOTHING, "a restart, and slow answers");
    assert_eq!(lost(MS, 0..15 * SECOND), [Rule::Steady], "long ago");
    assert_eq!(broken(&[lost_after(&[])]), NOTHING, "nothing answered");
    // What is asked during an outage may be answered after it.
    let back = begun + 9 * SECOND / 2;
    let waited = answers(MS, 0..0).into_iter().map(|(sent, took)| {
        let waits = (begun..back).contains(&sent);
        (sent, if waits { back - sent } else { took })
    });
    assert_eq!(broken(&[lost_after(&waited.collect::<Vec<_>>())]), NOTHING);
    // Every third question goes to a member that is frozen.
    let frozen = answers(MS, 0..0).into_iter().enumerate();
    let frozen = frozen.map(|(n, (sent, took))| (sent, if n % 3 == 0 { 9 * SECOND } else { took }));
    assert_eq!(broken(&[lost_after(&frozen.collect::<Vec<_>>())]), [Rule::Steady]);
}

#[test]
fn a_rewind_that_never_was_is_found() {
    let mut events = lost_after(&[]);
    let What::Ended { why, .. } = &mut events[1].what else { unreachable!() };
    *why = "Rewound".into();
    assert_eq!(broken(&[events]), [Rule::Steady]);
}

#[test]
fn a_steady_lease_that_an_operator_revokes_is_no_surprise() {
    let revoked = by_director(29 * SECOND, What::Revoking { lease: 1 });
    assert_eq!(broken(&[lost_after(&answers(MS, 0..0)), vec![revoked]]), NOTHING);
}

/// A run in which process 2 is older. The long queue has so many keys, and these processes get its lock in turn.
fn long_queue(keys: usize, holders: &[Process]) -> Vec<Event> {
    let key = |token| format!("chaos/{}/{token:x}-1", long::NAME);
    let mut events = vec![
        by_director(0, What::LongQueue),
        by_director(0, What::Older { process: 2 }),
        at(0, COMMANDS, What::Finished),
    ];
    for revision in (1..).take(keys) {
        events
            .push(by_director(1, What::Put { revision, key: key(revision), created: revision, value: String::new() }));
    }
    for (token, &process) in (1..).zip(holders) {
        let hold = Hold { name: long::NAME.into(), token };
        let granted = What::Granted { ask: 0, hold, key: key(token), share: Share::ALONE };
        events.push(at(10 * token.unsigned_abs(), process, granted));
    }
    events
}

#[test]
fn a_kind_of_client_that_hardly_holds_in_the_long_queue_is_found() {
    let holders = [1, 2, COMMANDS].repeat(long::GRANTS);
    assert_eq!(broken(&[long_queue(long::KEYS + 1, &holders)]), NOTHING);
    for kind in 0..3 {
        let mut fewer = holders.clone();
        fewer.remove(kind);
        assert_eq!(broken(&[long_queue(long::KEYS + 1, &fewer)]), [Rule::Long]);
    }
}

#[test]
fn a_long_queue_that_is_mostly_short_is_found() {
    let holders = [1, 2, COMMANDS].repeat(3 * long::GRANTS);
    assert_eq!(broken(&[long_queue(long::KEYS, &holders)]), [Rule::Long], "never long");
    let short_after = |grants: usize| {
        let deleted = What::Deleted { revision: 1_000, key: format!("chaos/{}/1-1", long::NAME) };
        broken(&[long_queue(long::KEYS + 1, &holders), vec![by_director(10 * grants as Nanos + 1, deleted)]])
    };
    assert_eq!(short_after(holders.len() / 3), [Rule::Long]);
    assert_eq!(short_after(2 * holders.len() / 3), NOTHING);
}

/// etcd takes the director's writes during these times.
fn answered(times: Range<Nanos>) -> Vec<Event> {
    times.step_by(100_000_000).map(|time| by_director(time, What::Answered)).collect()
}

/// Three TTLs of the long queue, and the recovery.
const STALL: Nanos = 3 * 6 * SECOND + RECOVERY;

/// Returns which promises are broken if the long queue has all its usual grants at the start, and then this follows.
fn broken_after_grants(parts: &[Vec<Event>]) -> Vec<Rule> {
    broken(&[long_queue(long::KEYS + 1, &[1, 2, COMMANDS].repeat(long::GRANTS)), parts.concat()])
}

fn late_grant(time: Nanos) -> Vec<Event> {
    let (hold, key) = (Hold { name: long::NAME.into(), token: 1_000 }, format!("chaos/{}/3e8-1", long::NAME));
    vec![at(time, 1, What::Granted { ask: 0, hold, key, share: Share::ALONE })]
}

fn fault(times: Range<Nanos>) -> Vec<Event> {
    let kind = || "StopHolderForLong".to_owned();
    let (begins, ends) = (What::Fault { kind: kind(), on: String::new() }, What::FaultOver { kind: kind() });
    vec![by_director(times.start, begins), by_director(times.end, ends)]
}

/// The director stops waiting for grants when the faults end, so only the history shows a stall at the end of a run.
#[test]
fn a_long_queue_that_stands_still_is_found() {
    let end = STALL + 2 * SECOND;
    let healed = vec![by_director(end, What::Healed)];
    assert_eq!(broken_after_grants(&[answered(0..end), healed]), [Rule::Long], "until the end");
    assert_eq!(broken_after_grants(&[answered(0..2 * end), late_grant(end)]), [Rule::Long], "it moves again");
    assert_eq!(broken_after_grants(&[answered(0..end), fault(0..SECOND)]), [Rule::Long], "long after a fault");
}

#[test]
fn the_long_queue_may_stand_still_for_a_reason() {
    let end = 2 * STALL;
    assert_eq!(broken_after_grants(&[answered(0..end), late_grant(STALL)]), NOTHING, "within the bound");
    assert_eq!(broken_after_grants(&[answered(0..STALL), answered(end..end + STALL)]), NOTHING, "no writes");
    let faults = [fault(SECOND..end), fault(2 * SECOND..3 * SECOND)].concat();
    assert_eq!(broken_after_grants(&[answered(0..end + STALL), faults]), NOTHING, "one of two faults lasts");
    let healed = vec![by_director(SECOND, What::Healed)];
    assert_eq!(broken_after_grants(&[answered(0..end), healed]), NOTHING, "the waiters have left");
    assert_eq!(broken(&[answered(0..end)]), NOTHING, "a run without a long queue");
}

#[test]
fn somebody_leads_while_etcd_takes_writes() {
    let led =
        |time| vec![at(time, 1, What::Valid { hold: Hold { name: duty::NAME.into(), token: 1 }, deadline: time })];
    let end = duty::bound(TTL) + SECOND;
    assert_eq!(broken(&[led(0), answered(0..end)]), [Rule::SomebodyLeads]);
    assert_eq!(broken(&[led(0), led(end / 2), answered(0..end)]), NOTHING);
    assert_eq!(broken(&[led(0), answered(0..end / 2), answered(end / 2 + 2 * SECOND..end)]), NOTHING);
}
