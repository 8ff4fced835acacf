//! A holder always learns that it has lost its lock, and why. Its work is dropped, and the session continues with a new
//! lease.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::common::proxy::Mode;
use crate::common::{
    Detour, DropFlag, IfFree as _, TestResult, World, endless, equals, on, on_both, on_etcd, soon, until,
};
use tenure::etcd_client::Txn;
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Error, Guard, Health, Loss, Session};
use tokio::task::JoinHandle;

/// The shortest that etcd grants.
const SHORT: Duration = Duration::from_secs(2);

/// A guard whose work runs, and all who ask after it.
struct Held {
    guard: Arc<Guard>,
    running: JoinHandle<Result<(), Loss>>,
    dropped: Arc<AtomicBool>,
    lost: JoinHandle<Loss>,
}

impl Held {
    async fn of(session: &Session) -> TestResult<Self> {
        let guard = Arc::new(session.mutex("name").lock().await?);
        let (flag, dropped) = DropFlag::new();
        let held = guard.clone();
        let running = tokio::spawn(async move { held.run(endless(flag)).await });
        let lost = tokio::spawn(guard.lost());
        assert!(guard.is_valid());
        assert!(!guard.deadline().has_passed());
        Ok(Self { guard, running, dropped, lost })
    }

    /// Everybody is told, and told the same.
    async fn ends(self, expected: Loss) -> TestResult {
        let Self { guard, running, dropped, lost } = self;
        assert_eq!(soon("`lost` fires", lost).await?, expected);
        assert!(!guard.is_valid());
        assert!(guard.deadline().has_passed());
        assert_eq!(soon("`run` ends", running).await?, Err(expected));
        assert!(dropped.load(Ordering::SeqCst), "`run` has not dropped its work");
        assert_eq!(guard.lost().await, expected);
        assert_eq!(guard.run(async { unreachable!("it is not started any more") }).await, Err::<(), _>(expected));
        let guard = Arc::into_inner(guard).expect("its work is dropped");
        assert_matches!(guard.unlock().await, Err(Error::Lost(loss)) if loss == expected);
        Ok(())
    }
}

/// The session has a lease again, by itself, and can lock.
async fn recovers(session: &Session, lost: i64) -> TestResult {
    until("a new lease", async || session.lease_id() != lost && session.health().get() == Health::Safe).await;
    assert!(!session.deadline().has_passed());
    let guard = soon("the lock is free", session.mutex("name").lock()).await?;
    assert!(guard.key().contains(&format!("{:x}-", session.lease_id())));
    guard.unlock().await?;
    Ok(())
}

/// An operator who revokes a lease means that what it holds should end.
#[tokio::test]
async fn a_holder_whose_lease_is_revoked_is_told() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let (held, lease) = (Held::of(&session).await?, session.lease_id());
        world.client().lease_revoke(lease).await?;
        held.ends(Loss::Revoked).await?;
        recovers(&session, lease).await
    })
    .await
}

/// The same for one who had to wait, whose watch is of another kind.
#[tokio::test]
async fn a_holder_that_had_waited_and_whose_lease_is_revoked_is_told() -> TestResult {
    on_etcd(async |world: &World| {
        let (before, session) = (world.session().await?, world.session().await?);
        let guard = before.mutex("name").lock().await?;
        let ticket = session.mutex("name").enqueue().await?;
        guard.unlock().await?;
        let mut ticket = ticket;
        let guard = ticket.granted().await?;
        let lease = session.lease_id();
        world.client().lease_revoke(lease).await?;
        assert_eq!(soon("`lost` fires", guard.lost()).await, Loss::Revoked);
        recovers(&session, lease).await
    })
    .await
}

/// `etcdctl del` is how operators take a lock away. Nothing in Go's package notices.
#[tokio::test]
async fn a_holder_whose_key_is_deleted_is_told() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let (held, lease) = (Held::of(&session).await?, session.lease_id());
        world.client().delete(held.guard.key(), None).await?;
        held.ends(Loss::Deleted).await?;
        assert_eq!(session.lease_id(), lease, "the lease was not at fault");
        session.mutex("name").lock().await?.unlock().await?;
        Ok(())
    })
    .await
}

/// Who comes again finds its watches standing: one that has told of the deletion ahead before the reply to the enter is
/// there lets it in at once. It hears of its own key all the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_holder_whom_a_standing_watch_let_in_is_told() -> TestResult {
    on_both(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let contender = tokio::spawn(async move {
            loop {
                let guard = other.mutex("name").lock().await.expect("it waits for as long as it takes");
                guard.unlock().await.expect("nobody deletes its key");
            }
        });
        for round in 0..60 {
            let guard = session.mutex("name").lock().await?;
            if round % 3 < 2 {
                guard.unlock().await?;
                continue;
            }
            world.client().delete(guard.key(), None).await?;
            assert_eq!(soon("`lost` fires", guard.lost()).await, Loss::Deleted);
        }
        contender.abort();
        Ok(())
    })
    .await
}

