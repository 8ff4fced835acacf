//! No two holders have the same number. The chaos test adds processes that are killed and frozen.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::common::proxy::Mode;
use crate::common::{
    ByHand, Drops, IfFree as _, LONG, Progress, TestResult, World, equals, on_both, on_etcd, soon, until,
};
use futures_util::future::try_join_all;
use tenure::etcd_client::{PutOptions, Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Number, NumberPool, Session};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

async fn replica(world: &World, index: usize) -> tenure::Result<Session> {
    world.builder().ttl(LONG).identity(format!("api-{index}")).open().await
}

fn taking(pool: &NumberPool) -> JoinHandle<tenure::Result<Number>> {
    let pool = pool.clone();
    tokio::spawn(async move { pool.take().await })
}

#[tokio::test]
async fn each_number_is_given_once_and_waiters_are_served_in_order() -> TestResult {
    on_both(async |world: &World| {
        let (ours, theirs) = (world.session().await?.numbers("gpu", 8), world.session().await?.numbers("gpu", 8));
        let mut held = try_join_all([&ours, &theirs].repeat(4).into_iter().map(NumberPool::take)).await?;
        assert_eq!(held.iter().map(Number::get).collect::<BTreeSet<_>>(), (0..8).collect());
        assert_eq!(ours.try_with(async |_| ()).await.if_free()?, None);

        let first = taking(&ours);
        equals("keys", 9, async || world.keys("gpu/").await.len()).await;
        let second = taking(&theirs);
        equals("keys", 10, async || world.keys("gpu/").await.len()).await;
        let mut number = held.remove(0);
        let freed = number.get();
        for waiter in [first, second] {
            number.unlock().await?;
            assert!(ours.try_take().await.if_free()?.is_none(), "it has passed a waiter");
            number = soon("its turn", waiter).await??;
            assert_eq!(number.get(), freed);
        }
        number.unlock().await?;
        assert_eq!(ours.try_with_for(Duration::ZERO, async |number| number.get()).await.if_free()?, Some(freed));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_free_number_costs_one_read_and_one_transaction_with_1000_of_1024_taken() -> TestResult {
    on_etcd(async |world: &World| {
        let (others, session) = (world.session().await?, world.session().await?);
        let put = |n| TxnOp::put(format!("id/{n}/other"), "", Some(PutOptions::new().with_lease(others.lease_id())));
        for from in (0..1_000).step_by(100) {
            world.client().txn(Txn::new().and_then((from..from + 100).map(put).collect::<Vec<_>>())).await?;
        }
        let measured = async {
            loop {
                let (before, begun) = (world.quiet_requests().await, Instant::now());
                let number = session.numbers("id", 1_024).take().await?;
                // After this time, a session hedges its read.
                if begun.elapsed() < Duration::from_millis(500) {
                    return TestResult::Ok((number, world.quiet_requests().await.since(before)));
                }
                number.unlock().await?;
            }
        };
        let (number, cost) = soon("etcd answers at once", measured).await?;
        assert!((1_000..1_024).contains(&number.get()));
        assert_eq!((cost.reads, cost.txns, cost.writes), (1, 1, 0));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn replicas_that_start_together_do_not_fight_and_get_their_numbers_back() -> TestResult {
    on_etcd(async |world: &World| {
        let mut starts = Vec::new();
        for _ in 0..2 {
            let sessions = try_join_all((0..8).map(|index| replica(world, index))).await?;
            let before = world.quiet_requests().await;
            let held = try_join_all(sessions.iter().map(async |one| one.numbers("id", 1_024).take().await)).await?;
            assert_eq!(world.quiet_requests().await.since(before).txns, 8);
            starts.push(held.iter().map(Number::get).collect::<Vec<_>>());
            try_join_all(sessions.iter().map(Session::close)).await?;
        }
        assert_eq!(starts[0], starts[1]);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_number_of_a_frozen_holder_is_used_again_after_its_end_and_the_cooldown() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let frozen = detour.builder().ttl(2 * SECOND).open().await?;
        let old = frozen.numbers("id", 1).take().await?;
        let certain = Instant::now() + old.deadline().remaining();
        detour.link.set(Mode::Freeze);
        let new = soon("it expires", world.session().await?.numbers("id", 1).cooldown(SECOND).take()).await?;
        assert!(!old.is_valid() && new.token() > old.token() && certain.elapsed() >= SECOND);
        detour.link.set(Mode::Pass);
        Ok(())
    })
    .await
}

/// Another replica holds the number by the end of the cooldown.
#[tokio::test(start_paused = true)]
async fn a_number_that_is_lost_in_its_cooldown_is_not_returned() -> TestResult {
    let etcd = FakeEtcd::new();
    let (session, other) = (etcd.session(LONG).await?, etcd.session(LONG).await?);
    let cooldown = 10 * SECOND;
    let is_queued = async |name| other.mutex(name).queue().await.is_ok_and(|queue| !queue.is_empty());
    let mut cooling = taking(&session.numbers("id", 1).cooldown(cooldown));
    until("the cooldown has begun", async || is_queued("id/0").await).await;
    let waiting = taking(&other.numbers("id", 1));
    until("the other replica waits", async || is_queued("id").await).await;

    etcd.expire(session.lease_id());
    let held = soon("the other replica holds", waiting).await??;
    assert!(timeout(2 * cooldown, &mut cooling).await.is_err(), "both have the number");

    let released = Instant::now();
    held.unlock().await?;
    assert!(soon("its turn", cooling).await??.is_valid());
    assert!(released.elapsed() >= cooldown);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_limit_is_kept_and_a_wait_survives_an_outage() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(10 * SECOND).await?;
    let pool = session.numbers("id", 1);
    let (held, begun) = (pool.take().await?, Instant::now());
    assert!(pool.try_take_for(3 * SECOND).await.if_free()?.is_none());
    let earlier = taking(&pool);
    sleep(SECOND).await;
    etcd.freeze();
    assert_matches!(pool.try_take_for(3 * SECOND).await, Err(Error::Unknown));
    assert_eq!(begun.elapsed().as_secs(), 7);

    let later = taking(&session.numbers("other", 1));
    sleep(30 * SECOND).await;
    etcd.resume();
    drop(held);
    let numbers = [soon("a number", earlier).await??, soon("a number", later).await??];
    assert!(numbers.iter().all(|number| number.is_valid()));
    let last = taking(&pool);
    sleep(SECOND).await;
    session.close().await?;
    assert_matches!(soon("it ends", last).await?, Err(Error::Closed));
    Ok(())
}

#[tokio::test]
async fn a_call_that_is_refused_or_dropped_leaves_nothing() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        assert_matches!(session.numbers("id", 0).take().await, Err(Error::InvalidOption { option: "numbers", .. }));
        assert_matches!(session.numbers("", 1).take().await, Err(Error::InvalidName { .. }));
        session.numbers("id", u32::MAX).with(async |_| ()).await?;

        let pool = session.numbers("id", 1);
        let drop_at_each_poll = async |keys| {
            for polls in 1.. {
                let goes_on = matches!(ByHand::new(pool.take()).poll(polls, Drops::AtOnce).await, Progress::Polled);
                equals("keys", keys, async || world.keys("id/").await.len()).await;
                if !goes_on {
                    break;
                }
            }
        };
        drop_at_each_poll(0).await;
        let _held = soon("it is free", pool.take()).await?;
        drop_at_each_poll(1).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_lock_with_another_spelling_of_a_number_does_not_take_it() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let _others = [session.mutex("pool/00").lock().await?, session.mutex("pool/+0").lock().await?];
        assert_eq!(session.numbers("pool", 1).try_with(async |number| number.get()).await.if_free()?, Some(0));
        assert_eq!(session.partitions("pool", 1).assignment().await?[0].token(), None);
        Ok(session.close().await?)
    })
    .await
}
