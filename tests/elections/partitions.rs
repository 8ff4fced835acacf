//! Partitions: one holder each, shared out evenly, and moved when replicas come and go.

use std::assert_matches;
use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use crate::common::proxy::Mode;
use crate::common::{self, LIMIT, TestResult, World, on_etcd, soon, until};
use crate::replicas::{Owned, Replica, Work, on_work};
use tenure::etcd_client::{Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Health, Loss, Partition};
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn partitions_are_shared_evenly_as_replicas_come_and_go() -> TestResult {
    on_work(async |world, work| {
        let a = Replica::start(world, work, "a", 16).await?;
        work.until(&[("a", 16)]).await;
        let b = Replica::start(world, work, "b", 16).await?;
        work.until(&[("a", 8), ("b", 8)]).await;
        let c = Replica::start(world, work, "c", 16).await?;
        common::equals("shares", vec![5, 5, 6], async || {
            let mut shares: Vec<usize> = work.shares().into_values().collect();
            shares.sort_unstable();
            shares
        })
        .await;
        let partitions = a.session.partitions("indexer", 16);
        until("nothing moves", async || {
            let assignment = partitions.assignment().await.expect("etcd answers");
            assignment.iter().all(|partition| partition.holder().is_some() && partition.next().is_none())
        })
        .await;
        let assignment = partitions.assignment().await?;
        let owners = work.0.lock().unwrap().owners.clone();
        for (partition, (index, owner)) in assignment.iter().zip(&owners) {
            assert_eq!((partition.index(), partition.holder().unwrap().value()), (*index, owner.name.as_bytes()));
        }
        // One that is gone without a word is replaced once its lease is.
        work.revoke(world, b.session.lease_id()).await?;
        b.stop().await?;
        work.until(&[("a", 8), ("c", 8)]).await;
        a.stop().await?;
        work.until(&[("c", 16)]).await;
        c.stop().await?;
        assert!(work.shares().is_empty());
        assert!(world.keys("indexer").await.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn whoever_comes_later_with_another_number_is_refused() -> TestResult {
    on_work(async |world, work| {
        let a = Replica::start(world, work, "a", 4).await?;
        work.until(&[("a", 4)]).await;
        let late = Replica::start(world, work, "late", 5).await?;
        let refused = soon("an answer", late.running).await?;
        assert_matches!(refused, Err(Error::CapacityMismatch { stored: 4, asked: 5, .. }));
        work.until(&[("a", 4)]).await;
        a.stop().await?;
        let session = world.session().await?;
        let none = session.partitions("indexer", 0).run("", CancellationToken::new(), async |_| ()).await;
        assert_matches!(none, Err(Error::InvalidOption { .. }));
        Ok(())
    })
    .await
}

/// The new owner waits until the old one has stopped, and no longer.
#[tokio::test]
async fn work_has_its_grace_when_a_partition_moves_and_at_shutdown() -> TestResult {
    on_work(async |world, work| {
        let session = world.session().await?;
        let (shutdown, finished) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
        let run = session.partitions("indexer", 4).grace(LIMIT).run("slow", shutdown.clone(), {
            let (work, finished) = (work.clone(), finished.clone());
            move |partition| {
                let (work, finished) = (work.clone(), finished.clone());
                async move {
                    let owned = Owned::new(&work, &partition, "slow".to_owned());
                    partition.ending().cancelled().await;
                    tokio::time::sleep(Duration::from_millis(300)).await;
                    assert!(partition.is_valid());
                    drop(owned);
                    finished.fetch_add(1, Ordering::SeqCst);
                }
            }
        });
        let running = tokio::spawn(run);
        work.until(&[("slow", 4)]).await;
        let b = Replica::start(world, work, "b", 4).await?;
        work.until(&[("b", 2), ("slow", 2)]).await;
        assert_eq!(finished.load(Ordering::SeqCst), 2);
        shutdown.cancel();
        soon("it stops", running).await??;
        assert_eq!(finished.load(Ordering::SeqCst), 4);
        work.until(&[("b", 4)]).await;
        b.stop().await?;
        // Work that does not heed the end is dropped after the grace.
        let stubborn = session.partitions("indexer", 4);
        let (shutdown, begun) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
        let run = stubborn.grace(Duration::from_millis(10)).run("", shutdown.clone(), |_| {
            begun.fetch_add(1, Ordering::SeqCst);
            pending::<()>()
        });
        let stop = async {
            until("all work", async || begun.load(Ordering::SeqCst) == 4).await;
            shutdown.cancel();
        };
        soon("it stops", async { tokio::join!(run, stop) }).await.0?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn work_that_returns_or_panics_is_started_again_and_disturbs_no_other() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let (shutdown, begun) = (CancellationToken::new(), Arc::new(Mutex::new([0; 3])));
        let (stop, starts) = (shutdown.clone(), begun.clone());
        let run = session.partitions("indexer", 3).run("", shutdown, move |partition| {
            let times = {
                let mut begun = begun.lock().unwrap();
                begun[partition.index() as usize] += 1;
                *begun
            };
            if times[0] >= 4 && times[1] >= 4 {
                stop.cancel();
            }
            async move {
                match partition.index() {
                    0 => {}
                    1 => panic!("as it is meant to"),
                    _ => partition.ending().cancelled().await,
                }
            }
        });
        soon("both were started again", run).await?;
        assert_eq!(starts.lock().unwrap()[2], 1);
        Ok(())
    })
    .await
}

/// However soon it ends, and however often: etcd and the log are not flooded.
#[tokio::test(start_paused = true)]
async fn work_that_ends_at_once_is_started_once_a_second_at_most() -> TestResult {
    let etcd = FakeEtcd::new();
    let sessions = [etcd.session(LIMIT).await?, etcd.session(LIMIT).await?];
    let (shutdown, begun) = (CancellationToken::new(), Arc::new(Mutex::new([0; 4])));
    let runs = sessions.each_ref().map(|session| {
        let begun = begun.clone();
        session.partitions("indexer", 4).run("", shutdown.clone(), move |partition| {
            begun.lock().unwrap()[partition.index() as usize] += 1;
            async {}
        })
    });
    let stop = async {
        tokio::time::sleep(Duration::from_secs(100)).await;
        shutdown.cancel();
    };
    let ([one, two], ()) = tokio::join!(async { runs.map(tokio::spawn) }, stop);
    one.await??;
    two.await??;
    let begun = *begun.lock().unwrap();
    assert!(begun.iter().all(|begun| (40..=110).contains(begun)), "{begun:?} starts in 100 s");
    Ok(())
}

/// A replica that slept past its lease writes nothing more, and comes back.
#[tokio::test]
async fn a_replica_that_lost_its_lease_writes_nothing_and_takes_part_again() -> TestResult {
    on_work(async |world, work| {
        let (late, refused) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicUsize::new(0)));
        let session = world.session().await?;
        let shutdown = CancellationToken::new();
        let run = session.partitions("indexer", 6).run("a", shutdown.clone(), {
            let (work, late) = (work.clone(), late.clone());
            move |partition| {
                late.lock().unwrap().push(partition.clone());
                work.clone().on(partition, "a".to_owned())
            }
        });
        let running = tokio::spawn(run);
        work.until(&[("a", 6)]).await;
        let b = Replica::start(world, work, "b", 6).await?;
        work.until(&[("a", 3), ("b", 3)]).await;
        let held = late.lock().unwrap().clone();
        work.revoke(world, session.lease_id()).await?;
        for partition in held {
            let write = Txn::new().and_then([TxnOp::put("late", "write", None)]);
            assert_matches!(partition.txn(write).await, Err(Error::Lost(_)));
            refused.fetch_add(1, Ordering::SeqCst);
        }
        assert!(refused.load(Ordering::SeqCst) >= 6);
        work.until(&[("a", 3), ("b", 3)]).await;
        assert!(world.keys("late").await.is_empty());
        shutdown.cancel();
        soon("it stops", running).await??;
        b.stop().await?;
        late.lock().unwrap().clear();
        Ok(())
    })
    .await
}

/// Whoever stops may take a while to end its work. It stays in the group meanwhile, so that a fleet with another number
/// of partitions, or under another name, can wait for the end of all work.
#[tokio::test]
async fn a_replica_stays_in_the_group_until_its_work_has_ended() -> TestResult {
    on_work(async |world, work| {
        let (session, shutdown) = (world.session().await?, CancellationToken::new());
        let finish = CancellationToken::new();
        let run = session.partitions("indexer", 4).grace(LIMIT).run("slow", shutdown.clone(), {
            let (work, finish) = (work.clone(), finish.clone());
            move |partition| {
                let (work, finish) = (work.clone(), finish.clone());
                async move {
                    let _owned = Owned::new(&work, &partition, "slow".to_owned());
                    finish.cancelled().await;
                }
            }
        });
        let running = tokio::spawn(run);
        work.until(&[("slow", 4)]).await;
        let tokens: Vec<_> = work.0.lock().unwrap().owners.values().map(|owner| Some(owner.token)).collect();
        shutdown.cancel();
        let b = Replica::start(world, work, "b", 4).await?;
        let partitions = b.session.partitions("indexer", 4);
        until("the next one waits for all", async || {
            let assignment = partitions.assignment().await.expect("etcd answers");
            let holders: Vec<_> = assignment.iter().filter_map(|partition| partition.holder()).collect();
            assert!(holders.len() == 4 && holders.iter().all(|holder| holder.value() == b"slow"), "{holders:?}");
            assert_eq!(assignment.iter().map(|partition| partition.token()).collect::<Vec<_>>(), tokens);
            assignment.iter().all(|all| all.next().is_some_and(|next| next.value() == b"b"))
        })
        .await;
        let group = session.group("indexer");
        assert_eq!(group.members().await?.len(), 2);
        let others = session.partitions("indexer", 8).run("", CancellationToken::new(), |_| pending::<()>());
        let refused = soon("it is refused", others).await.unwrap_err();
        assert_matches!(refused, Error::CapacityMismatch { stored: 4, asked: 8, .. });
        finish.cancel();
        soon("it stops", running).await??;
        assert_eq!(group.members().await?.len(), 1);
        work.until(&[("b", 4)]).await;
        b.stop().await
    })
    .await
}

/// The next holder may have been told of the release before etcd has deleted the key.
#[tokio::test]
async fn nothing_is_written_for_a_partition_that_was_released() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let (session, shutdown) = (detour.session().await?, CancellationToken::new());
        let (given, mut kept) = tokio::sync::mpsc::unbounded_channel();
        let run = session.partitions("indexer", 1).run("a", shutdown.clone(), move |partition| {
            let _ = given.send(partition.clone());
            async move { partition.ending().cancelled().await }
        });
        let running = tokio::spawn(run);
        let partition: Arc<Partition> = soon("it has the partition", kept.recv()).await.ok_or("it ended")?;
        let key = partition.key().to_owned();
        detour.link.set(Mode::Freeze);
        shutdown.cancel();
        assert_eq!(soon("it is released", partition.lost()).await, Loss::Released);
        let write = TxnOp::put("late", "write", None);
        let refused = partition.txn(Txn::new().and_then([write.clone()])).await;
        assert_matches!(refused, Err(Error::Lost(Loss::Released)));
        // The key still exists, and a condition of one's own does not hold all the same.
        assert_eq!(world.keys(&key).await, [key]);
        let own = Txn::new().when([partition.compare()]).and_then([write]);
        assert!(!world.client().txn(own).await?.succeeded());
        detour.link.set(Mode::Pass);
        soon("it stops", running).await??;
        Ok(())
    })
    .await
}

