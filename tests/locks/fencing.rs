//! Writes under a lock succeed while it is held, and are refused after that.

use std::assert_matches;
use std::time::Duration;

use crate::common::{LONG, TestResult, World, equals, on_etcd, soon, today, waits};
use tenure::etcd_client::{Compare, CompareOp, Txn, TxnOp, TxnOpResponse};
use tenure::testing::FakeEtcd;
use tenure::{Error, FencingToken, Guard, Loss, Ticket};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

fn put(key: &str, value: &str) -> Txn {
    Txn::new().and_then([TxnOp::put(key, value, None)])
}

async fn value(world: &World, key: &str) -> TestResult<Option<String>> {
    let found = world.client().get(key, None).await?;
    Ok(found.kvs().first().map(|kv| kv.value_str().map(str::to_owned)).transpose()?)
}

#[tokio::test]
async fn a_transaction_is_applied_while_the_hold_stands() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("name").lock().await?;
        let reply = guard.txn(put("work", "1")).await?;
        assert!(reply.succeeded());
        assert_eq!(reply.op_responses().len(), 1, "the reply is that of the caller's transaction");
        assert_eq!(value(world, "work").await?.as_deref(), Some("1"));

        // The caller's own conditions decide on the caller's own branches.
        let swap = |from: &str| {
            Txn::new()
                .when([Compare::value("work", CompareOp::Equal, from)])
                .and_then([TxnOp::put("work", "2", None)])
                .or_else([TxnOp::get("work", None)])
        };
        assert!(guard.txn(swap("1")).await?.succeeded());
        let refused = guard.txn(swap("1")).await?;
        assert!(!refused.succeeded());
        let Some(TxnOpResponse::Get(found)) = refused.op_responses().pop() else { panic!("{refused:?}") };
        assert_eq!(found.kvs()[0].value(), b"2");
        guard.txn(Txn::new()).await?;
        guard.txn(Txn::new().and_then([TxnOp::delete("work", None)])).await?;
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// What fits beside the condition.
#[tokio::test]
async fn a_transaction_of_127_operations_passes() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("name").lock().await?;
        let puts =
            |n| Txn::new().and_then((0..n).map(|n| TxnOp::put(format!("work/{n}"), "", None)).collect::<Vec<_>>());
        assert_eq!(guard.txn(puts(127)).await?.op_responses().len(), 127);
        assert_eq!(world.keys("work/").await.len(), 127);
        let conditions: Vec<_> =
            (0..127).map(|n| Compare::version(format!("work/{n}"), CompareOp::Greater, 0)).collect();
        let deletes: Vec<_> = (0..127).map(|n| TxnOp::delete(format!("work/{n}"), None)).collect();
        assert!(guard.txn(Txn::new().when(conditions).and_then(deletes)).await?.succeeded());
        // One that etcd refuses says so, and costs no hold.
        let error = guard.txn(puts(200)).await.unwrap_err();
        assert_matches!(&error, Error::Etcd { message, .. } if message.contains("too many operations"));
        assert!(guard.is_valid());
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// Ways in which a hold ends without its holder.
async fn refuses(world: &World, guard: &Guard, loss: Loss) -> TestResult {
    let before = world.revision().await;
    for _ in 0..2 {
        let error = guard.txn(put("work", "late")).await.unwrap_err();
        assert_matches!(error, Error::Lost(told) if told == loss);
        let error = guard.verify().await.unwrap_err();
        assert_matches!(error, Error::Lost(told) if told == loss);
    }
    assert_eq!(value(world, "work").await?, None);
    // A session that lost its lease takes a new one, and its fence, meanwhile.
    assert!(world.revision().await <= before + 1);
    Ok(())
}

