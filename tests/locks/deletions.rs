//! A holder that clears its data does not delete its own lock, nor any other of its session.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use crate::common::{LONG, TestResult, World, holds, on_both, on_etcd, soon, today, waits};
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use tenure::etcd_client::{DeleteOptions, Txn, TxnOp, TxnResponse};
use tenure::testing::FakeEtcd;
use tenure::{Error, Guard, Result};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

fn prefix(prefix: &str) -> TxnOp {
    TxnOp::delete(prefix, Some(DeleteOptions::new().with_prefix()))
}

fn range(from: &str, to: &str) -> TxnOp {
    TxnOp::delete(from, Some(DeleteOptions::new().with_range(to)))
}

fn from_key(from: &str) -> TxnOp {
    TxnOp::delete(from, Some(DeleteOptions::new().with_from_key()))
}

fn only(operation: TxnOp) -> Txn {
    Txn::new().and_then([operation])
}

/// Checks that the message names a key that begins with `spared`, and gives the advice.
#[track_caller]
fn spares(sent: Result<TxnResponse>, spared: &str) {
    assert_matches!(&sent, Err(Error::InvalidOption { option: "txn", .. }));
    let message = sent.unwrap_err().to_string();
    assert!(message.contains(&format!("\"{spared}")) && message.contains("prefixes further down"), "{message}");
}

#[tokio::test]
async fn a_range_around_the_own_lock_is_refused_in_any_branch() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("accounts/7").lock().await?;
        world.client().put("accounts/7/orders/1", "open", None).await?;
        let key = guard.key();
        let (keys, before) = (world.keys("").await, world.quiet_requests().await);
        for deletion in [
            prefix("accounts/7/"),
            prefix("accounts/7"),
            prefix("accounts/"),
            prefix(""),
            prefix(key),
            range("accounts/6", "accounts/8"),
            range(key, &format!("{key}\0")),
            from_key("accounts/7"),
            TxnOp::delete("", Some(DeleteOptions::new().with_all_keys())),
        ] {
            let otherwise = Txn::new().or_else([deletion.clone()]);
            let nested = only(TxnOp::txn(only(TxnOp::txn(otherwise.clone()))));
            let beside = Txn::new().and_then([TxnOp::put("a", "", None), deletion.clone()]);
            for txn in [only(deletion), otherwise, nested, beside] {
                spares(guard.txn(txn).await, key);
            }
        }
        assert_eq!(world.requests().await.since(before).txns, 0);
        assert_eq!(world.keys("").await, keys);
        guard.txn(only(prefix("accounts/7/orders/"))).await?;
        Ok(guard.unlock().await?)
    })
    .await
}

#[tokio::test]
async fn a_range_beside_the_own_lock_is_deleted() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let guard = session.mutex("accounts/7").lock().await?;
        let key = guard.key();
        for (data, deletion) in [
            ("accounts/7/orders/1", prefix("accounts/7/orders/")),
            ("accounts/70/balance", prefix("accounts/70/")),
            ("accounts/7", range("accounts/", "accounts/7/")),
            ("accounts/7", range("accounts/", key)),
            ("accounts/7/orders/1", range(&format!("{key}\0"), "b")),
            ("accounts/8", from_key("accounts/8")),
        ] {
            world.client().put(data, "", None).await?;
            guard.txn(only(deletion)).await?;
            assert_eq!(world.keys("accounts/").await, [key]);
        }
        // The last range has taken the session key along.
        session.mutex("other").lock().await?.unlock().await?;
        Ok(guard.unlock().await?)
    })
    .await
}

#[tokio::test]
async fn the_deletion_of_the_own_key_commits_and_releases_at_once() -> TestResult {
    on_both(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let guard = session.mutex("accounts/7").lock().await?;
        let mut next = other.mutex("accounts/7").enqueue().await?;
        guard.txn(Txn::new().and_then([TxnOp::put("balance", "1", None), TxnOp::delete(guard.key(), None)])).await?;
        let next = holds(&mut next).await?;
        assert_eq!(world.keys("balance").await, ["balance"]);
        next.txn(only(TxnOp::delete("balance", None))).await?;
        Ok(next.unlock().await?)
    })
    .await
}