/// The work would have to end at once, again and again, while another replica could do it.
#[tokio::test]
async fn no_work_begins_while_renewals_fail() -> TestResult {
    on_work(async |world, work| {
        let detour = world.detour()?;
        let builder = world.builder().ttl(Duration::from_secs(6));
        let session = builder.isolated([&detour.endpoint], tenure::connect_options()).open().await?;
        let (shutdown, begun) = (CancellationToken::new(), Arc::new(AtomicUsize::new(0)));
        let run = session.partitions("indexer", 2).run("", shutdown.clone(), {
            let (work, begun) = (work.clone(), begun.clone());
            move |partition| {
                begun.fetch_add(1, Ordering::SeqCst);
                work.clone().on(partition, "a".to_owned())
            }
        });
        let running = tokio::spawn(run);
        let count = async || begun.load(Ordering::SeqCst);
        common::equals("begun", 2, count).await;
        detour.link.set(Mode::Freeze);
        let health = session.health();
        soon("the lease is lost", health.wait_for(|health| matches!(health, Health::Lost(_)))).await?;
        assert_eq!(count().await, 2);
        detour.link.reset().await;
        common::equals("begun", 4, count).await;
        shutdown.cancel();
        soon("it stops", running).await??;
        Ok(())
    })
    .await
}