/// At once: the transaction asks etcd, whether or not the holder has heard of it yet.
#[tokio::test]
async fn a_transaction_is_refused_once_the_key_is_deleted() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("name").lock().await?;
        guard.verify().await?;
        world.client().delete(guard.key(), None).await?;
        refuses(world, &guard, Loss::Deleted).await?;
        assert_eq!(soon("`lost` fires", guard.lost()).await, Loss::Deleted);
        refuses(world, &guard, Loss::Deleted).await
    })
    .await
}

#[tokio::test]
async fn a_transaction_is_refused_once_the_lease_is_revoked() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("name").lock().await?;
        world.client().lease_revoke(session.lease_id()).await?;
        refuses(world, &guard, Loss::Revoked).await
    })
    .await
}

/// A key that somebody put back is not the hold: its create revision is another.
#[tokio::test]
async fn a_key_that_was_put_back_is_no_hold() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("name").lock().await?;
        let key = guard.key().to_owned();
        world.client().delete(key.as_str(), None).await?;
        world.client().put(key.as_str(), "", None).await?;
        refuses(world, &guard, Loss::Deleted).await?;
        drop(guard);
        // Its guard deletes what bears its name. Should it have heard of the loss before, it had nothing to do.
        world.client().delete(key.as_str(), None).await?;
        Ok(())
    })
    .await
}

/// For writes that need more than one transaction of ours can say.
#[tokio::test]
async fn the_condition_holds_in_a_transaction_of_the_callers() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let (guard, other) = (session.mutex("name").lock().await?, session.mutex("other").lock().await?);
        let put = || [TxnOp::put("work", "1", None)];
        let both = || Txn::new().when([guard.compare(), other.compare()]).and_then(put());
        assert!(world.client().txn(both()).await?.succeeded());
        world.client().delete("work", None).await?;
        let late = both();
        other.unlock().await?;
        assert!(!world.client().txn(late).await?.succeeded());
        let late = Txn::new().when([guard.compare()]).and_then(put());
        guard.unlock().await?;
        // The next holder's key is another.
        let next = session.mutex("name").lock().await?;
        assert!(!world.client().txn(late).await?.succeeded());
        assert_eq!(value(world, "work").await?, None);
        next.unlock().await?;
        Ok(())
    })
    .await
}

/// The condition as users of Go's client write it.
fn by_hand(guard: &Guard) -> Compare {
    Compare::create_revision(guard.key(), CompareOp::Equal, guard.token().into())
}

/// A hold whose condition is out there is not handed over in memory: a straggling write would still find its key.
#[tokio::test]
async fn a_hold_whose_condition_was_given_out_is_handed_on_after_its_key_is_gone() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        for condition in [Guard::compare, by_hand].repeat(20) {
            let guard = session.mutex("name").lock().await?;
            let late = Txn::new().when([condition(&guard)]).and_then([TxnOp::put("work", "late", None)]);
            let mut ticket = session.mutex("name").enqueue().await?;
            drop(guard);
            let next = soon("it is its turn", ticket.granted()).await?;
            assert!(!world.client().txn(late).await?.succeeded());
            next.unlock().await?;
        }
        assert_eq!(value(world, "work").await?, None);
        Ok(())
    })
    .await
}

/// Drops `held` while etcd is frozen, and returns whether `next` is granted all the same.
async fn passes_in_memory<T>(etcd: &FakeEtcd, held: T, mut next: Ticket) -> TestResult<bool> {
    waits(&mut next).await;
    etcd.freeze();
    drop(held);
    let early = timeout(Duration::from_secs(1), next.granted()).await;
    etcd.resume();
    let has_passed = early.is_ok();
    match early {
        Ok(guard) => guard?.unlock().await?,
        Err(_) => next.granted().await?.unlock().await?,
    }
    Ok(has_passed)
}