#[tokio::test]
async fn another_lock_of_the_session_counts_while_it_is_held_or_awaited() -> TestResult {
    on_both(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let guard = session.mutex("accounts/7").lock().await?;
        let clear = async || guard.txn(only(prefix("orders/"))).await;

        let second = session.mutex("orders/1").lock().await?;
        spares(clear().await, second.key());
        // Its key is not deleted yet.
        drop(second);
        clear().await?;

        let theirs = other.mutex("orders/2").lock().await?;
        let mutex = session.mutex("orders/2");
        let mut ticket = mutex.enqueue().await?;
        waits(&mut ticket).await;
        spares(clear().await, &format!("orders/2/{:x}-", session.lease_id()));
        drop(ticket);
        theirs.unlock().await?;

        // etcd has not heard of this call yet. When it is dropped, the session keeps its place for a moment.
        let mut locking = Box::pin(mutex.lock());
        assert!((&mut locking).now_or_never().is_none());
        spares(clear().await, "orders/2/");
        drop(locking);
        clear().await?;
        Ok(guard.unlock().await?)
    })
    .await
}

#[tokio::test]
async fn each_kind_of_hold_is_spared_also_in_a_namespace() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.builder().namespace("app/").ttl(LONG).open().await?;
        let check = async |guard: &Guard, name: &str| {
            spares(guard.txn(only(prefix(&format!("app/{name}/")))).await, guard.key());
            // The keys of a transaction get no namespace.
            guard.txn(only(prefix(&format!("{name}/")))).await.map(drop)
        };
        check(&session.mutex("mutex").lock().await?, "mutex").await?;
        check(&session.mutex("reentrant").reentrant().lock().await?, "reentrant").await?;
        check(&session.rwlock("read").read().await?, "read").await?;
        check(&session.rwlock("write").write().await?, "write").await?;
        check(&session.semaphore("semaphore", 2).acquire().await?, "semaphore").await?;
        check(&*session.election("election").campaign("").await?, "election").await?;
        check(&*session.numbers("pool", 2).take().await?, "pool").await?;
        check(&*session.once("job").claim(today()).await?.ok_or("it has not run")?, "job").await?;

        let both = session.lock_all(["first", "last"]).await?;
        for guard in both.guards() {
            spares(both.txn(only(prefix(&format!("app/{}/", guard.name())))).await, guard.key());
        }

        let (keep, mut kept) = mpsc::unbounded_channel();
        let work = |partition| {
            keep.send(partition).unwrap();
            pending()
        };
        tokio::select! {
            ended = session.partitions("shares", 1).run("", CancellationToken::new(), work) => panic!("{ended:?}"),
            checked = async { check(&kept.recv().await.expect("the work begins"), "shares").await } => checked?,
        }
        session.close().await?;
        for lease in world.leases().await {
            world.client().lease_revoke(lease).await?;
        }
        Ok(())
    })
    .await
}

/// etcd may still have its key, and would then apply the transaction.
#[tokio::test(start_paused = true)]
async fn a_guard_that_is_past_its_deadline_does_not_delete_its_queue() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(10)).await?;
    let guard = session.mutex("name").lock().await?;
    etcd.disconnect(&session);
    soon("it is lost", guard.lost()).await;
    spares(guard.txn(only(prefix("name/"))).await, "name/");
    Ok(())
}

/// With the deletion, each new leader would end its own term, and let all other candidates lead at once.
#[tokio::test]
async fn leaders_that_clear_the_prefix_of_their_election_write_their_data_in_turn() -> TestResult {
    on_etcd(async |world: &World| {
        let replica = async || -> TestResult {
            let session = world.session().await?;
            let term = session.election("scheduler").campaign("").await?;
            spares(term.txn(only(prefix("scheduler/"))).await, term.key());
            term.txn(only(prefix("scheduler/jobs/"))).await?;
            term.txn(only(TxnOp::put("scheduler/jobs/1", "", None))).await?;
            Ok(session.close().await?)
        };
        try_join_all([replica(), replica(), replica()]).await?;
        assert_eq!(world.client().delete("scheduler/jobs/1", None).await?.deleted(), 1);
        Ok(())
    })
    .await
}
