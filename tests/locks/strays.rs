//! A key directly below a name stands in its queue, whoever has written it. Tries name such a key if it never expires,
//! and a session writes none into its own queues.

use std::assert_matches;
use std::fmt::Debug;
use std::future::pending;
use std::time::Duration;

use crate::common::{LONG, TestResult, World, on_both, on_etcd, soon, until};
use tenure::etcd_client::{PutOptions, Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Result};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const SECOND: Duration = Duration::from_secs(1);
const SHORT: Duration = Duration::from_millis(50);

#[track_caller]
fn is_blocked<T: Debug>(tried: Result<T>, by: &str) {
    assert_matches!(&tried, Err(Error::KeyTaken { key, lease: 0, .. }) if key == by);
}

#[track_caller]
fn is_not_free<T: Debug>(tried: Result<T>) {
    assert_matches!(&tried, Err(Error::NotFree { .. }));
}

#[track_caller]
fn is_refused<T: Debug>(sent: Result<T>) {
    assert_matches!(&sent, Err(Error::InvalidOption { option: "txn", .. }));
}

#[track_caller]
fn is_invalid<T: Debug>(registered: Result<T>) {
    assert_matches!(&registered, Err(Error::InvalidName { .. }));
}

fn put(key: &str, options: PutOptions) -> Txn {
    Txn::new().and_then([TxnOp::put(key, "1", Some(options))])
}

fn plain(key: &str) -> Txn {
    put(key, PutOptions::new())
}

/// With `NotFree`, a caller that skips busy locks would skip this one for ever.
#[tokio::test]
async fn a_try_names_the_key_without_a_lease_that_blocks_it() -> TestResult {
    on_both(async |world: &World| {
        let key = "orders/8/state";
        world.client().put(key, "paid", None).await?;
        let session = world.session().await?;
        let mutex = session.mutex("orders/8");
        let error = mutex.try_lock().await.expect_err("it is blocked");
        assert!(error.to_string().contains("until somebody deletes it") && !error.is_transient(), "{error}");
        is_blocked(mutex.try_lock().await, key);
        is_blocked(mutex.try_lock_for(SHORT).await, key);
        is_blocked(session.election("orders/8").try_campaign("").await, key);
        let names = ["orders/7", "orders/8", "orders/9"];
        is_blocked(session.try_lock_all(names).await, key);
        is_blocked(session.try_lock_all_for(names, Duration::ZERO).await, key);
        world.client().delete(key, None).await?;
        Ok(mutex.try_lock().await?.unlock().await?)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_try_with_a_limit_names_the_key_also_behind_other_waiters() -> TestResult {
    let etcd = FakeEtcd::new();
    etcd.client().await?.put("name/data", "", None).await?;
    let mutex = etcd.session(LONG).await?.mutex("name");
    let mut waiters = Vec::new();
    for _ in 0..3 {
        waiters.push(etcd.session(LONG).await?.mutex("name").enqueue().await?);
    }
    let (first, second) = tokio::join!(mutex.try_lock_for(SECOND), mutex.try_lock_for(SHORT));
    is_blocked(first, "name/data");
    is_blocked(second, "name/data");
    Ok(())
}

#[tokio::test]
async fn a_holder_with_a_lease_is_not_free_and_costs_no_further_read() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let lease = world.client().lease_grant(600, None).await?.id();
        // As Go's `concurrency` writes it.
        world.client().put(format!("name/{lease:x}"), "", Some(PutOptions::new().with_lease(lease))).await?;
        let before = world.quiet_requests().await;
        is_not_free(session.mutex("name").try_lock().await);
        is_not_free(session.election("name").try_campaign("").await);
        is_not_free(session.numbers("name", 1).try_take().await);
        assert_eq!(world.quiet_requests().await.since(before).all(), 3);

        // The holder may delete what it has written before it releases.
        world.client().put("name/data", "", None).await?;
        is_not_free(session.mutex("name").try_lock().await);
        is_not_free(session.mutex("name").try_lock_for(SHORT).await);
        world.client().lease_revoke(lease).await?;
        is_blocked(session.mutex("name").try_lock().await, "name/data");
        world.client().delete("name/data", None).await?;
        Ok(())
    })
    .await
}

