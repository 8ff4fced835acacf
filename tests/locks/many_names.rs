//! A session that locks many names at once sends few transactions. No request waits for another, or fails because of
//! it.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use super::authentication::session_as;
use crate::common::enable_auth;
use crate::common::{IfFree as _, LONG, TestResult, World, disable_auth, equals, on, on_etcd, soon};
use futures_util::future::{join_all, try_join_all};
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Error, Guard, Session};
use tokio::time::{Instant, sleep};

const ROUND_TRIP: Duration = Duration::from_millis(60);

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|n| format!("ours/{n:03}"))
}

async fn lock_each(session: &Session, names: impl Iterator<Item = String>) -> Vec<tenure::Result<Guard>> {
    soon("all are answered", join_all(names.map(async |name| session.mutex(name).lock().await))).await
}

async fn unlock_each(guards: Vec<tenure::Result<Guard>>) -> TestResult {
    let guards: Vec<Guard> = guards.into_iter().collect::<Result<_, _>>()?;
    try_join_all(guards.iter().map(Guard::verify)).await?;
    try_join_all(guards.into_iter().map(Guard::unlock)).await?;
    Ok(())
}

/// Returns a session whose calls take one `ROUND_TRIP` of the paused clock.
async fn far_session(etcd: &FakeEtcd) -> tenure::Result<Session> {
    let session = etcd.session(LONG).await?;
    etcd.latency(ROUND_TRIP / 2);
    Ok(session)
}

#[tokio::test]
async fn hundreds_of_locks_and_releases_take_a_few_requests() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let before = world.settled_requests(1.0).await;
        let guards: Vec<Guard> = lock_each(&session, names(256)).await.into_iter().collect::<Result<_, _>>()?;
        assert_eq!(world.keys("ours/").await.len(), 256);
        try_join_all(guards.into_iter().map(Guard::unlock)).await?;
        assert!(world.keys("ours/").await.is_empty());
        let sent = world.requests().await.since(before);
        assert!(sent.txns + sent.writes <= 64, "{sent:?} instead of 512");
        Ok(())
    })
    .await
}

/// Keys of one transaction have the same create revision, and so no order.
#[tokio::test]
async fn two_keys_of_one_name_never_get_the_same_token() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let twice = names(20).flat_map(|name| [name.clone(), name]);
        let guards = try_join_all(twice.map(async |name| session.rwlock(name).read().await)).await?;
        let tokens: BTreeSet<_> = guards.iter().map(|guard| (guard.name(), guard.token())).collect();
        assert_eq!(tokens.len(), 40);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_name_that_is_taken_fails_no_other_try() -> TestResult {
    on_etcd(async |world: &World| {
        let _taken = world.session().await?.mutex("ours/010").lock().await?;
        let session = world.session().await?;
        let tried = try_join_all(names(20).map(async |name| session.mutex(name).try_lock().await.if_free())).await?;
        let failed: Vec<_> = (0..20).filter(|n| tried[*n].is_none()).collect();
        assert_eq!(failed, [10]);
        assert_eq!(world.keys("ours/010/").await.len(), 1);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_name_without_permission_is_refused_and_fails_no_other() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let session = session_as(world, "user").await?;
        let mut guards = lock_each(&session, names(20).chain(["theirs".to_owned()])).await;
        let refused = guards.pop();
        assert_matches!(refused, Some(Err(Error::Etcd { code: 7, .. })));
        unlock_each(guards).await?;
        session.close().await?;
        disable_auth(world).await
    })
    .await
}

/// Each of the others fits into a request, but no two of them do.
#[tokio::test]
async fn a_proposal_that_is_too_large_fails_no_other() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let proposals = names(4).zip([10, 1_000_000, 1_600_000, 1_000_000]);
        let campaigns = proposals.map(async |(name, size)| session.election(name).campaign(vec![b'x'; size]).await);
        let terms = soon("all are answered", join_all(campaigns)).await;
        assert_eq!(terms.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, true, false, true]);
        Ok(())
    })
    .await
}

