//! An owner can lock again what it holds. Others wait for its last guard.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::{ByHand, IfFree as _, TestResult, World, equals, on_etcd, soon, until, waits};
use tenure::etcd_client::{Compare, Txn, TxnOp};
use tenure::{Error, Guard, Loss, ReentrantMutex, Session};
use tokio::task::JoinSet;
use tokio::time::timeout;

fn owner(session: &Session) -> ReentrantMutex {
    session.mutex("name").reentrant()
}

/// It waits behind the holder.
async fn queues<F: Future<Output = tenure::Result<Guard>>>(world: &World, lock: &mut ByHand<F>) {
    lock.poll_until_queued(world, "name/", 2).await;
}

/// One task that locked twice would wait for itself for ever.
#[tokio::test]
async fn an_owner_locks_again_at_once_and_its_last_guard_releases() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let mut owner = owner(&session);
        let first = owner.lock().await?;
        let mut next = other.mutex("name").enqueue().await?;
        let (keys, revision) = (world.keys("name/").await, world.revision().await);

        let second = soon("it is granted at once", owner.lock()).await?;
        let third = owner.try_lock().await?;
        let fourth = owner.try_lock_for(Duration::ZERO).await?;
        for guard in [&second, &third, &fourth] {
            assert_eq!((guard.token(), guard.key()), (first.token(), first.key()));
        }
        assert_eq!((world.keys("name/").await, world.revision().await), (keys, revision), "it was asked for");

        let lost = first.lost();
        first.unlock().await?;
        drop(third);
        fourth.unlock().await?;
        assert!(second.is_valid());
        second.verify().await?;
        second.txn(Txn::new().and_then([TxnOp::delete("no such key", None)])).await?;
        waits(&mut next).await;
        second.unlock().await?;
        assert_eq!(soon("it was released", lost).await, Loss::Released);
        soon("it is its turn", next.granted()).await?.unlock().await?;
        Ok(())
    })
    .await
}

/// Whose value it is decides, and neither the session nor the task.
#[tokio::test]
async fn two_owners_exclude_each_other_and_everyone_else() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, far) = (world.session().await?, world.session().await?);
        for far in [&session, &far] {
            let (mut holding, mut other, plain) = (owner(&session), owner(far), far.mutex("name"));
            let guards = [holding.lock().await?, holding.lock().await?];
            assert!(other.try_lock().await.if_free()?.is_none() && plain.try_lock().await.if_free()?.is_none());
            assert!(other.try_lock_for(Duration::ZERO).await.if_free()?.is_none());
            equals("the try has left", 1, async || world.keys("name/").await.len()).await;
            let mut locking = ByHand::new(other.lock());
            queues(world, &mut locking).await;
            let mut ticket = plain.enqueue().await?;

            drop(guards);
            let guard = locking.end().await;
            let guards = [guard?, soon("it holds", other.lock()).await?];
            assert!(holding.try_lock().await.if_free()?.is_none());
            waits(&mut ticket).await;
            drop(guards);
            let guard = soon("it is its turn", ticket.granted()).await?;
            assert!(holding.try_lock().await.if_free()?.is_none() && other.try_lock().await.if_free()?.is_none());
            guard.unlock().await?;
        }
        Ok(())
    })
    .await
}

/// A guard that is handed out after the loss would be believed in by whoever asks for it last.
#[tokio::test]
async fn a_lost_hold_is_not_handed_out_again() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let mut owner = owner(&session);
        for loss in [Loss::Deleted, Loss::Revoked] {
            let [first, second] = [owner.lock().await?, owner.lock().await?];
            if loss == Loss::Deleted {
                world.client().delete(first.key(), None).await?;
            } else {
                world.client().lease_revoke(session.lease_id()).await?;
            }
            assert_eq!(soon("it is lost", first.lost()).await, loss);
            let fresh = soon("it queues again", owner.lock()).await?;
            assert!(fresh.token() > first.token() && !first.is_valid() && !second.is_valid());
            assert_matches!(first.unlock().await, Err(Error::Lost(reason)) if reason == loss);
            let again = owner.lock().await?;
            drop(second);
            assert!(fresh.is_valid(), "an old guard has released a new hold");
            assert_eq!(again.token(), fresh.token());
            fresh.unlock().await?;
            again.verify().await?;
            again.unlock().await?;
        }
        Ok(())
    })
    .await
}

