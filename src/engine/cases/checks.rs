//! Stories of sessions whose watches lose events.

use std::assert_matches;

use super::*;

const WHOLE: usize = usize::MAX;

/// Plays `events`, lets etcd answer the requests that they cause, and loses what the watches of a session would tell.
fn lose(world: &mut World, session: usize, events: &[Event]) {
    play(world, events);
    while world.apply(Advance(0)).is_some() {}
    while (0..64).any(|watch| world.apply(Lose(session, watch)).is_some()) {}
    world.calm_down();
}

fn check(world: &mut World, session: usize) -> usize {
    play(world, &[Check(session, WHOLE)]);
    world.calm_down()
}

#[test]
fn a_check_is_one_probe_and_finds_the_release() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 2], 2));
    assert_eq!(check(&mut world, 1), 1);
    lose(&mut world, 1, &[Release(0, AtOnce)]);
    assert!(!world.holds(1));
    assert!(check(&mut world, 1) == 1 && world.holds(1));
}

#[test]
fn a_session_with_readers_and_writers_checks_their_queue_once() {
    let mut world = queued(Plan::calm(&[Rule::READ, Rule::WRITE], 1));
    play(&mut world, &[Tick(0); 3]);
    world.calm_down();
    assert_eq!(check(&mut world, 0), 1);
}

/// It would hold without a key when its turn comes.
#[test]
fn a_check_finds_the_deletion_of_a_waiter_that_is_not_the_first() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 3], 1));
    lose(&mut world, 0, &[DeleteKey(2)]);
    check(&mut world, 0);
    assert_eq!(world.tasks[2].place, None);
}

#[test]
fn no_probe_of_a_check_grants_to_a_waiter_without_a_key() {
    const CAST: [Rule; 5] = [Rule::semaphore(4, 1); 5];
    let mut world = queued(Plan { limits: Limits { chunk: 2, ..Limits::USUAL }, ..Plan::calm(&CAST, 5) });
    lose(&mut world, 4, &[DeleteKey(4), Release(0, AtOnce)]);
    play(&mut world, &[Check(4, 1)]);
    world.calm_down();
    assert_eq!(world.tasks[4].place, None);
}

#[test]
fn a_check_that_fails_is_not_retried_and_ends_nothing() {
    for failure in [Failure::Again, Failure::Unknown, Failure::Never] {
        let mut world = queued(Plan::calm(&[Rule::MUTEX; 2], 2));
        play(&mut world, &[Check(1, WHOLE), Fail(0, failure)]);
        assert!(sent(&world).is_empty() && world.is_behind(1));
        // Otherwise the next read would count as a retry, and need a token.
        play(&mut world, &[Spend(1), Break(1), Mend(1)]);
        assert_matches!(sent(&world)[..], [Op::List(_)]);
    }
}

#[test]
fn a_check_without_an_answer_is_not_sent_again_and_delays_nothing() {
    let limits = Limits { in_flight_permits: 1, ..Limits::USUAL };
    let mut world = queued(Plan { limits, ..Plan::calm(&[Rule::MUTEX; 3], 3) });
    play(&mut world, &[Check(2, WHOLE), Hurry(2), Check(2, WHOLE)]);
    play(&mut world, &[Tick(2); 50]);
    assert_matches!(sent(&world)[..], [Op::Check(_)]);
    play(&mut world, &[Release(0, AtOnce), Advance(1), Advance(1), Release(1, AtOnce), Advance(1), Advance(1)]);
    while world.apply(Advance(1)).is_some() || (0..3).any(|watch| world.apply(Watch(2, watch, 0)).is_some()) {}
    play(&mut world, &[Release(2, AtOnce), Advance(1), Advance(1), Acquire(2, Wait)]);
    assert_matches!(sent(&world)[..], [Op::Check(_), Op::Enter { .. }]);
}

/// etcd's `--max-txn-ops` may be lower than usual.
#[test]
fn a_check_that_is_too_long_shortens_the_next_one() {
    let mut world = queued(Plan::calm(&[Rule::READ; 8], 1));
    play(&mut world, &[Tick(0); 3]);
    world.calm_down();
    play(&mut world, &[Check(0, WHOLE), Fail(0, Failure::Again), Check(0, WHOLE)]);
    assert_matches!(sent(&world)[..], [Op::Check(keys)] if keys.len() == 8);
    play(&mut world, &[Fail(0, Failure::Never)]);
    assert_eq!(check(&mut world, 0), 3);
}
