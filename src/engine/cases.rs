//! Single stories in the simulator's world, for what its promises do not see: what things cost, and how soon they
//! happen. All promises are checked here, too.

mod checks;
mod crowds;
mod hedges;
mod polls;
mod rewrites;
mod tries;

use std::assert_matches;

use super::messages::HandOff::{AfterDeletion, AtOnce};
use super::messages::WaitMode::{Try, TryAfterList, Wait};
use super::messages::{Failure, Limits, Notice, Op};
use super::rule::Rule;
use super::sim::event::Event::{self, *};
use super::sim::plan::Plan;
use super::sim::world::World;

/// All tasks have queued in their order, and the first holds.
fn queued(plan: Plan) -> World {
    let mut world = World::new(plan);
    for t in 0..world.tasks.len() {
        play(&mut world, &[Acquire(t, Wait)]);
        world.calm_down();
    }
    world
}

fn play(world: &mut World, events: &[Event]) {
    for event in events {
        world.apply(*event).unwrap_or_else(|| panic!("{event:?} cannot happen"));
    }
}

/// Returns what the requests on their way ask for.
fn sent(world: &World) -> Vec<&Op> {
    world.packets.iter().map(|packet| &packet.request.op).collect()
}

fn keys(world: &World) -> usize {
    world.etcd.store.live.keys().filter(|key| key.starts_with(b"q/")).count()
}

#[test]
fn a_hand_off_between_sessions_costs_its_deletion_and_one_read_at_most() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 8], 8));
    for t in 0..7 {
        play(&mut world, &[Release(t, AtOnce)]);
        assert!(world.calm_down() <= 2 && world.holds(t + 1));
    }
}

#[test]
fn places_of_one_session_hand_over_without_etcd_and_share_their_deletions() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 20], 1));
    play(&mut world, &[Release(0, AtOnce)]);
    world.calm_down();
    for t in 1..20 {
        assert!(world.holds(t));
        play(&mut world, &[Release(t, AtOnce)]);
    }
    assert_eq!((world.calm_down(), keys(&world)), (3, 0));
}

#[test]
fn a_lock_does_not_wait_for_the_deletion_of_a_waiter_of_its_session_that_has_given_up() {
    for (tasks, holds) in [
        (&[Rule::MUTEX; 3], true),
        (&[Rule::MUTEX, Rule::MUTEX, Rule::ELECTION], false),
        (&[Rule::MUTEX, Rule::ELECTION, Rule::MUTEX], false),
    ] {
        let mut world = queued(Plan::calm(tasks, 1));
        play(&mut world, &[Release(1, AtOnce), Release(0, AtOnce)]);
        assert_eq!(world.holds(2), holds, "{tasks:?}");
    }
}

/// It would let the next session pass the holder.
#[test]
fn a_waiter_that_gives_up_gives_no_receipt() {
    let mut world = queued(Plan { is_direct: true, ..Plan::calm(&[Rule::MUTEX; 3], 3) });
    play(&mut world, &[Release(1, AtOnce)]);
    assert!(world.apply(Receipt(2)).is_none());
}

#[test]
fn a_receipt_grants_without_etcd() {
    let mut world = queued(Plan { is_direct: true, ..Plan::calm(&[Rule::MUTEX; 8], 8) });
    for t in 1..8 {
        play(&mut world, &[Release(t - 1, AtOnce), Receipt(t)]);
        assert!(world.holds(t));
    }
}

#[test]
fn a_receipt_for_an_earlier_use_of_a_key_does_not_count() {
    let mut world = queued(Plan { is_direct: true, ..Plan::calm(&[Rule::MUTEX; 2], 2) });
    let holder = world.etcd.store.live.values().next().unwrap().clone();
    world.report(1, |engine| engine.hear(&Notice::Receipt { key: holder.key.clone(), created: holder.created - 1 }));
    assert!(world.calm_down() == 0 && !world.holds(1));
}

/// Otherwise their keys would fill one list after the other.
#[test]
fn keys_that_were_handed_over_do_not_use_up_a_list() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 9], 1));
    play(&mut world, &[Release(0, AtOnce)]);
    world.calm_down();
    for t in 1..7 {
        play(&mut world, &[Release(t, AtOnce)]);
    }
    play(&mut world, &[Break(0), Mend(0)]);
    let list = world.packets.iter().position(|packet| matches!(packet.request.op, Op::List(_))).unwrap();
    play(&mut world, &[Advance(list), Advance(list), Release(7, AtOnce)]);
    assert!(world.holds(8));
}