/// Before 3.4.20 and 3.5.7, etcd refuses every transaction then, also one that only deletes.
#[tokio::test]
async fn many_locks_are_released_while_the_database_is_full() -> TestResult {
    on(Etcd::start_with(&["--quota-backend-bytes=2097152", "--backend-batch-limit=1"]), async |world: &World| {
        let session = world.session().await?;
        let mut guards = try_join_all(names(20).map(async |name| session.mutex(name).lock().await)).await?;
        guards.extend(try_join_all((0..20).map(async |_| session.rwlock("ours/shared").read().await)).await?);
        let mut client = world.client();
        // The last write fits into the quota, but the pages for it do not.
        while client.put("large", vec![0; 1_000], None).await.is_ok() {}
        soon("all are released", try_join_all(guards.into_iter().map(Guard::unlock))).await?;
        assert!(world.keys("ours/").await.is_empty());
        client.delete("large", None).await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_session_learns_how_many_operations_etcd_allows() -> TestResult {
    on(Etcd::start_with(&["--max-txn-ops=16"]), async |world: &World| {
        let refused = async || world.metric("grpc_server_handled_total", r#"grpc_code="InvalidArgument""#).await;
        let session = world.session().await?;
        for _ in 0..4 {
            unlock_each(lock_each(&session, names(60)).await).await?;
        }
        let before = refused().await;
        assert!(before > 0.0);
        unlock_each(lock_each(&session, names(60)).await).await?;
        assert_eq!(refused().await, before);
        Ok(())
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn no_request_waits_for_the_answer_to_another() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = far_session(&etcd).await?;
    let locks = names(50).zip(0..).map(async |(name, start)| {
        sleep(Duration::from_millis(start)).await;
        let asked = Instant::now();
        session.mutex(name).lock().await.map(|_guard| asked.elapsed())
    });
    assert_eq!(try_join_all(locks).await?, [ROUND_TRIP; 50]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn free_names_are_all_locked_in_two_round_trips() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = far_session(&etcd).await?;
    for count in [2, 16, 65] {
        for call in ["lock_all", "try_lock_all", "try_lock_all_for"] {
            let asked = Instant::now();
            let guards = match call {
                "lock_all" => Some(session.lock_all(names(count)).await?),
                "try_lock_all" => session.try_lock_all(names(count)).await.if_free()?,
                _ => session.try_lock_all_for(names(count), LONG).await.if_free()?,
            };
            assert_eq!(asked.elapsed(), 2 * ROUND_TRIP, "{call} of {count}");
            guards.expect("they are free").unlock().await?;
        }
    }
    Ok(())
}

/// Another caller can lock one name after the other. If the call kept a later name, each could wait for the other.
#[tokio::test]
async fn a_call_that_waits_for_one_name_holds_only_those_before_it() -> TestResult {
    on_etcd(async |world: &World| {
        let (one_by_one, at_once) = (world.session().await?, world.session().await?);
        let taken = one_by_one.mutex("ours/002").lock().await?;
        let waiting = tokio::spawn(async move { at_once.lock_all(names(6)).await });
        let queues = async || world.keys("ours/").await.iter().map(|key| key[5..8].to_owned()).collect::<Vec<_>>();
        equals("the queues with a key", ["000", "001", "002", "002"].map(String::from).to_vec(), queues).await;
        let later = soon("the later name is free", one_by_one.mutex("ours/004").lock()).await?;
        drop((taken, later));
        assert_eq!(soon("it holds all", waiting).await??.guards().len(), 6);
        Ok(())
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_try_of_a_name_that_is_taken_costs_free_names_no_round_trip() -> TestResult {
    let etcd = FakeEtcd::new();
    let _taken = etcd.session(LONG).await?.mutex("taken").lock().await?;
    let session = far_session(&etcd).await?;
    let taken = session.mutex("taken");
    let asked = Instant::now();
    let tries = try_join_all(["free/1", "free/2"].map(async |name| session.mutex(name).try_lock().await.if_free()));
    let (locked, refused, tried) = tokio::join!(lock_each(&session, names(20)), taken.try_lock(), tries);
    assert_eq!(asked.elapsed(), ROUND_TRIP);
    assert!(refused.if_free()?.is_none() && tried?.iter().all(Option::is_some));
    unlock_each(locked).await
}

/// As replicas do whose timers fire together. Each has a first name of its own.
#[tokio::test(start_paused = true)]
async fn one_of_several_calls_that_try_the_same_names_gets_them() -> TestResult {
    for (callers, shared) in [(2, 2), (5, 8), (3, 70)] {
        let etcd = FakeEtcd::new();
        let sessions = try_join_all((0..callers).map(|_| etcd.session(LONG))).await?;
        etcd.latency(Duration::from_millis(5));
        etcd.jitter(Duration::from_millis(5), 1);
        for round in 0..20 {
            let tries = sessions.iter().enumerate().map(async |(own, session)| {
                let names = names(shared).chain([format!("first/{own}")]);
                match round % 2 {
                    0 => session.try_lock_all(names).await.if_free(),
                    _ => session.try_lock_all_for(names, Duration::ZERO).await.if_free(),
                }
            });
            let winners = try_join_all(tries).await?.into_iter().flatten().count();
            assert_eq!(winners, 1, "{callers} callers, {shared} names, round {round}");
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

/// A name below another one makes the condition of the transaction false, and a long transaction is refused.
#[tokio::test]
async fn free_names_are_locked_although_one_transaction_cannot_do_it() -> TestResult {
    on(Etcd::start_with(&["--max-txn-ops=16"]), async |world: &World| {
        let (ours, theirs) = (world.session().await?, world.session().await?);
        let _below = theirs.mutex("ours/002/below").lock().await?;
        for count in [4, 20] {
            ours.try_lock_all(names(count)).await?.unlock().await?;
        }
        let _permit = theirs.semaphore("ours/001", 2).acquire().await?;
        let refused = ours.try_lock_all(names(4)).await.if_free();
        assert_matches!(refused, Err(Error::KindMismatch { .. }));
        Ok(())
    })
    .await
}

/// etcd allows 128 operations and as many conditions.
#[tokio::test]
async fn sixty_five_names_are_locked_in_two_revisions() -> TestResult {
    on_etcd(async |world: &World| {
        let guards = world.session().await?.lock_all(names(65)).await?;
        assert_eq!(guards.guards().iter().map(Guard::token).collect::<BTreeSet<_>>().len(), 2);
        Ok(guards.unlock().await?)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_taken_costs_a_few_round_trips() -> TestResult {
    for taken in ["ours/001", "ours/030", "ours/063"] {
        let etcd = FakeEtcd::new();
        let held = etcd.session(LONG).await?.mutex(taken).lock().await?;
        let session = far_session(&etcd).await?;
        let asked = Instant::now();
        let (guards, ()) = tokio::join!(session.lock_all(names(64)), async {
            sleep(2 * ROUND_TRIP).await;
            drop(held);
        });
        assert!(guards?.is_valid() && asked.elapsed() <= 6 * ROUND_TRIP, "{taken}: {:?}", asked.elapsed());
    }
    Ok(())
}
