//! Stories of long queues, of the budget, and of shared transactions.

use std::assert_matches;

use super::*;
use crate::engine::messages::Selection;

/// Each task has a session, and a queue of three keys is long.
fn long(tasks: &'static [Rule]) -> Plan {
    Plan { limits: Limits { list: 2, long: 2, ..Limits::USUAL }, ..Plan::calm(tasks, tasks.len()) }
}

#[test]
fn a_waiter_far_back_lists_a_part_after_a_break() {
    let mut world = queued(long(&[Rule::MUTEX; 5]));
    play(&mut world, &[Break(4), Mend(4)]);
    assert_matches!(sent(&world)[..], [Op::ListPart(..)]);
}

#[test]
fn a_list_that_a_break_has_cut_off_leaves_a_short_queue_short() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 2], 2));
    play(&mut world, &[Break(1), Mend(1), Break(1), Mend(1)]);
    assert_matches!(sent(&world)[..], [_, .., Op::List(_)]);
}

/// The lost answer had the length of the queue. The line still has the key of the former holder.
#[test]
fn a_waiter_that_does_not_know_the_length_lists_parts_first() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 2], 2));
    play(&mut world, &[Release(1, AtOnce), Tidy(1), Release(0, AtOnce)]);
    world.calm_down();
    play(&mut world, &[Acquire(1, Wait), Advance(0), Delay(0), Advance(0), Advance(0)]);
    assert_matches!(sent(&world)[..], [Op::ListPart(_, 2)]);
    play(&mut world, &[Advance(0), Advance(0)]);
    assert_matches!(sent(&world)[..], [Op::ListPart(_, 1)]);
    world.calm_down();
    assert!(world.holds(1));
}

/// With parts, a waiter that gives up soon would never hear that the lock is not free.
#[test]
fn a_session_with_many_of_the_waiters_lists_a_long_queue_once_for_all() {
    let lists_all = |tasks, sessions, many| {
        let limits = Limits { list: 2, long: 2, many, ..Limits::USUAL };
        let mut world = queued(Plan { limits, ..Plan::calm(tasks, sessions) });
        // The list after the first break tells the length.
        play(&mut world, &[Break(1)]);
        world.calm_down();
        play(&mut world, &[Break(1), Mend(1)]);
        matches!(sent(&world)[..], [Op::List(Selection { until: i64::MAX, .. })])
    };
    assert!(lists_all(&[Rule::MUTEX; 9], 3, 3));
    assert!(!lists_all(&[Rule::MUTEX; 12], 4, 3), "it has less than a third of the keys");
    assert!(!lists_all(&[Rule::MUTEX; 4], 2, 3), "it has fewer than three waiters");
}

/// Returns whether the one request on its way lists all keys for all waiters.
fn shares_list(world: &World) -> bool {
    matches!(sent(world)[..], [Op::List(Selection::EVERYONE)])
}

#[test]
fn after_a_shared_list_without_an_answer_the_first_waiter_lists_as_a_lone_one() {
    for end in [&[Fail(0, Failure::Unknown)][..], &[Fail(0, Failure::Again)], &[Break(1), Mend(1)]] {
        let limits = Limits { many: 2, ..Limits::USUAL };
        let mut world = queued(Plan { limits, ..Plan::calm(&[Rule::MUTEX; 4], 2) });
        play(&mut world, &[Break(1), Mend(1)]);
        assert!(shares_list(&world));
        play(&mut world, end);
        match (end, sent(&world).last()) {
            ([Fail(_, Failure::Unknown)], next) => assert_matches!(next, Some(Op::ListPart(_, 2))),
            (_, next) => assert_matches!(next, Some(Op::List(Selection { limit: ..100, .. }))),
        }
    }
}

/// Without a retry token there is no hedge, as on the built-in connection, and the ticks of the list stop at six.
#[test]
fn only_a_slow_list_begins_a_long_pause() {
    for (ticks, is_slow) in [(5, false), (50, true)] {
        let mut world = queued(Plan::calm(&[Rule::MUTEX; 4], 2));
        play(&mut world, &[Break(1), Mend(1), Spend(1)]);
        play(&mut world, &vec![Tick(1); ticks]);
        play(&mut world, &[Fail(0, Failure::Again), Refill(1)]);
        world.calm_down();
        play(&mut world, &[Break(1), Mend(1)]);
        assert_eq!(shares_list(&world), !is_slow, "after {ticks} ticks");
    }
}

/// One member may hang. A shorter hedge would prove less, and each next waiter would have to list again.
#[test]
fn a_shared_list_whose_hedge_is_answered_has_not_failed() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 4], 2));
    play(&mut world, &[Break(1), Mend(1)]);
    play(&mut world, &[Tick(1); 6]);
    assert_matches!(sent(&world)[..], [Op::List(Selection::EVERYONE), Op::List(Selection::EVERYONE)]);
    play(&mut world, &[Fail(0, Failure::Unknown)]);
    world.calm_down();
    play(&mut world, &[Break(1), Mend(1)]);
    assert!(shares_list(&world));
}

#[test]
fn a_shared_list_that_is_answered_is_used_again() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 4], 2));
    for _ in 0..3 {
        play(&mut world, &[Break(1), Mend(1)]);
        assert!(shares_list(&world));
        world.calm_down();
    }
}

