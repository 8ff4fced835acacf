//! Stories of tries that meet keys of their own session.

use super::*;

/// Task 0 has released, and etcd has not deleted its key yet.
fn leaving() -> World {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX; 2], 1));
    play(&mut world, &[Acquire(0, Wait)]);
    world.calm_down();
    play(&mut world, &[Release(0, AfterDeletion)]);
    world
}

#[test]
fn a_try_enters_after_the_deletion_of_a_key_of_its_session() {
    for mode in [Try, TryAfterList] {
        let mut world = leaving();
        play(&mut world, &[Acquire(1, mode), Advance(1), Advance(1)]);
        assert!(matches!(sent(&world)[..], [Op::Leave { .. }]));
        play(&mut world, &[Hurry(1)]);
        assert!(matches!(sent(&world)[..], [Op::Leave { .. }, Op::Leave { .. }]));
        world.calm_down();
        assert!(world.holds(1));
    }
}

#[test]
fn a_try_holds_if_its_list_comes_after_the_reply_to_the_deletion() {
    let mut world = leaving();
    play(&mut world, &[Acquire(1, Try), Advance(1), Advance(0), Advance(0)]);
    world.calm_down();
    assert!(world.holds(1));
}

/// A call with a short limit gives up when it hears that.
#[test]
fn a_waiter_is_not_behind_a_key_that_its_session_is_deleting() {
    let mut world = leaving();
    play(&mut world, &[Acquire(1, Wait), Advance(1), Advance(1)]);
    assert!(!world.is_behind(1));
    world.calm_down();
    assert!(world.holds(1));
}
