//! Stories of sessions whose watches do not start.

use std::assert_matches;

use super::*;

/// Lets etcd answer all requests, while no watch starts. Returns how many there were.
fn answer(world: &mut World) -> usize {
    let mut requests = 0;
    while world.apply(Advance(0)).is_some() {
        play(world, &[Advance(0)]);
        requests += 1;
    }
    requests
}

/// All tasks have queued, and the last session has read what it reads after a break.
fn unwatched(plan: Plan) -> World {
    let last = plan.sessions - 1;
    let mut world = queued(plan);
    play(&mut world, &[Break(last), Mend(last)]);
    answer(&mut world);
    world
}

#[test]
fn a_poll_is_one_probe_and_finds_the_release() {
    let mut world = unwatched(Plan::calm(&[Rule::MUTEX; 2], 2));
    play(&mut world, &[Poll(1), Poll(1)]);
    assert_matches!(sent(&world)[..], [Op::Probe(_)]);
    assert_eq!(answer(&mut world), 1);
    play(&mut world, &[Release(0, AtOnce)]);
    answer(&mut world);
    assert!(!world.holds(1));
    play(&mut world, &[Poll(1)]);
    assert!(answer(&mut world) == 1 && world.holds(1));
}

#[test]
fn a_poll_gives_up_no_request_and_sends_nothing_beside_a_read() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 2], 2));
    play(&mut world, &[Break(1), Mend(1), Release(0, AtOnce), Advance(1), Advance(1), Poll(1)]);
    assert!(answer(&mut world) == 1 && world.holds(1));
}

#[test]
fn a_poll_of_many_keys_takes_several_probes() {
    let limits = Limits { chunk: 2, ..Limits::USUAL };
    let mut world = unwatched(Plan { limits, ..Plan::calm(&[Rule::READ; 5], 1) });
    play(&mut world, &[Poll(0)]);
    assert_eq!(answer(&mut world), 3);
}
