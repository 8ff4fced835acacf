//! Stories of places that leave while a request for their key may still be on its way.

use std::assert_matches;

use super::*;

/// Lets a task hold, although its first request has not reached etcd yet.
fn hold_unsure(world: &mut World, t: usize) {
    play(world, &[Acquire(t, Wait), Delay(0), Advance(0), Advance(0)]);
    assert!(world.holds(t));
}

/// Task 0 has left, with a rewrite at once. The last task has another name.
fn in_a_pause() -> World {
    let mut world = World::new(Plan { elsewhere: 1, ..Plan::calm(&[Rule::MUTEX; 3], 1) });
    hold_unsure(&mut world, 0);
    play(&mut world, &[Release(0, AtOnce)]);
    assert_matches!(sent(&world)[..], [Op::Leave { voids: true, .. }]);
    world.calm_down();
    world
}

#[test]
fn keys_that_leave_in_a_pause_are_deleted_at_once_and_rewrite_together_at_its_end() {
    let mut world = in_a_pause();
    for t in [1, 2] {
        hold_unsure(&mut world, t);
        play(&mut world, &[Release(t, AtOnce), Advance(0), Advance(0)]);
        assert_eq!(keys(&world), 0);
    }
    play(&mut world, &[Straggle(0), Straggle(0)]);
    assert_eq!(keys(&world), 2);
    for _ in 0..Limits::USUAL.rewrite_pause {
        assert!(sent(&world).is_empty());
        play(&mut world, &[Tick(0)]);
    }
    assert_matches!(sent(&world)[..], [Op::Leave { voids: true, .. }, Op::Leave { voids: true, .. }]);
    world.calm_down();
    assert_eq!(keys(&world), 0);
}

#[test]
fn a_pause_also_ends_in_an_idle_session() {
    let mut world = in_a_pause();
    world.replay(&[]);
    world.report(0, |engine| assert!(engine.context.may_rewrite()));
}

#[test]
fn a_key_that_came_back_is_deleted_when_a_list_shows_it() {
    let mut world = in_a_pause();
    hold_unsure(&mut world, 1);
    play(&mut world, &[Release(1, AtOnce), Advance(0), Advance(0), Straggle(0)]);
    assert_eq!(keys(&world), 1);
    play(&mut world, &[Acquire(0, Wait)]);
    world.calm_down();
    assert!(world.holds(0));
}

/// Nobody in its session lists the queue, but other sessions may wait.
#[test]
fn a_key_that_came_back_is_deleted_when_a_late_reply_shows_it() {
    let mut world = in_a_pause();
    play(&mut world, &[Acquire(1, Wait), Hurry(1), Advance(1), Advance(1)]);
    play(&mut world, &[Release(1, AtOnce), Advance(1), Advance(1), Advance(0)]);
    assert_eq!(keys(&world), 1);
    play(&mut world, &[Advance(0)]);
    assert_matches!(sent(&world)[..], [Op::Leave { voids: false, .. }]);
    world.calm_down();
    assert_eq!(keys(&world), 0);
}

/// It meets the key before its deletion, or after the late request has created it again.
#[test]
fn a_try_does_not_wait_for_the_end_of_a_pause() {
    let before = [Acquire(0, Try), Advance(1), Advance(1)];
    let after = [Advance(0), Advance(0), Straggle(0), Acquire(0, Try)];
    for events in [&before[..], &after] {
        let mut world = in_a_pause();
        hold_unsure(&mut world, 1);
        play(&mut world, &[Release(1, AtOnce)]);
        play(&mut world, events);
        world.calm_down();
        assert!(world.holds(0));
    }
}

/// If each refusal outlasts the pause, a session that insisted on the rewrite would never delete the key.
#[test]
fn a_key_is_deleted_without_the_rewrite_that_was_refused_late() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX], 1));
    hold_unsure(&mut world, 0);
    play(&mut world, &[Release(0, AtOnce)]);
    for _ in 0..Limits::USUAL.rewrite_pause {
        play(&mut world, &[Tick(0)]);
    }
    play(&mut world, &[Fail(0, Failure::Never)]);
    assert_matches!(sent(&world)[..], [Op::Leave { voids: false, .. }]);
}

fn with_direct() -> World {
    World::new(Plan { is_direct: true, ..Plan::calm(&[Rule::MUTEX], 1) })
}

/// The key can come back behind the next holder, and a receipt for it would let a waiter pass that holder. Promise 7
/// checks the seal.
#[test]
fn a_key_that_comes_back_in_a_pause_has_kept_its_secret() {
    let mut world = with_direct();
    for keys_again in [0, 1] {
        hold_unsure(&mut world, 0);
        play(&mut world, &[Release(0, AtOnce), Advance(0), Advance(0), Straggle(0)]);
        assert_eq!(keys(&world), keys_again);
    }
}

/// A full etcd refuses the rewrite.
#[test]
fn a_key_that_comes_back_after_a_lack_of_space_has_kept_its_secret() {
    let mut world = with_direct();
    hold_unsure(&mut world, 0);
    play(&mut world, &[Fill, Release(0, AtOnce), Advance(0), Advance(0)]);
    assert_eq!(keys(&world), 0);
    play(&mut world, &[MakeSpace, Straggle(0)]);
    assert_eq!(keys(&world), 1);
}

/// A rewind takes the rewrite back, and the slower of two hedged requests arrives after it.
#[test]
fn a_key_that_comes_back_after_a_rewind_has_kept_its_secret() {
    let mut world = with_direct();
    play(&mut world, &[Save, Acquire(0, Wait), Hurry(0), Advance(1), Advance(1)]);
    assert!(world.holds(0));
    play(&mut world, &[Release(0, AtOnce), Advance(1), Advance(1), Restore, Advance(0)]);
    assert_eq!(keys(&world), 1);
}

/// Lets etcd refuse the only request that is on its way, because of its size.
fn refuse_for_size(world: &mut World) {
    let request = world.packets[0].request.clone();
    world.report(0, |engine| engine.too_large(&request));
    play(world, &[Fail(0, Failure::Never)]);
}

#[test]
fn a_key_that_is_too_large_to_delete_cannot_come_late() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX], 1));
    play(&mut world, &[Acquire(0, Wait), Fail(0, Failure::Unknown)]);
    refuse_for_size(&mut world);
    assert_matches!(sent(&world)[..], [Op::Leave { voids: true, .. }]);
    refuse_for_size(&mut world);
    // The session key may have made that one too large.
    assert_matches!(sent(&world)[..], [Op::Leave { voids: false, .. }]);
    refuse_for_size(&mut world);
    assert!(sent(&world).is_empty());
}

/// An operator has lowered the limit.
#[test]
fn a_key_that_has_existed_is_deleted_again_after_a_refusal_for_size() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX], 1));
    play(&mut world, &[Acquire(0, Wait), Advance(0), Advance(0), Release(0, AtOnce)]);
    refuse_for_size(&mut world);
    world.calm_down();
    assert_eq!(keys(&world), 0);
}
