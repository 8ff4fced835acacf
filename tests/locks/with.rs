//! Work under a lock that cannot run without it: `with` and its kin, for every kind of lock.

use std::assert_matches;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::common::{DropFlag, IfFree as _, TestResult, World, endless, equals, on_etcd, soon};
use futures_util::FutureExt as _;
use tenure::etcd_client::{Txn, TxnOp};
use tenure::{Error, Guard, Loss, MultiGuard};

#[tokio::test]
async fn work_runs_under_the_lock_which_is_free_again_when_it_returns() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let (mutex, text) = (session.mutex("m"), String::from("borrowed"));
        let work = async |guard: &Guard| {
            assert!(guard.is_valid() && guard.name() == "m");
            assert!(other.mutex("m").try_lock().await.if_free().unwrap().is_none());
            guard.txn(Txn::new().and_then([TxnOp::put("written", text.as_str(), None)])).await.unwrap();
            text.len()
        };
        assert_eq!(mutex.with(work).await?, 8);
        assert!(world.keys("m/").await.is_empty(), "etcd has confirmed");
        assert_eq!(mutex.try_with(work).await.if_free()?, Some(8));
        assert!(world.keys("m/").await.is_empty(), "etcd has confirmed");
        assert_eq!(mutex.try_with_for(Duration::ZERO, work).await.if_free()?, Some(8));
        assert!(world.keys("m/").await.is_empty(), "etcd has confirmed");
        world.client().delete("written", None).await?;
        Ok(())
    })
    .await
}

/// The mistake that this form exists to prevent: work that runs although the lock was not free.
#[tokio::test]
async fn work_does_not_run_if_the_lock_is_not_free() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let writer = other.rwlock("name").write().await?;
        let permits = other.semaphore("gpu", 2).acquire_many(2).await?;
        let (mutex, lock, gpu) = (session.mutex("name"), session.rwlock("name"), session.semaphore("gpu", 2));
        let mut owner = mutex.reentrant();
        let never = async |_: &Guard| unreachable!("it runs without the lock");
        let limit = Duration::from_millis(20);
        let (both, neither) = (["free", "name"], async |_: &MultiGuard| unreachable!("it runs without the locks"));
        let got: [Option<()>; 14] = [
            mutex.try_with(never).await.if_free()?,
            mutex.try_with_for(limit, never).await.if_free()?,
            owner.try_with(async |guard, _| never(guard).await).await.if_free()?,
            owner.try_with_for(limit, async |guard, _| never(guard).await).await.if_free()?,
            lock.try_with_read(never).await.if_free()?,
            lock.try_with_read_for(limit, never).await.if_free()?,
            lock.try_with_write(never).await.if_free()?,
            lock.try_with_write_for(limit, never).await.if_free()?,
            gpu.try_with(never).await.if_free()?,
            gpu.try_with_for(limit, never).await.if_free()?,
            gpu.try_with_many(2, never).await.if_free()?,
            gpu.try_with_many_for(2, limit, never).await.if_free()?,
            session.try_with_all(both, neither).await.if_free()?,
            session.try_with_all_for(both, limit, neither).await.if_free()?,
        ];
        assert_eq!(got, [None; 14]);
        writer.unlock().await?;
        permits.unlock().await?;
        Ok(())
    })
    .await
}

/// Each in its own way: readers side by side, permits as far as they go, an owner within itself.
#[tokio::test]
async fn every_kind_holds_as_it_does_by_a_guard() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let (one, two) = (session.rwlock("l"), other.rwlock("l"));
        let both = one.with_read(async |_| {
            assert_eq!(two.try_with_write(async |_| ()).await.if_free().unwrap(), None);
            two.with_read(async |_| 2).await.unwrap()
        });
        assert_eq!(both.await?, 2);
        let alone = one.with_write(async |_| two.try_with_read(async |_| ()).await.if_free().unwrap());
        assert_eq!(alone.await?, None);

        let (one, two) = (session.semaphore("s", 2), other.semaphore("s", 2));
        let all =
            one.with(async |_| two.with(async |_| one.try_with(async |_| ()).await.if_free().unwrap()).await.unwrap());
        assert_eq!(all.await?, None);

        let all = one.with_many(2, async |_| two.try_with(async |_| ()).await.if_free().unwrap());
        assert_eq!(all.await?, None);

        let all = session.with_all(["b", "a"], async |guards| {
            assert_eq!(other.mutex("a").try_with(async |_| ()).await.if_free().unwrap(), None);
            assert_eq!(other.mutex("b").try_with(async |_| ()).await.if_free().unwrap(), None);
            guards.guards().len()
        });
        assert_eq!(all.await?, 2);

        let mut owner = session.mutex("m").reentrant();
        assert_eq!(owner.with(async |_, owner| owner.with(async |_, _| 3).await.unwrap()).await?, 3);
        equals("keys", 2, async || world.keys("").await.len()).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn work_is_dropped_when_the_hold_is_lost() -> TestResult {
    on_etcd(async |world: &World| {
        let mutex = world.session().await?.mutex("m");
        let (flag, dropped) = DropFlag::new();
        let working = tokio::spawn({
            let mutex = mutex.clone();
            async move { mutex.with(async |_| endless(flag).await).await }
        });
        equals("it holds", 1, async || world.keys("m/").await.len()).await;
        let holder = mutex.queue().await?.remove(0);
        world.client().delete(holder.key(), None).await?;
        let ended = soon("it ends", working).await?;
        assert_matches!(ended, Err(Error::Lost(Loss::Deleted)));
        assert!(dropped.load(Ordering::SeqCst));
        Ok(())
    })
    .await
}

/// Dropping the future and a panic in the work give the lock back like everything else.
#[tokio::test]
async fn the_lock_is_given_back_however_the_work_ends() -> TestResult {
    on_etcd(async |world: &World| {
        let (mutex, other) = (world.session().await?.mutex("m"), world.session().await?.mutex("m"));
        let panics = mutex.with(async |_| panic!("in the work"));
        let ended: Result<tenure::Result<()>, _> = AssertUnwindSafe(panics).catch_unwind().await;
        assert!(ended.is_err());
        assert_eq!(soon("it is free", other.with(async |_| 1)).await?, 1);

        let (flag, dropped) = DropFlag::new();
        let working = tokio::spawn({
            let mutex = mutex.clone();
            async move { mutex.with(async |_| endless(flag).await).await }
        });
        equals("it holds", 1, async || world.keys("m/").await.len()).await;
        working.abort();
        assert_eq!(soon("it is free", other.with(async |_| 2)).await?, 2);
        assert!(dropped.load(Ordering::SeqCst));
        Ok(())
    })
    .await
}