/// A condition that was given out by one guard counts for the hold, and ends with it.
#[tokio::test]
async fn conditions_and_transactions_are_those_of_the_hold() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let mut owner = owner(&session);
        let [first, second] = [owner.lock().await?, owner.lock().await?];
        let condition = second.compare();
        second.unlock().await?;
        let write = async |condition: Compare| -> TestResult<bool> {
            let put = Txn::new().when([condition]).and_then([TxnOp::put("written", "", None)]);
            Ok(world.client().txn(put).await?.succeeded())
        };
        assert!(write(condition.clone()).await?, "the hold stands");
        first.unlock().await?;
        assert!(!write(condition).await?, "the hold has ended");
        world.client().delete("written", None).await?;
        Ok(())
    })
    .await
}

/// Counts up under the lock, after it has locked `depth` times more.
async fn increment(owner: &mut ReentrantMutex, counter: &AtomicUsize, depth: u32) -> tenure::Result<()> {
    let work = async |guard: &Guard, owner: &mut ReentrantMutex| {
        let again = owner.try_lock().await?;
        assert_eq!(again.token(), guard.token());
        if depth > 0 {
            return Box::pin(increment(owner, counter, depth - 1)).await;
        }
        let before = counter.load(Ordering::SeqCst);
        again.verify().await?;
        counter.store(before + 1, Ordering::SeqCst);
        Ok(())
    };
    owner.with(work).await?
}

/// With one owner for all of them, nine of ten increments would be lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn spawned_requests_recurse_under_the_lock_and_exclude_each_other() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let counter = Arc::new(AtomicUsize::new(0));
        let mut requests = JoinSet::new();
        for depth in 0..10 {
            let (mut owner, counter) = (owner(&session), counter.clone());
            requests.spawn(async move { increment(&mut owner, &counter, depth).await });
        }
        for incremented in soon("all had their turns", requests.join_all()).await {
            incremented?;
        }
        assert_eq!(counter.load(Ordering::SeqCst), 10);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn an_owner_hears_why_it_cannot_be_granted() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let permit = other.semaphore("permits", 2).acquire().await?;
        let refused = session.mutex("permits").reentrant().lock().await;
        assert_matches!(refused, Err(Error::KindMismatch { .. }));
        permit.unlock().await?;
        let mut owner = session.mutex("~reserved").reentrant();
        assert_matches!(owner.lock().await, Err(Error::InvalidName { .. }));
        assert_matches!(owner.try_lock().await, Err(Error::InvalidName { .. }));

        let mut owner = self::owner(&session);
        let _guard = owner.lock().await?;
        session.close().await?;
        assert_matches!(owner.lock().await, Err(Error::Closed));
        Ok(())
    })
    .await
}

/// Also where the clean-up runs on another thread. It comes first only if the thread of the next call has to wait for a
/// processor.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_comes_at_once_takes_over_the_place_that_was_given_up() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let (mut owner, guard) = (owner(&session), other.mutex("name").lock().await?);
        let turns = Arc::new(AtomicUsize::new(0));
        let counted = turns.clone();
        let waiting = tokio::spawn(async move {
            loop {
                match timeout(Duration::from_millis(5), owner.lock()).await {
                    Ok(guard) => return guard,
                    Err(_) => counted.fetch_add(1, Ordering::Relaxed),
                };
            }
        });
        until("it queues", async || world.keys("name/").await.len() == 2).await;
        let (before, begun) = (world.revision().await, turns.load(Ordering::Relaxed));
        until("it has asked many times", async || turns.load(Ordering::Relaxed) > begun + 100).await;
        // To give the place up and to enter again are two writes.
        let (written, turns) = (world.revision().await - before, turns.load(Ordering::Relaxed) - begun);
        assert!(written < i64::try_from(turns / 2)?, "{written} writes in {turns} turns");
        guard.unlock().await?;
        soon("it holds", waiting).await??.unlock().await?;
        Ok(())
    })
    .await
}