/// Some versions of etcd tell no leases in a list without values.
#[tokio::test(start_paused = true)]
async fn a_key_whose_lease_a_list_hides_is_not_free() -> TestResult {
    let etcd = FakeEtcd::new();
    etcd.hide_leases();
    let (session, mut client) = (etcd.session(LONG).await?, etcd.client().await?);
    let lease = client.lease_grant(600, None).await?.id();
    client.put("name/by-hand", "", Some(PutOptions::new().with_lease(lease))).await?;
    is_not_free(session.election("name").try_campaign("").await);
    is_not_free(session.election("name").try_campaign_for("", SHORT).await);
    is_not_free(session.numbers("name", 1).try_take().await);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_limit_stays_a_limit_behind_a_key_without_a_lease() -> TestResult {
    let etcd = FakeEtcd::new();
    let (mutex, mut client) = (etcd.session(LONG).await?.mutex("name"), etcd.client().await?);
    let limit = 5 * SECOND;
    let try_while = async |event: &dyn Fn()| {
        let begun = Instant::now();
        let happening = async {
            sleep(SECOND).await;
            event();
        };
        (tokio::join!(mutex.try_lock_for(limit), happening).0, begun.elapsed())
    };

    client.put("name/data", "", None).await?;
    let (tried, taken) = try_while(&|| {}).await;
    is_blocked(tried, "name/data");
    assert!((limit..limit + SHORT).contains(&taken), "{taken:?}");

    let (tried, taken) = try_while(&|| etcd.freeze()).await;
    is_not_free(tried);
    assert!((limit..limit + SHORT).contains(&taken), "{taken:?}");
    etcd.resume();

    try_while(&|| assert!(etcd.delete("name/data"))).await.0?.unlock().await?;

    // The key goes, and the waiter before this one holds.
    client.put("name/data", "", None).await?;
    let _next = etcd.session(LONG).await?.mutex("name").enqueue().await?;
    is_not_free(try_while(&|| assert!(etcd.delete("name/data"))).await.0);
    Ok(())
}

#[tokio::test]
async fn a_pool_is_blocked_only_if_none_of_its_numbers_can_become_free() -> TestResult {
    on_both(async |world: &World| {
        let pool = world.session().await?.numbers("gpu", 2);
        world.client().put("gpu/0/state", "", None).await?;
        let number = pool.try_take().await?;
        is_not_free(pool.try_take().await);
        world.client().put("gpu/1/state", "", None).await?;
        is_not_free(pool.try_take().await);
        number.unlock().await?;
        is_blocked(pool.try_take().await, "gpu/0/state");
        is_blocked(pool.try_take_for(SHORT).await, "gpu/0/state");
        for key in ["gpu/0/state", "gpu/1/state"] {
            world.client().delete(key, None).await?;
        }
        Ok(())
    })
    .await
}

/// A lease does not help: the session's own outlives the hold.
#[tokio::test]
async fn a_session_writes_nothing_directly_below_what_it_holds() -> TestResult {
    on_both(async |world: &World| {
        let session = world.builder().namespace("app/").ttl(LONG).open().await?;
        let term = session.election("scheduler").campaign("").await?;
        let number = session.numbers("ids", 4).take().await?;
        let guard = session.mutex("second").lock().await?;
        let own_lease = || PutOptions::new().with_lease(term.lease());
        let before = world.revision().await;
        for key in ["scheduler/address", "ids/last", "second/data"] {
            for options in [PutOptions::new(), own_lease(), PutOptions::new().with_ignore_lease()] {
                is_refused(term.txn(put(&format!("app/{key}"), options.clone())).await);
                is_refused(number.txn(put(&format!("app/{key}"), options)).await);
            }
            is_invalid(session.register(key, "").await);
        }
        // This would take the key off its lease.
        is_refused(term.txn(plain(term.key())).await);
        assert_eq!(world.revision().await, before);

        for key in [term.key(), guard.key()] {
            term.txn(put(key, own_lease())).await?;
            term.txn(put(key, PutOptions::new().with_ignore_lease())).await?;
        }
        number.unlock().await?;
        guard.unlock().await?;
        for key in ["ids/last", "second/data", "scheduler/further/down"] {
            session.register(key, "").await?.withdraw().await?;
            term.txn(put(&format!("app/{key}"), own_lease())).await?;
        }
        Ok(session.close().await?)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn waits_count_only_for_a_registration_and_memberships_never() -> TestResult {
    let etcd = FakeEtcd::new();
    let (session, other) = (etcd.session(LONG).await?, etcd.session(LONG).await?);
    let _theirs = other.mutex("awaited").lock().await?;
    is_not_free(session.mutex("awaited").try_lock_for(SHORT).await);
    let earlier = session.register("awaited/earlier", "").await?;

    let _ticket = session.mutex("awaited").enqueue().await?;
    is_invalid(session.register("awaited/port", "").await);
    earlier.update("new").await?;
    assert!(etcd.delete("awaited/earlier"));
    until("it is written again", async || other.mutex("awaited").queue().await.unwrap().len() == 3).await;

    // It has not even been polled.
    tokio::spawn(session.election("scheduler").run("", CancellationToken::new(), |_| pending()));
    is_invalid(session.register("scheduler/port", "").await);

    let _member = session.group("group").join("").await?;
    let _registered = session.register("group/port", "").await?;
    // Unlike a number, this lock does not use the name `orders`.
    let guard = session.mutex("orders/8").lock().await?;
    for key in ["awaited/data", "group/data", "orders/count"] {
        guard.txn(plain(key)).await?;
    }
    Ok(())
}

/// etcd may still have its key, and would then apply the transaction.
#[tokio::test(start_paused = true)]
async fn a_guard_that_is_past_its_deadline_writes_nothing_below_its_name() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(10 * SECOND).await?;
    let guard = session.mutex("name").lock().await?;
    etcd.disconnect(&session);
    soon("it is lost", guard.lost()).await;
    is_refused(guard.txn(plain("name/data")).await);

    // With its next lease, the session has forgotten the hold.
    etcd.reconnect(&session);
    soon("the next lease", session.mutex("other").lock()).await?.unlock().await?;
    is_refused(guard.txn(plain("name/data")).await);
    Ok(())
}