/// Returns for each kind of lock whether it passes in memory after `look` has seen its guard.
async fn kinds_that_pass(look: impl AsyncFn(&Guard)) -> TestResult<Vec<bool>> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(LONG).await?;
    let rwlock = session.rwlock("rwlock");
    let semaphore = session.semaphore("semaphore", 1);
    let mut owner = session.mutex("reentrant").reentrant();
    let mut passed = Vec::new();
    for (guard, next) in [
        (session.mutex("mutex").lock().await?, session.mutex("mutex").enqueue().await?),
        (rwlock.read().await?, rwlock.enqueue_write().await?),
        (semaphore.acquire().await?, semaphore.enqueue().await?),
        (owner.lock().await?, session.mutex("reentrant").enqueue().await?),
    ] {
        look(&guard).await;
        passed.push(passes_in_memory(&etcd, guard, next).await?);
    }
    let both = session.lock_all(["a", "b"]).await?;
    look(&both.guards()[1]).await;
    passed.push(passes_in_memory(&etcd, both, session.mutex("b").enqueue().await?).await?);
    let slot = session.once("job").claim(today()).await?.expect("nobody has run it");
    look(&slot).await;
    let next = session.mutex(slot.name()).enqueue().await?;
    passed.push(passes_in_memory(&etcd, slot, next).await?);
    Ok(passed)
}

#[tokio::test(start_paused = true)]
async fn a_hold_whose_key_was_given_out_does_not_pass_in_memory() -> TestResult {
    assert_eq!(kinds_that_pass(async |guard| assert!(!guard.key().is_empty())).await?, [false; 6]);
    Ok(())
}

/// These calls use the key, but do not give it out.
#[tokio::test(start_paused = true)]
async fn a_hold_passes_in_memory_after_fenced_writes() -> TestResult {
    let look = async |guard: &Guard| {
        guard.verify().await.unwrap();
        guard.txn(put("work", "1")).await.unwrap();
        let shown = format!("{guard:?} {:?}", guard.lost());
        assert!(shown.contains(guard.name()) && !shown.contains(&format!("{:x}-", guard.lease())), "{shown}");
    };
    assert_eq!(kinds_that_pass(look).await?, [true; 6]);
    Ok(())
}

/// A task can keep its partition after the release, and ask for the key only then.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_asked_for_after_the_hand_over_fences_no_write() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(LONG).await?;
    let mut client = etcd.client().await?;
    let (keep, mut kept) = mpsc::unbounded_channel();
    let partitions = session.partitions("shares", 1);
    let work = |partition| {
        keep.send(partition).unwrap();
        std::future::pending()
    };
    let mut running = Box::pin(partitions.run("replica", CancellationToken::new(), work));
    let partition = tokio::select! {
        ended = &mut running => panic!("{ended:?}"),
        partition = kept.recv() => partition.expect("the work has begun"),
    };
    let mut next = session.mutex(partition.name()).enqueue().await?;
    waits(&mut next).await;
    etcd.disconnect(&session);
    drop(running);
    let _next = next.granted().await?;
    assert!(!client.txn(Txn::new().when([by_hand(&partition)])).await?.succeeded());
    Ok(())
}

/// Such a key would join the queue, and everybody who comes later would wait for it.
#[tokio::test]
async fn a_put_without_a_lease_into_the_own_queue_is_refused() -> TestResult {
    let world = World::start().await?;
    let session = world.builder().namespace("bank/").ttl(LONG).open().await?;
    let guards = session.lock_all(["accounts/7", "accounts/8"]).await?;
    let key = "bank/accounts/8/balance";
    let before = world.requests().await.txns;
    let beside = Txn::new().and_then([TxnOp::put("other", "1", None), TxnOp::put(key, "1", None)]);
    for txn in [put(key, "1"), beside, Txn::new().or_else([TxnOp::txn(put(key, "1"))])] {
        for refused in [guards.txn(txn.clone()).await, guards.guards()[1].txn(txn).await] {
            let error = refused.expect_err("it would block the lock");
            assert_matches!(error, Error::InvalidOption { .. } if error.to_string().contains(key));
        }
    }
    assert_eq!(world.requests().await.txns, before);

    let elsewhere = ["bank/accounts/8", "bank/accounts/8/a/b", "bank/accounts/80/a", "accounts/8/balance"];
    for key in elsewhere {
        guards.txn(put(key, "1")).await?;
    }
    guards.txn(Txn::new().and_then([TxnOp::delete(key, None)])).await?;
    Ok(session.close().await?)
}