#[test]
fn a_key_is_deleted_while_there_is_no_space_for_the_session_key() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX], 1));
    play(&mut world, &[Acquire(0, Wait), Delay(0), Advance(0), Advance(0)]);
    play(&mut world, &[Fill, Release(0, AtOnce), Advance(0), Advance(0)]);
    assert_eq!(keys(&world), 0);
    world.replay(&[]);
}

/// etcd's `--max-txn-ops` may be lower than usual.
#[test]
fn a_chunk_that_is_refused_is_split() {
    let mut world = queued(Plan::calm(&[Rule::READ; 10], 1));
    for t in 0..10 {
        play(&mut world, &[Release(t, AfterDeletion)]);
    }
    play(&mut world, &[Advance(0), Advance(0), Fail(1, Failure::Never)]);
    assert_matches!(&world.packets[1].request.op, Op::Leave { keys, .. } if keys.len() == 4);
}

#[test]
fn a_try_ends_although_the_queue_changes_before_each_of_its_requests() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX], 1));
    play(&mut world, &[Acquire(0, TryAfterList)]);
    for _ in 0..10 {
        world.apply(PutOdd(0, 6));
        world.apply(Advance(0));
        world.apply(Advance(0));
    }
    assert!(world.holds(0));
}

/// The session key is rewritten whenever a place leaves that has sent a hedge. So a hedge with its old revision would
/// rarely help.
#[test]
fn a_hedged_request_has_the_newest_session_key_revision() {
    let mut world = World::new(Plan::calm(&[Rule::READ; 2], 1));
    play(&mut world, &[Acquire(0, Try), RewriteSessionKey(0), Acquire(1, Try), Advance(1), Advance(1)]);
    play(&mut world, &[Hurry(0), Advance(2), Advance(2)]);
    assert!(world.holds(0));
}

/// Its session takes it for the present one, and no list reaches back to it.
#[test]
fn an_earlier_key_that_a_rewind_brings_back_is_not_left_behind() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 6], 6));
    play(&mut world, &[Save, Release(0, AtOnce)]);
    world.calm_down();
    play(&mut world, &[Acquire(0, Wait)]);
    world.calm_down();
    world.replay(&[RestoreAhead, Mend(0), Mend(0), Mend(0)]);
}

/// In a list without values, etcd 3.7 does not say that the key before the candidate is on its own lease.
#[test]
fn the_end_of_its_own_lease_lets_no_candidate_lead() {
    let mut world = World::new(Plan { hides_leases: true, ..Plan::calm(&[Rule::ELECTION], 1) });
    play(&mut world, &[PutOdd(0, 4), Acquire(0, Wait)]);
    world.calm_down();
    play(&mut world, &[Revoke(0), Watch(0, 0, 0)]);
    assert!(!world.holds(0));
}

#[test]
fn deletions_that_hang_keep_no_other_key_waiting() {
    let mut world = queued(Plan::calm(&[Rule::READ; 3], 1));
    play(&mut world, &[Release(0, AtOnce), Release(1, AtOnce), Release(2, AtOnce), Tick(0), Advance(2)]);
    assert_eq!(keys(&world), 2);
}

#[test]
fn a_read_that_hangs_is_sent_again() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 2], 2));
    play(&mut world, &[Break(1), Release(0, AtOnce), Advance(0), Advance(0), Mend(1)]);
    play(&mut world, &[Tick(1); 6]);
    play(&mut world, &[Advance(1), Advance(1)]);
    assert!(world.holds(1));
}

/// The event of a deletion mostly comes before its reply. A read of all own keys each time would be quadratic.
#[test]
fn a_hand_off_between_candidates_of_one_session_needs_no_read() {
    let mut world = queued(Plan::calm(&[Rule::ELECTION; 3], 1));
    play(&mut world, &[Release(0, AtOnce), Advance(0), Watch(0, 0, 0), Advance(0)]);
    assert!(world.holds(1) && world.packets.is_empty());
}

/// The lists of the first waiter do not reach the second one.
#[test]
fn every_waiter_hears_of_a_deletion_that_no_watch_saw() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 4], 2));
    play(&mut world, &[Tick(1); 3]);
    play(&mut world, &[Break(1), Mend(1), Mend(1), Advance(1), Advance(1), DeleteKey(3)]);
    world.calm_down();
    assert!(world.tasks[3].place.is_none());
}

