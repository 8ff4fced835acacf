//! Stories of callers in a hurry, in a session that has no free in-flight permit.

use std::assert_matches;

use super::*;

/// Three tasks of one session. The last has another name.
fn with_permits(in_flight_permits: usize) -> World {
    let limits = Limits { in_flight_permits, ..Limits::USUAL };
    World::new(Plan { limits, elsewhere: 1, ..Plan::calm(&[Rule::MUTEX; 3], 1) })
}

/// Task 2 has waited for the only permit, while the answer to task 0 took so many ticks. Now its request is on its way.
fn after_an_answer(ticks: usize) -> World {
    let mut world = with_permits(1);
    play(&mut world, &[Acquire(0, Wait), Acquire(2, Wait)]);
    play(&mut world, &vec![Tick(0); ticks]);
    play(&mut world, &[Advance(0), Advance(0)]);
    assert_matches!(sent(&world)[..], [Op::Enter { .. }]);
    world
}

/// Ticks only while the engine asks for it, as the driver does.
fn ticks_until_hedge(world: &mut World) -> usize {
    let mut ticks = 0;
    while !world.packets.iter().any(|packet| packet.request.is_hedge) {
        world.report(0, |engine| assert!(engine.needs_tick() && ticks < 100, "no hedge comes"));
        play(world, &[Tick(0)]);
        ticks += 1;
    }
    ticks
}

#[test]
fn a_call_that_has_waited_for_a_permit_costs_no_hedge_and_no_rewrite() {
    let mut world = after_an_answer(10);
    play(&mut world, &[Hurry(2), Tick(0), Hurry(2)]);
    assert_eq!(sent(&world).len(), 1);
    play(&mut world, &[Advance(0), Advance(0), Release(2, AtOnce)]);
    play(&mut world, &[Tick(0); 30]);
    assert_matches!(sent(&world)[..], [Op::Leave { voids: false, .. }]);
}

#[test]
fn a_hedge_waits_for_twice_the_time_of_an_answer_but_at_most_for_a_second() {
    for (answer, hedge) in [(0, 2), (3, 8), (60, 20)] {
        let mut world = after_an_answer(answer);
        play(&mut world, &[Hurry(2)]);
        assert_eq!(ticks_until_hedge(&mut world), hedge);
    }
}

#[test]
fn a_late_request_is_hedged_at_once() {
    let mut world = after_an_answer(0);
    play(&mut world, &[Tick(0), Tick(0), Hurry(2)]);
    assert_eq!(ticks_until_hedge(&mut world), 0);
}

#[test]
fn with_a_distant_etcd_a_request_is_hedged_at_once() {
    let mut world = after_an_answer(2);
    play(&mut world, &[HurryFar(2)]);
    assert_eq!(ticks_until_hedge(&mut world), 0);
}

#[test]
fn with_a_free_permit_a_request_is_hedged_at_once_and_not_again_later() {
    let mut world = with_permits(2);
    play(&mut world, &[Acquire(0, Wait), Acquire(2, Wait), Hurry(2), Advance(0), Advance(0), Hurry(2)]);
    assert_eq!(sent(&world).len(), 2);
    play(&mut world, &[Tick(0); 30]);
    assert_eq!(sent(&world).len(), 2);
}

#[test]
fn a_postponed_hedge_frees_the_permit_of_a_caller_that_has_given_up() {
    let mut world = after_an_answer(0);
    play(&mut world, &[Hurry(2), Release(2, AtOnce)]);
    ticks_until_hedge(&mut world);
    play(&mut world, &[Advance(1), Advance(1)]);
    world.report(0, |engine| assert_eq!(engine.in_flight_permits(), 1));
}

/// Task 0 has met a slow member, and task 2 a prompt one.
#[test]
fn an_answer_that_was_overtaken_postpones_no_hedge() {
    let mut world = with_permits(2);
    play(&mut world, &[Acquire(0, Wait), Acquire(2, Wait), Advance(1), Advance(1), Release(2, AtOnce)]);
    play(&mut world, &[Advance(1), Advance(1), Acquire(2, Wait), Acquire(1, Wait)]);
    play(&mut world, &[Tick(0); 10]);
    play(&mut world, &[Advance(0), Advance(0), Hurry(1)]);
    assert_eq!(ticks_until_hedge(&mut world), 2);
}

/// A time-out is what a member that hangs leaves behind.
#[test]
fn a_failure_postpones_no_hedge() {
    let mut world = with_permits(1);
    play(&mut world, &[Acquire(0, Wait)]);
    play(&mut world, &[Tick(0); 10]);
    play(&mut world, &[Fail(0, Failure::Unknown), Hurry(0)]);
    assert_eq!(ticks_until_hedge(&mut world), 2);
}

/// A caller without a request hurries a deletion in its queue. That needs no token, and can be a rewrite.
#[test]
fn the_hedge_of_a_deletion_is_postponed_too() {
    let mut world = after_an_answer(0);
    play(&mut world, &[Release(0, AfterDeletion), Acquire(1, Try), Hurry(1)]);
    assert_eq!(ticks_until_hedge(&mut world), 2);
    assert_matches!(sent(&world)[..], [Op::Enter { .. }, Op::Leave { .. }, Op::Leave { .. }]);
}
