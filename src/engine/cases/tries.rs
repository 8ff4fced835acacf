//! Stories of tries that meet keys of their own session, or share a transaction.

use std::assert_matches;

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
        assert_matches!(sent(&world)[..], [Op::Leave { .. }]);
        play(&mut world, &[Hurry(1)]);
        assert_matches!(sent(&world)[..], [Op::Leave { .. }, Op::Leave { .. }]);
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

/// Its name may be taken, and the other request would then need a second round trip.
#[test]
fn a_try_shares_no_transaction_with_a_place_that_waits() {
    let mut world = World::new(Plan { elsewhere: 1, ..Plan::calm(&[Rule::MUTEX; 2], 1) });
    play(&mut world, &[Acquire(0, Try), Acquire(1, Wait)]);
    assert!(world.apply(Share(0, None)).is_none());
}

/// The first two tasks have the same name.
#[test]
fn tries_that_share_a_transaction_hold_all_or_none() {
    for (is_taken, refusal) in [(false, None), (true, None), (false, Some(Failure::Never))] {
        let mut world = World::new(Plan { elsewhere: 1, ..Plan::calm(&[Rule::MUTEX; 3], 1) });
        if is_taken {
            play(&mut world, &[Acquire(0, Wait)]);
            world.calm_down();
        }
        play(&mut world, &[Acquire(1, Try), Acquire(2, Try), Share(0, refusal)]);
        world.calm_down();
        assert_eq!([world.holds(1), world.holds(2)], [!is_taken && refusal.is_none(); 2]);
    }
}