/// Otherwise the first one would take all partitions, and then release most of them.
#[tokio::test(start_paused = true)]
async fn replicas_that_start_together_divide_the_work_once() -> TestResult {
    let (etcd, work) = (FakeEtcd::new(), Work::default());
    let (begun, mut replicas) = (Arc::new(AtomicUsize::new(0)), Vec::new());
    for name in ["a", "b", "c", "d"] {
        let session = etcd.session(Duration::from_secs(10)).await?;
        let (shutdown, work, begun) = (CancellationToken::new(), work.clone(), begun.clone());
        let run = session.partitions("indexer", 100).run(name, shutdown.clone(), move |partition| {
            begun.fetch_add(1, Ordering::SeqCst);
            work.clone().on(partition, name.to_owned())
        });
        replicas.push(Replica { shutdown, running: tokio::spawn(run), session });
        tokio::time::sleep(Duration::from_millis(150)).await;
    }
    work.until(&[("a", 25), ("b", 25), ("c", 25), ("d", 25)]).await;
    assert_eq!(begun.load(Ordering::SeqCst), 100);
    for replica in &replicas {
        replica.shutdown.cancel();
    }
    for replica in replicas {
        replica.stop().await?;
    }
    assert_eq!(work.0.lock().unwrap().breaches, [""; 0]);
    Ok(())
}