/// A session has found a rewind and queues again, while its old watch stream still reports.
#[test]
fn a_deletion_of_the_former_history_lets_nobody_hold() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 2], 2));
    play(&mut world, &[Save, Release(1, AtOnce)]);
    world.calm_down();
    let holder = world.etcd.store.live.keys().next().unwrap().clone();
    let at = world.etcd.store.revision;
    play(&mut world, &[Restore, Acquire(1, Try), Advance(0), Advance(0), Expire(0), Renew(1)]);
    play(&mut world, &[Acquire(1, Wait), Advance(0), Advance(0)]);
    world.report(1, |engine| engine.hear(&Notice::Changed { deleted: vec![(holder, at)] }));
    assert!(!world.holds(1));
}

/// A late reply shows a predecessor whose key belongs to a new place by now. The own key was deleted before that one.
#[test]
fn a_late_reply_grants_nothing_by_a_key_that_is_used_again() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX; 2], 1));
    play(&mut world, &[Acquire(0, Wait), Release(0, AtOnce), Advance(0), Acquire(1, Wait), Advance(1), DeleteKey(1)]);
    play(&mut world, &[Advance(0), Advance(1), Advance(1), Acquire(0, Wait), Advance(0)]);
    assert!(!world.holds(1));
}

/// The list shows the own key, which was deleted before the holder released.
#[test]
fn a_list_from_before_a_receipt_does_not_prove_the_own_key() {
    let tasks = &[Rule::MUTEX, Rule::MUTEX, Rule::MUTEX, Rule::WRITE];
    let mut world = World::new(Plan { is_direct: true, ..Plan::calm(tasks, 2) });
    for t in 0..2 {
        play(&mut world, &[Acquire(t, Wait), Advance(0), Advance(0)]);
    }
    play(&mut world, &[Acquire(3, Wait), Advance(0), DeleteKey(1), Release(0, AtOnce), Receipt(1), Advance(0)]);
    assert!(!world.holds(1));
}

/// Its token would be an old one. The session has not noticed the rewind yet.
#[test]
fn a_key_that_a_rewind_brings_back_is_not_taken_for_a_new_one() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX], 1));
    play(&mut world, &[Save, Release(0, AtOnce)]);
    world.calm_down();
    play(&mut world, &[RestoreAhead, Acquire(0, Try), Advance(0), Advance(0)]);
    assert!(!world.holds(0));
}

/// The place has created its key twice, and the rewind brings the first one back.
#[test]
fn a_hold_ends_if_its_key_has_become_older() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX], 1));
    play(&mut world, &[Acquire(0, Wait), Advance(0), Save, Delay(0), DeleteKey(0), Advance(0), Advance(0)]);
    assert!(world.holds(0));
    play(&mut world, &[RestoreAhead]);
    world.calm_down();
    assert!(!world.holds(0));
}

/// A rewind has brought the key back. A list shows it, and arrives when a new place has taken its name.
#[test]
fn a_key_is_not_gone_just_because_its_name_is_used_again() {
    let mut world = queued(Plan::calm(&[Rule::MUTEX; 4], 1));
    play(&mut world, &[Save, Release(1, AtOnce)]);
    world.calm_down();
    play(&mut world, &[RestoreAhead, Mend(0), Mend(0), Advance(0), Advance(0)]);
    play(&mut world, &[Watch(0, 0, 0), Watch(0, 0, 0), Advance(0)]);
    play(&mut world, &[Release(3, AtOnce), Advance(1), Advance(1), Acquire(1, Wait), Advance(0), Release(0, AtOnce)]);
    assert!(!world.holds(2));
}

/// A rewind brings the old revision of the session key back, so a late request creates its key. A new place must not
/// hide that key.
#[test]
fn a_late_key_proves_a_rewind() {
    let mut world = World::new(Plan { elsewhere: 1, ..Plan::calm(&[Rule::MUTEX; 2], 1) });
    play(&mut world, &[Save, Acquire(0, Wait), Hurry(0), Advance(1), Advance(1), Release(0, AtOnce)]);
    play(&mut world, &[Advance(1), Advance(1), Acquire(1, Wait), RestoreAhead, Advance(0), RewriteSessionKey(0)]);
    play(&mut world, &[Mend(0); 3]);
    assert!(world.tasks[1].place.is_none());
}

