//! The crate's own requests fit into what etcd's `--max-txn-ops` allows.

use std::assert_matches;

use crate::common::{LONG, TestResult, World, on, on_etcd, soon, today};
use tenure::testing::Etcd;
use tenure::{Error, Loss, Viewer};
use tokio::task::JoinSet;

/// Three operations are what it takes to try a lock.
async fn on_strict_etcd(test: impl AsyncFnOnce(&World) -> TestResult) -> TestResult {
    on(Etcd::start_with(&["--max-txn-ops=3"]), test).await
}

async fn verifies(world: &World, locks: usize) -> TestResult {
    let session = world.session().await?;
    let guards = session.lock_all((0..locks).map(|n| format!("name/{n}"))).await?;
    guards.verify().await?;
    world.client().delete(guards.guards()[locks - 1].key(), None).await?;
    assert_matches!(guards.verify().await, Err(Error::Lost(Loss::Deleted)));
    Ok(())
}

#[tokio::test]
async fn more_locks_are_verified_than_fit_into_a_transaction() -> TestResult {
    on_etcd(async |world: &World| verifies(world, 200).await).await?;
    on_strict_etcd(async |world: &World| verifies(world, 10).await).await
}

#[tokio::test]
async fn a_leader_lists_and_passes_over_more_candidates_than_fit_into_a_transaction() -> TestResult {
    on_strict_etcd(async |world: &World| {
        let identities: Vec<String> = (0..10).map(|n| format!("replica-{n}")).collect();
        let leader = world.session().await?;
        let term = leader.election("office").campaign("").await?;
        let mut candidates = JoinSet::new();
        for identity in &identities {
            let session = world.builder().ttl(LONG).identity(identity).open().await?;
            let mut ticket = session.election("office").enqueue("").await?;
            candidates.spawn(async move { (session.identity().to_owned(), ticket.granted().await) });
        }
        let listed = Viewer::new(world.client()).candidates("office").await?;
        assert_eq!(listed[1..].iter().map(|candidate| candidate.identity()).collect::<Vec<_>>(), identities);

        term.transfer_to("replica-9").await?;
        let (next, term) = soon("somebody leads", candidates.join_next()).await.expect("there are ten")?;
        assert_eq!(next, "replica-9");
        candidates.shutdown().await;
        Ok(term?.resign().await?)
    })
    .await
}

#[tokio::test]
async fn every_kind_of_hold_works_with_three_operations() -> TestResult {
    on_strict_etcd(async |world: &World| {
        let session = world.session().await?;
        session.mutex("mutex").try_lock().await?.unlock().await?;
        session.numbers("numbers", 10).take().await?.unlock().await?;
        session.register("registered", "").await?.withdraw().await?;
        session.group("group").join("").await?.leave().await?;
        assert_eq!(session.once("job").run(today(), async || ()).await?, Some(()));
        assert!(session.once("job").forget(today()).await?);
        crate::once::forget(world, 0).await?;
        let mut readers = Vec::new();
        for _ in 0..20 {
            readers.push(session.rwlock("rwlock").read().await?);
        }
        drop(readers);
        soon("all readers have left", world.session().await?.rwlock("rwlock").write()).await?.unlock().await?;
        Ok(())
    })
    .await
}
