//! A try gets the lock now or not at all. A failed try writes nothing, so trying in a loop costs etcd no commit, and
//! nobody sees it in the queue.

use std::assert_matches;
use std::pin::pin;
use std::time::{Duration, Instant};

use crate::common::{self, IfFree as _, TestResult, World, equals, on_etcd};
use tenure::Error;
use tenure::testing::FakeEtcd;

#[tokio::test]
async fn a_failed_try_writes_nothing() -> TestResult {
    on_etcd(async |world: &World| {
        let (holding, trying) = (world.session().await?, world.session().await?);
        let guard = holding.mutex("name").lock().await?;
        let before = world.revision().await;
        let mutex = trying.mutex("name");
        for attempt in ["a fresh handle", "one that has seen others", "again"] {
            assert!(mutex.try_lock().await.if_free()?.is_none());
            assert_eq!(world.revision().await, before, "{attempt} wrote something");
        }
        assert!(holding.mutex("name").try_lock().await.if_free()?.is_none(), "on the holder's session");
        assert_eq!(world.revision().await, before);
        guard.unlock().await?;
        let guard = mutex.try_lock().await?;
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// Nested keys fill the little that a try reads, and still neither hide the holder nor count as one.
#[tokio::test]
async fn a_failed_try_among_nested_keys_writes_nothing() -> TestResult {
    on_etcd(async |world: &World| {
        let (holding, trying) = (world.session().await?, world.session().await?);
        let nested: Vec<String> = (0..5).map(|n| format!("name/!/{n}")).collect();
        for key in &nested {
            world.client().put(key.as_str(), "", None).await?;
        }
        let mutex = trying.mutex("name");
        let guard = mutex.try_lock().await?;
        guard.unlock().await?;

        let guard = holding.mutex("name").lock().await?;
        let before = world.revision().await;
        for _ in 0..3 {
            assert!(mutex.try_lock().await.if_free()?.is_none());
            assert!(trying.mutex("name").try_lock().await.if_free()?.is_none());
            assert_eq!(world.revision().await, before);
        }
        guard.unlock().await?;
        let guard = mutex.try_lock().await?;
        guard.unlock().await?;
        for key in nested {
            world.client().delete(key, None).await?;
        }
        Ok(())
    })
    .await
}

/// The limit is for the waiting: a free lock is got with none, and one that is not free leaves no place behind.
#[tokio::test]
async fn a_try_for_a_while_gives_its_place_up() -> TestResult {
    on_etcd(async |world: &World| {
        let (one, other) = (world.session().await?, world.session().await?);
        let guard = one.mutex("name").try_lock_for(Duration::ZERO).await?;
        assert!(other.mutex("name").try_lock_for(Duration::ZERO).await.if_free()?.is_none());
        assert!(other.mutex("name").try_lock_for(Duration::from_millis(50)).await.if_free()?.is_none());
        equals("keys", vec![guard.key().to_owned()], async || world.keys("name/").await).await;

        let mutex = other.mutex("name");
        let waiting = tokio::spawn(async move { mutex.try_lock_for(common::LIMIT).await.if_free() });
        common::until("it queues", async || one.mutex("name").queue().await.unwrap().len() == 2).await;
        guard.unlock().await?;
        let guard = waiting.await??.expect("its turn came in time");
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// An operator may delete the key of a waiter just when its turn has come, and before the caller looks. `None` would
/// say that the time is over.
#[tokio::test]
async fn a_try_for_a_while_that_loses_its_turn_queues_again() -> TestResult {
    on_etcd(async |world: &World| {
        let (holding, trying) = (world.session().await?, world.session().await?);
        let (holder, last) = (holding.mutex("name").lock().await?, holding.mutex("last").lock().await?);
        let mutex = trying.mutex("name");
        let mut waiting = pin!(mutex.try_lock_for(common::LIMIT));
        let next = trying.mutex("last");
        let next = tokio::spawn(async move { next.lock().await });
        tokio::select! {
            ended = &mut waiting => panic!("{ended:?}"),
            () = common::until("both queue", async || {
                world.keys("name/").await.len() == 2 && world.keys("last/").await.len() == 2
            }) => {}
        }
        let own = world.keys("name/").await.into_iter().find(|key| key != holder.key()).ok_or("it queues")?;
        for key in [holder.key(), &own, last.key()] {
            world.client().delete(key, None).await?;
        }
        // A read may grant this lock. But its loss comes over the watch stream, after the earlier deletions.
        let next = common::soon("the other lock is granted", next).await??;
        world.client().delete(next.key(), None).await?;
        common::soon("the last deletion is heard of", next.lost()).await;
        let guard = common::soon("it queues again", waiting).await?;
        assert_ne!(guard.key(), own);
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// Nested keys cut the first list short, so that another has to follow; the limit bounds the waiting alone.
#[tokio::test]
async fn a_free_lock_is_got_within_no_time_beside_nested_keys() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let nested = (session.mutex("a/b").enqueue().await?, session.mutex("a/b").enqueue().await?);
        for _ in 0..5 {
            let guard = session.mutex("a").try_lock_for(Duration::ZERO).await?;
            guard.unlock().await?;
        }
        drop(nested);
        Ok(())
    })
    .await
}

/// `None` would say that etcd answered, and the time that it may take is documented.
#[tokio::test]
async fn a_try_that_is_not_answered_is_an_error_within_its_time_limit() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        world.etcd.pause(0)?;
        let begun = Instant::now();
        let (mutex, other) = (session.mutex("a"), session.mutex("b"));
        let (now, soon) = tokio::join!(mutex.try_lock(), other.try_lock_for(Duration::ZERO));
        assert_matches!(now, Err(Error::Unknown));
        assert_matches!(soon, Err(Error::Unknown));
        assert!(begun.elapsed() < Duration::from_secs(6), "it took {:?}", begun.elapsed());
        world.etcd.resume(0)?;
        for name in ["a/", "b/"] {
            equals("keys", 0, async || world.keys(name).await.len()).await;
        }
        Ok(())
    })
    .await
}

/// The key of the first call is still there when the second one asks.
#[tokio::test(start_paused = true)]
async fn a_caller_who_was_turned_away_gets_less() -> TestResult {
    let (etcd, limit) = (FakeEtcd::new(), Duration::from_secs(2));
    let (ours, theirs) = (etcd.session(common::LONG).await?, etcd.session(common::LONG).await?);
    let _held =
        (theirs.rwlock("r").read().await?, theirs.semaphore("s", 4).acquire().await?, theirs.mutex("y").lock().await?);
    etcd.latency(Duration::from_millis(1));
    etcd.jitter(Duration::from_millis(5), 1);
    let (rwlock, semaphore) = (ours.rwlock("r"), ours.semaphore("s", 4));
    for _ in 0..10 {
        assert!(rwlock.try_write_for(limit).await.if_free()?.is_none());
        assert!(rwlock.try_read().await.if_free()?.is_some());
        assert!(rwlock.try_write_for(limit).await.if_free()?.is_none());
        assert!(rwlock.try_read_for(Duration::ZERO).await.if_free()?.is_some());
        assert!(semaphore.try_acquire_many_for(4, limit).await.if_free()?.is_none());
        assert!(semaphore.try_acquire().await.if_free()?.is_some());
        assert!(ours.try_lock_all_for(["x", "y"], limit).await.if_free()?.is_none());
        assert!(ours.mutex("x").try_lock().await.if_free()?.is_some());
        assert!(ours.try_lock_all(["x", "y"]).await.if_free()?.is_none());
        assert!(ours.mutex("x").try_lock().await.if_free()?.is_some());
    }
    Ok(())
}
