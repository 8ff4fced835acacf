//! A session fails over while a task blocks the only worker of its runtime.

use crate::common::worker::OneWorker;
use crate::common::{LONG, TestResult, World, secured, until};
use tenure::testing::Etcd;

/// One of the members serves the session, and one leads etcd. With a password, the session also needs new tokens.
#[tokio::test]
#[ignore = "long"]
async fn a_blocked_leader_keeps_its_term_while_each_member_hangs_and_restarts() -> TestResult {
    let world = World::on(Etcd::cluster(3).await?).await?;
    let (etcd, worker) = (&world.etcd, OneWorker::start());
    let session = worker.run(world.builder().patience(LONG).open()).await?;
    let leader = worker.lead_and_block(&session, "e").await;
    let first = leader.term.deadline();
    // The first renewal may have been under way.
    let is_renewed_twice = async || {
        for _ in 0..2 {
            let deadline = leader.term.deadline();
            until("the lease is renewed", async || leader.term.deadline() != deadline).await;
            assert!(leader.term.is_valid(), "the term is lost");
        }
    };
    for member in 0..3 {
        etcd.pause(member)?;
        is_renewed_twice().await;
        etcd.kill(member)?;
        etcd.restart(member).await?;
        let client = secured::admin(&etcd.endpoints()[member..=member]).await?;
        until("the member serves", async || client.clone().get("key", None).await.is_ok()).await;
    }
    until("the lease would have ended", async || first.has_passed()).await;
    is_renewed_twice().await;
    assert_eq!(world.keys("e/").await, [leader.term.key()]);
    Ok(())
}