/// The same late request, while another session holds. A try must not take that key for its own.
#[test]
fn a_try_does_not_hold_by_the_late_key_of_an_earlier_place() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX; 2], 2));
    play(&mut world, &[Acquire(1, Wait), Advance(0), Advance(0), Save]);
    play(&mut world, &[Acquire(0, Wait), Hurry(0), Advance(1), Advance(1), Release(0, AtOnce), Advance(1), Advance(1)]);
    play(&mut world, &[RestoreAhead, Advance(0), Acquire(0, Try), Advance(1), Advance(1)]);
    assert!(world.holds(1) && !world.holds(0));
}

/// The rewritten session key gets the revision that the old one had before a rewind, so it does not stop the late
/// request.
#[test]
fn a_session_key_that_does_not_advance_proves_a_rewind() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX; 3], 1));
    let give_up = |t| [Acquire(t, Wait), Release(t, AtOnce), Delay(0), Advance(0), Advance(0)];
    play(&mut world, &[Save]);
    play(&mut world, &give_up(0));
    play(&mut world, &[Tick(0); Limits::USUAL.rewrite_pause as usize]);
    play(&mut world, &[Restore]);
    play(&mut world, &give_up(1));
    assert!(world.apply(Acquire(2, Wait)).is_none(), "the session has kept its lease");
}

/// The revision up to which the try has seen room means nothing in the new history.
#[test]
fn a_try_does_not_hold_by_the_room_that_it_saw_before_a_rewind() {
    let mut world = World::new(Plan { go_clients: 1, ..Plan::calm(&[Rule::MUTEX], 2) });
    play(&mut world, &[Save, RewriteSessionKey(1), Acquire(0, TryAfterList), Advance(0), Restore, Go(0)]);
    play(&mut world, &[Advance(0), Advance(0), Advance(0)]);
    assert!(!world.holds(0));
}

/// Its first request has created the key. The list of the second is cut off by those who have come since.
#[test]
fn a_try_whose_answer_was_lost_holds_before_those_who_came_later() {
    let mut world = World::new(Plan::calm(&[Rule::MUTEX; 4], 4));
    play(&mut world, &[Acquire(0, Try), Advance(0), Delay(0)]);
    for t in 1..4 {
        play(&mut world, &[Acquire(t, Wait), Advance(t)]);
    }
    world.calm_down();
    assert!(world.holds(0));
}

/// Otherwise every try that fails would wake those who watch the queue.
#[test]
fn a_try_that_fails_writes_nothing() {
    for mode in [Try, TryAfterList] {
        let mut world = World::new(Plan::calm(&[Rule::MUTEX; 2], 2));
        play(&mut world, &[Acquire(0, mode), Acquire(1, Wait)]);
        if mode == TryAfterList {
            play(&mut world, &[Advance(0)]);
        }
        play(&mut world, &[Advance(1)]);
        let revision = world.etcd.store.revision;
        world.calm_down();
        assert!(world.tasks[0].place.is_none() && world.etcd.store.revision == revision, "{mode:?}");
    }
}

/// Keys of a name further down fill its first list.
#[test]
fn a_try_whose_list_is_cut_off_lists_all_keys_before_it_writes() {
    let mut world = World::new(Plan { go_clients: 1, ..Plan::calm(&[Rule::MUTEX], 1) });
    play(&mut world, &[Go(0), PutOdd(0, 6), Acquire(0, TryAfterList)]);
    let revision = world.etcd.store.revision;
    world.calm_down();
    assert!(world.tasks[0].place.is_none() && world.etcd.store.revision == revision);
}

/// In the new history, another key has the create revision of the one that was released.
#[test]
fn a_receipt_of_the_former_history_lets_nobody_hold() {
    let mut world = World::new(Plan { is_direct: true, go_clients: 1, ..Plan::calm(&[Rule::MUTEX; 2], 2) });
    for events in [&[Save, Acquire(0, Wait)][..], &[Acquire(1, Wait)], &[Release(0, AtOnce), Receipt(1)]] {
        play(&mut world, events);
        world.calm_down();
    }
    play(&mut world, &[Release(1, AtOnce)]);
    world.calm_down();
    play(&mut world, &[Restore, Go(0)]);
    play(&mut world, &[RewriteSessionKey(0); 6]);
    play(&mut world, &[Mend(1), Mend(1), Mend(1), Acquire(1, Wait)]);
    world.calm_down();
    assert!(!world.holds(1));
}