/// Whoever unlocks learns from etcd's answer that there was nothing left to unlock, before any watch has told.
#[tokio::test]
async fn an_unlock_that_finds_no_key_says_why() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        for _ in 0..10 {
            let guard = session.mutex("name").lock().await?;
            world.client().delete(guard.key(), None).await?;
            let unlocked = soon("an answer", guard.unlock()).await;
            assert_matches!(unlocked, Err(Error::Lost(Loss::Deleted)));

            let guard = session.mutex("name").lock().await?;
            world.client().lease_revoke(session.lease_id()).await?;
            let unlocked = soon("an answer", guard.unlock()).await;
            assert_matches!(unlocked, Err(Error::Lost(Loss::Revoked)));
        }
        Ok(())
    })
    .await
}

/// A place that is gone is nowhere, until its owner waits for it again.
#[tokio::test]
async fn a_ticket_whose_key_was_deleted_has_no_position_until_it_is_waited_for() -> TestResult {
    on_both(async |world: &World| {
        let (holding, waiting) = (world.session().await?, world.session().await?);
        let guard = holding.mutex("name").lock().await?;
        let mut ticket = waiting.mutex("name").enqueue().await?;
        let key = waiting.mutex("name").queue().await?[1].key().to_owned();
        world.client().delete(key, None).await?;
        assert_matches!(ticket.position().await, Err(Error::Lost(Loss::Deleted)));
        let next = tokio::spawn(async move { ticket.granted().await });
        until("it queues again", async || world.keys("name/").await.len() == 2).await;
        guard.unlock().await?;
        soon("it holds", next).await??.unlock().await?;
        Ok(())
    })
    .await
}

/// A hold that ends where it began is no loss.
#[tokio::test]
async fn a_holder_that_unlocks_is_released() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("name").lock().await?;
        let (lost, early) = (guard.lost(), tokio::spawn(guard.lost()));
        guard.unlock().await?;
        assert_eq!(soon("`lost` fires", early).await?, Loss::Released);
        assert_eq!(soon("`lost` fires", lost.clone()).await, Loss::Released);

        let guard = session.mutex("name").lock().await?;
        let lost = guard.lost();
        drop(guard);
        assert_eq!(soon("`lost` fires", lost).await, Loss::Released);
        Ok(())
    })
    .await
}

/// A server that says nothing must not keep anybody in the belief that they hold.
#[tokio::test]
async fn a_holder_whose_server_is_frozen_ends_at_its_deadline() -> TestResult {
    on_both(async |world: &World| {
        let session = world.etcd.session(SHORT).await?;
        let (held, lease) = (Held::of(&session).await?, session.lease_id());
        world.etcd.pause(0)?;
        let mut deadline = held.guard.deadline();
        while !held.guard.deadline().has_passed() {
            // A renewal that was on its way may still count.
            deadline = deadline.max(held.guard.deadline());
            let (passed, valid) = (deadline.has_passed(), held.guard.is_valid());
            assert!(!(passed && valid), "valid after its deadline");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(!held.guard.is_valid());
        assert!(session.deadline().has_passed());
        held.ends(Loss::Expired).await?;
        // All that without a word from etcd.
        world.etcd.resume(0)?;
        recovers(&session, lease).await
    })
    .await
}

/// Timers that did not run must not make a hold last longer. There is one thread here, and it is busy.
#[tokio::test]
async fn a_holder_whose_runtime_was_blocked_is_not_valid_after_its_deadline() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.etcd.session(SHORT).await?;
        let (held, lease) = (Held::of(&session).await?, session.lease_id());
        let deadline = held.guard.deadline();
        while !deadline.has_passed() {
            thread::sleep(Duration::from_millis(1));
        }
        assert!(!held.guard.is_valid());
        assert!(held.guard.deadline().has_passed());
        assert!(session.deadline().has_passed());
        // The work is not polled once more, nor is any other begun.
        assert!(!held.dropped.load(Ordering::SeqCst));
        held.ends(Loss::Expired).await?;
        recovers(&session, lease).await
    })
    .await
}