/// Otherwise a `timeout` around the call, and all else in its task, would wait until it has asked for all of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_yields_while_it_takes_thousands_of_partitions() -> TestResult {
    const COUNT: usize = 2_000;
    static BEGUN: AtomicUsize = AtomicUsize::new(0);
    static STEPS: AtomicUsize = AtomicUsize::new(0);
    let session = FakeEtcd::new().session(common::LONG).await?;
    let mut running = Box::pin(session.partitions("many", COUNT as u32).run("", CancellationToken::new(), |_| {
        BEGUN.fetch_add(1, Ordering::Relaxed);
        // This work always has a next step.
        poll_fn(|context| {
            STEPS.fetch_add(1, Ordering::Relaxed);
            context.waker().wake_by_ref();
            Poll::Pending
        })
    }));
    let mut most_steps = 0;
    let all_begun = poll_fn(move |context| {
        assert!(running.as_mut().poll(context).is_pending());
        most_steps = most_steps.max(STEPS.swap(0, Ordering::Relaxed));
        if BEGUN.load(Ordering::Relaxed) == COUNT { Poll::Ready(most_steps) } else { Poll::Pending }
    });
    let most_steps = soon("all work has begun", tokio::spawn(all_begun)).await?;
    assert!(most_steps < COUNT / 2, "{most_steps} steps of work in one poll");
    Ok(())
}