/// etcd's `--max-txn-ops` may be lower than usual.
#[test]
fn a_probe_that_is_refused_is_split() {
    let mut world = queued(long(&[Rule::MUTEX; 12]));
    play(&mut world, &[Release(9, AtOnce), Advance(0), Advance(0)]);
    for watch in 0..2 {
        world.apply(Watch(11, watch, 0));
    }
    assert_matches!(sent(&world)[..], [Op::Probe(keys)] if keys.len() == 5);
    play(&mut world, &[Fail(0, Failure::Never)]);
    assert_matches!(sent(&world)[..], [Op::Probe(keys)] if keys.len() == 2);
}

#[test]
fn hedges_and_retries_wait_for_a_token() {
    let mut world = World::new(Plan::calm(&[Rule::READ; 2], 1));
    play(&mut world, &[Spend(0), Acquire(0, Wait), Acquire(1, Wait), Hurry(0), Fail(1, Failure::Unknown), Tick(0)]);
    assert_eq!(sent(&world).len(), 1);
    play(&mut world, &[Refill(0)]);
    assert_eq!(sent(&world).len(), 3);
}

#[test]
fn a_read_is_neither_hedged_nor_retried_without_a_token() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 2], 2));
    play(&mut world, &[Break(1), Mend(1), Spend(1)]);
    play(&mut world, &[Tick(1); 50]);
    assert_eq!(sent(&world).len(), 1);
    play(&mut world, &[Fail(0, Failure::Unknown), Tick(1)]);
    assert_eq!(sent(&world).len(), 0);
    play(&mut world, &[Refill(1)]);
    assert_eq!(sent(&world).len(), 1);
}

/// Neither the retry of the place's own request nor that of the deletion keeps the key in the queue.
#[test]
fn a_deletion_needs_no_token() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX], 1));
    play(&mut world, &[Spend(0), Acquire(0, Wait), Advance(0), Delay(0), Release(0, AtOnce)]);
    play(&mut world, &[Fail(0, Failure::Unknown), Advance(0)]);
    assert_eq!(keys(&world), 0);
}

#[test]
fn three_names_are_locked_in_one_revision_and_released_in_the_next() {
    let mut world = World::new(Plan { elsewhere: 3, ..Plan::calm(&[Rule::MUTEX; 4], 1) });
    let before = world.etcd.store.revision;
    play(&mut world, &[Acquire(0, Wait), Acquire(1, Wait), Acquire(2, Wait), Share(0, None)]);
    world.calm_down();
    assert!((0..3).all(|t| world.holds(t)));
    play(&mut world, &[Release(0, AtOnce), Release(1, AtOnce), Release(2, AtOnce), Share(0, None)]);
    world.calm_down();
    assert_eq!(world.etcd.store.revision, before + 2);
}

/// With the condition on the newer revision of the session key, the batch would let a late request create its key.
#[test]
fn requests_with_different_session_key_revisions_share_no_transaction() {
    let mut world = World::new(Plan { elsewhere: 1, ..Plan::calm(&[Rule::MUTEX; 2], 1) });
    play(&mut world, &[Acquire(0, Wait), RewriteSessionKey(0), Acquire(1, Wait), Advance(1), Advance(1)]);
    assert!(world.apply(Share(0, None)).is_none());
}

/// By then, thousands may have come.
#[test]
fn a_waiter_that_arrives_reads_no_key_that_came_after_it() {
    for list in [2, 48] {
        let plan = Plan { limits: Limits { list, ..Limits::USUAL }, ..Plan::calm(&[Rule::MUTEX; 5], 5) };
        let mut world = World::new(plan);
        for t in 0..5 {
            play(&mut world, &[Acquire(t, Wait), Advance(t)]);
        }
        while world.apply(Advance(0)).is_some() || (0..15).any(|n| world.apply(Watch(n / 3, n % 3, 0)).is_some()) {
            let lists_present = |op: &&Op| matches!(op, Op::List(Selection { as_of: None, .. }));
            assert!(!sent(&world).iter().any(lists_present), "{:?}", sent(&world));
        }
    }
}

/// The session has not noticed yet that its stream is dead. In the new history, the queue was empty at that revision.
#[test]
fn a_list_of_the_past_from_another_history_grants_nothing() {
    let mut world = World::new(Plan { go_clients: 1, ..Plan::calm(&[Rule::MUTEX], 1) });
    play(&mut world, &[Save, Acquire(0, Wait), Advance(0), Delay(0), Advance(0), Advance(0)]);
    play(&mut world, &[RestoreAhead, Go(0)]);
    for _ in 0..10 {
        world.apply(Advance(0));
        assert!(!world.holds(0));
    }
}

/// The request under the former lease would fail the batch, and so end the new lease.
#[test]
fn requests_under_different_leases_share_no_transaction() {
    let mut world = World::new(Plan { elsewhere: 1, ..Plan::calm(&[Rule::MUTEX; 2], 1) });
    play(&mut world, &[Acquire(0, Wait), Deadline(0), Wipe, Renew(0), Acquire(1, Wait)]);
    assert_eq!(world.packets[0].request.session_key_revision, world.packets[1].request.session_key_revision);
    assert!(world.apply(Share(0, None)).is_none());
}