/// A member without a quorum answers, and knows nothing.
#[tokio::test]
async fn a_holder_whose_cluster_has_no_quorum_ends_at_its_deadline() -> TestResult {
    on(Etcd::cluster(3), async |world: &World| {
        let session = world.etcd.session(Duration::from_secs(5)).await?;
        let (held, lease) = (Held::of(&session).await?, session.lease_id());
        world.etcd.kill(0)?;
        world.etcd.kill(1)?;
        held.ends(Loss::Expired).await?;
        world.etcd.restart(0).await?;
        world.etcd.restart(1).await?;
        recovers(&session, lease).await
    })
    .await
}

/// A new hold must not be confused with the old one, which ended under the lease before.
#[tokio::test]
async fn a_lost_guard_stays_lost_under_the_next_lease() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let (old, lease) = (session.mutex("name").lock().await?, session.lease_id());
        world.client().lease_revoke(lease).await?;
        let new = soon("the lock is free", async {
            until("a new lease", async || session.lease_id() != lease).await;
            session.mutex("name").lock().await
        })
        .await?;
        assert!(new.token() > old.token());
        assert!(new.is_valid() && !old.is_valid());
        assert_matches!(old.verify().await, Err(Error::Lost(Loss::Revoked)));
        drop(old);
        new.verify().await?;
        new.unlock().await?;
        Ok(())
    })
    .await
}