/// A store that is not etcd takes the token: as text, as a number, and larger for every later holder.
#[tokio::test]
async fn a_token_is_a_number_that_grows() -> TestResult {
    on_etcd(async |world: &World| {
        let sessions = [world.session().await?, world.session().await?];
        let mut last = None;
        for n in 0..10 {
            let guard = sessions[n % 2].mutex("name").lock().await?;
            let token = guard.token();
            assert!(Some(token) > last);
            last = Some(token);
            assert_eq!(token.to_string().parse::<FencingToken>()?, token);
            assert_eq!(token.to_string(), i64::from(token).to_string());
            assert_eq!(format!("{token:>20}").len(), 20);
            guard.unlock().await?;
        }
        assert!("".parse::<FencingToken>().is_err());
        assert!("1f".parse::<FencingToken>().is_err());
        equals("keys", Vec::new(), async || world.keys("name/").await).await;
        Ok(())
    })
    .await
}

/// The write may still arrive, and would find the key.
#[tokio::test(start_paused = true)]
async fn a_hold_does_not_pass_in_memory_after_an_unknown_outcome() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(LONG).await?;
    let names = ["first", "last"];
    for name in names {
        let held = session.lock_all(names).await?;
        etcd.freeze();
        assert_matches!(held.txn(put("work", "1")).await, Err(Error::Unknown));
        etcd.resume();
        assert!(!passes_in_memory(&etcd, held, session.mutex(name).enqueue().await?).await?);
    }
    Ok(())
}

/// A hold that is so young has no watch, so only the answer of etcd tells.
#[tokio::test(start_paused = true)]
async fn a_key_that_was_put_back_verifies_no_hold() -> TestResult {
    let etcd = FakeEtcd::new();
    let guard = etcd.session(LONG).await?.mutex("name").lock().await?;
    etcd.delete(guard.key());
    etcd.client().await?.put(guard.key(), "", None).await?;
    assert_matches!(guard.verify().await, Err(Error::Lost(Loss::Deleted)));
    Ok(())
}

/// The user's own transaction may still arrive, whatever has become of other writes.
#[tokio::test(start_paused = true)]
async fn a_hold_does_not_pass_in_memory_once_its_condition_was_given_out() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(LONG).await?;
    let names = ["first", "last"];
    for name in names {
        let held = session.lock_all(names).await?;
        let _conditions = held.compares();
        held.txn(put("work", "1")).await?;
        assert!(!passes_in_memory(&etcd, held, session.mutex(name).enqueue().await?).await?);
    }
    Ok(())
}

/// The write arrives although its future is dropped.
#[tokio::test(start_paused = true)]
async fn the_write_of_a_dropped_txn_lands_before_the_next_task_holds() -> TestResult {
    const LATENCY: Duration = Duration::from_millis(100);
    let etcd = FakeEtcd::new();
    etcd.keep_dropped_requests();
    let mutex = etcd.session(LONG).await?.mutex("name");
    let first = mutex.lock().await?;
    let mut next = mutex.enqueue().await?;
    tokio::time::sleep(10 * LATENCY).await;

    etcd.latency(LATENCY);
    assert!(timeout(LATENCY / 2, first.txn(put("data", "late"))).await.is_err());
    drop(first);
    let _second = soon("its turn", next.granted()).await?;
    let granted_at = etcd.revision();
    let written = etcd.client().await?.get("data", None).await?.take_kvs().pop().expect("the write has arrived");
    assert!(written.mod_revision() <= granted_at, "it was written while the next task held");
    Ok(())
}