/// Nobody need restart because a lease was lost in the queue.
#[tokio::test]
async fn a_waiter_whose_lease_is_revoked_queues_again() -> TestResult {
    on_both(async |world: &World| {
        let (holding, waiting) = (world.session().await?, world.session().await?);
        let guard = holding.mutex("name").lock().await?;
        let mutex = waiting.mutex("name");
        let next = tokio::spawn(async move { mutex.lock().await });
        until("it queues", async || world.keys("name/").await.len() == 2).await;
        let lease = waiting.lease_id();
        world.client().lease_revoke(lease).await?;
        let queue = async || holding.mutex("name").queue().await.unwrap();
        until("it queues again", async || queue().await.get(1).is_some_and(|waiter| waiter.lease() != lease)).await;
        assert!(!next.is_finished());
        assert!(guard.is_valid());
        guard.unlock().await?;
        let guard = soon("it holds", next).await??;
        assert!(guard.key().contains(&format!("{:x}-", waiting.lease_id())), "{}", guard.key());
        guard.verify().await?;
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// A waiter has no right to what its predecessor leaves once its own key is gone (etcd #16221).
#[tokio::test]
async fn a_waiter_whose_key_is_deleted_queues_again_at_the_back() -> TestResult {
    on_both(async |world: &World| {
        let (holding, waiting) = (world.session().await?, world.session().await?);
        let guard = holding.mutex("name").lock().await?;
        let mut ticket = waiting.mutex("name").enqueue().await?;
        let key = holding.mutex("name").queue().await?[1].key().to_owned();
        let next = tokio::spawn(async move { ticket.granted().await });
        let mut last = holding.mutex("name").enqueue().await?;
        world.client().delete(key.as_str(), None).await?;
        until("it queues again", async || {
            let keys = world.keys("name/").await;
            keys.len() == 3 && !keys.contains(&key)
        })
        .await;
        guard.unlock().await?;
        let guard = soon("the other is first now", last.granted()).await?;
        assert!(!next.is_finished());
        guard.unlock().await?;
        soon("it holds", next).await??.unlock().await?;
        Ok(())
    })
    .await
}

/// Readiness probes and metrics look here: every change shows, and in this order.
#[tokio::test]
async fn health_goes_from_safe_to_jeopardy_to_lost_and_back() -> TestResult {
    on_both(async |world: &World| {
        let session = world.etcd.session(Duration::from_secs(5)).await?;
        let mut health = session.health();
        assert_eq!(health.next().await, Some(Health::Safe));
        world.etcd.pause(0)?;
        let next = soon("jeopardy", health.next()).await;
        let Some(Health::Jeopardy(deadline)) = next else { panic!("{next:?}") };
        assert_eq!(deadline, session.deadline());
        assert!(!deadline.has_passed());
        assert_eq!(soon("the loss", health.next()).await, Some(Health::Lost(Loss::Expired)));
        assert!(deadline.has_passed());
        world.etcd.resume(0)?;
        assert_eq!(soon("a new lease", health.next()).await, Some(Health::Safe));
        Ok(())
    })
    .await
}

/// Trouble that passes in time costs nothing.
#[tokio::test]
async fn jeopardy_that_passes_before_the_deadline_costs_no_hold() -> TestResult {
    on_both(async |world: &World| {
        let session = world.etcd.session(Duration::from_secs(9)).await?;
        let guard = session.mutex("name").lock().await?;
        let health = session.health();
        world.etcd.pause(0)?;
        soon("jeopardy", health.wait_for(|health| matches!(health, Health::Jeopardy(_)))).await?;
        world.etcd.resume(0)?;
        soon("safe again", health.wait_for(|health| *health == Health::Safe)).await?;
        assert!(guard.is_valid());
        guard.verify().await?;
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// Within the first moments a hold has no watch of its own: what etcd answers to the holder ends it all the same.
#[tokio::test]
async fn a_hold_ends_with_the_answer_that_it_is_gone() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        for ask in ["verify", "txn"] {
            let guard = session.mutex("name").lock().await?;
            world.client().delete(guard.key(), None).await?;
            let answer = match ask {
                "verify" => guard.verify().await,
                _ => guard.txn(Txn::new()).await.map(drop),
            };
            assert_matches!(answer, Err(Error::Lost(Loss::Deleted)), "{ask}");
            assert!(!guard.is_valid());
            assert_eq!(guard.lost().await, Loss::Deleted);
        }
        Ok(())
    })
    .await
}

/// A ticket that holds, though nobody has asked it yet, hears of its end as a guard does.
#[tokio::test]
async fn a_ticket_that_holds_and_loses_its_key_queues_again() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let mut ticket = session.mutex("name").enqueue().await?;
        let key = world.keys("name/").await.remove(0);
        until("its watch", async || world.watches().await == 3.0).await;
        world.client().delete(key.as_str(), None).await?;
        // Before it has heard of that, it would be granted.
        until("its watch has ended", async || world.watches().await == 2.0).await;
        let guard = soon("the lock", other.mutex("name").lock()).await?;
        let waiting = tokio::spawn(async move { ticket.granted().await });
        until("the ticket behind", async || other.mutex("name").queue().await.is_ok_and(|all| all.len() == 2)).await;
        guard.unlock().await?;
        let guard = soon("the lock", waiting).await??;
        assert_ne!(guard.key(), key);
        guard.verify().await?;
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// Deletes a key where the session cannot hear of it. There are so many watches in all before that.
async fn delete_unheard(world: &World, detour: &Detour, key: &str, watches: f64) -> TestResult {
    equals("watches", watches, async || world.watches().await).await;
    detour.link.set(Mode::Cut);
    // The other session has the smaller half.
    let broken = (watches / 2.0).floor();
    equals("watches", broken, async || world.watches().await).await;
    world.client().delete(key, None).await?;
    detour.link.set(Mode::Pass);
    until("the stream stands again", async || world.watches().await > broken).await;
    Ok(())
}

/// What was said on the stream of `session` has been heard: a wait begun later has been granted over it.
async fn hears(session: &Session, other: &Session) -> TestResult {
    let guard = other.mutex("another").lock().await?;
    let mutex = session.mutex("another");
    let next = tokio::spawn(async move { mutex.lock().await });
    until("it queues", async || other.mutex("another").queue().await.is_ok_and(|queue| queue.len() == 2)).await;
    guard.unlock().await?;
    soon("it is granted", next).await??.unlock().await?;
    Ok(())
}

/// A ticket that holds, and that nobody has claimed, may have lost its key unheard: it looks before it gives a guard.
#[tokio::test]
async fn a_ticket_whose_key_went_unheard_is_not_granted_what_another_one_holds() -> TestResult {
    on_etcd(async |world: &World| {
        let (detour, other) = (world.detour()?, world.session().await?);
        let session = detour.session().await?;
        let mut ticket = session.mutex("name").enqueue().await?;
        delete_unheard(world, &detour, &world.keys("name/").await[0], 3.0).await?;
        hears(&session, &other).await?;
        let guard = soon("the other one holds", other.mutex("name").lock()).await?;
        let next = tokio::spawn(async move { ticket.granted().await });
        until("the ticket queues again", async || world.keys("name/").await.len() == 2).await;
        assert!(!next.is_finished());
        guard.unlock().await?;
        soon("the ticket holds", next).await??.unlock().await?;
        Ok(())
    })
    .await
}

/// A hold is not handed over in memory to a ticket whose key may have gone unheard: it looks first, and queues again.
#[tokio::test]
async fn a_ticket_whose_key_went_unheard_is_not_handed_a_hold() -> TestResult {
    on_etcd(async |world: &World| {
        let (detour, other) = (world.detour()?, world.session().await?);
        let session = detour.session().await?;
        let before = session.mutex("name").lock().await?;
        let mut ticket = session.mutex("name").enqueue().await?;
        let keys = world.keys("name/").await;
        let key = keys.iter().find(|key| *key != before.key()).expect("both queue");
        delete_unheard(world, &detour, key, 3.0).await?;
        hears(&session, &other).await?;
        before.unlock().await?;
        let guard = soon("the guard", ticket.granted()).await?;
        assert_ne!(guard.key(), key);
        guard.verify().await?;
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// Nor do others of its session wait for ever behind a ticket that nobody polls.
#[tokio::test]
async fn a_ticket_whose_key_went_unheard_blocks_nobody() -> TestResult {
    on_etcd(async |world: &World| {
        let (detour, other) = (world.detour()?, world.session().await?);
        let before = other.mutex("name").lock().await?;
        let session = detour.session().await?;
        let mutex = session.mutex("name");
        let mut ticket = mutex.enqueue().await?;
        let keys = world.keys("name/").await;
        let key = keys.iter().find(|key| *key != before.key()).expect("both queue");
        let next = tokio::spawn(async move { mutex.lock().await });
        until("the next one queues", async || world.keys("name/").await.len() == 3).await;
        delete_unheard(world, &detour, key, 5.0).await?;
        before.unlock().await?;
        soon("the next one", next).await??.unlock().await?;
        soon("the ticket", ticket.granted()).await?.unlock().await?;
        Ok(())
    })
    .await
}

/// Nor do those who come later.
#[tokio::test]
async fn a_ticket_whose_key_went_unheard_does_not_block_who_comes_later() -> TestResult {
    on_etcd(async |world: &World| {
        let (detour, other) = (world.detour()?, world.session().await?);
        let before = other.mutex("name").lock().await?;
        let session = detour.session().await?;
        let mutex = session.mutex("name");
        let mut ticket = mutex.enqueue().await?;
        let keys = world.keys("name/").await;
        let key = keys.iter().find(|key| *key != before.key()).expect("both queue");
        delete_unheard(world, &detour, key, 5.0).await?;
        let next = tokio::spawn(async move { mutex.lock().await });
        until("the next one queues", async || world.keys("name/").await.len() == 2).await;
        before.unlock().await?;
        soon("the next one", next).await??.unlock().await?;
        soon("the ticket", ticket.granted()).await?.unlock().await?;
        Ok(())
    })
    .await
}

/// The same for a ticket that has others of its session before it and behind it.
#[tokio::test]
async fn a_ticket_in_the_middle_whose_key_went_unheard_blocks_nobody() -> TestResult {
    on_etcd(async |world: &World| {
        let (detour, other) = (world.detour()?, world.session().await?);
        let before = other.mutex("name").lock().await?;
        let session = detour.session().await?;
        let (mutex, last) = (session.mutex("name"), session.mutex("name"));
        let first = tokio::spawn(async move { mutex.lock().await });
        until("the first one queues", async || world.keys("name/").await.len() == 2).await;
        let earlier = world.keys("name/").await;
        let mut ticket = last.enqueue().await?;
        let keys = world.keys("name/").await;
        let key = keys.iter().find(|key| !earlier.contains(key)).expect("it queues");
        let last = tokio::spawn(async move { last.lock().await });
        until("the last one queues", async || world.keys("name/").await.len() == 4).await;
        delete_unheard(world, &detour, key, 5.0).await?;
        before.unlock().await?;
        soon("the first one", first).await??.unlock().await?;
        soon("the last one", last).await??.unlock().await?;
        soon("the ticket", ticket.granted()).await?.unlock().await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_ticket_whose_lease_was_revoked_says_so() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let mut ticket = session.mutex("name").enqueue().await?;
        world.client().lease_revoke(session.lease_id()).await?;
        until("the place is lost", async || matches!(ticket.position().await, Err(Error::Lost(Loss::Revoked)))).await;
        soon("it queues again", ticket.granted()).await?.unlock().await?;
        Ok(())
    })
    .await
}

/// After its restart, etcd gives the lost lease a whole TTL again. Only the owner of a guard may still believe that it
/// holds.
#[tokio::test(start_paused = true)]
async fn only_a_guard_keeps_a_lost_lease() -> TestResult {
    let etcd = FakeEtcd::new();
    let ttl = Duration::from_secs(60);
    let mutex = etcd.session(ttl).await?.mutex("name");
    let guard = mutex.lock().await?;
    let _ticket = mutex.enqueue().await?;
    let mut lost = guard.lost();
    etcd.kill();
    assert_eq!((&mut lost).await, Loss::Expired);
    etcd.restart();
    assert!(mutex.try_lock_for(ttl / 4).await.if_free()?.is_none());
    drop(guard);
    assert!(mutex.try_lock_for(Duration::from_secs(1)).await.if_free()?.is_some());
    Ok(())
}
