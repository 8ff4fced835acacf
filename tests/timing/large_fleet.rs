//! A thousand partitions. This measures time, so it runs alone.

use std::time::Instant;

use crate::common::{LIMIT, TestResult, until};
use crate::replicas::{Replica, on_work};

/// A thousand partitions on ten replicas, and what that costs etcd.
#[tokio::test]
#[ignore = "measures time"]
async fn a_large_fleet_settles_soon_and_a_newcomer_gets_its_share() -> TestResult {
    let _machine = crate::whole_machine().await;
    on_work(async |world, work| {
        let count = 1_000;
        let mut sessions = Vec::new();
        for _ in 0..11 {
            sessions.push(world.session().await?);
        }
        let start = |name: usize| {
            let session = sessions[name].clone();
            Replica::run(session.partitions("indexer", count), session, work, &format!("{name}"))
        };
        let (begun, before) = (Instant::now(), world.requests().await);
        let mut replicas: Vec<_> = (0..10).map(start).collect();
        let even = |share: usize, of: usize| {
            let shares = work.shares();
            shares.len() == of
                && shares.values().all(|has| (share..=share + 1).contains(has))
                && shares.values().sum::<usize>() == count as usize
        };
        until("even shares", async || even(100, 10)).await;
        let settled = begun.elapsed();
        // Who asked in vain still takes its request back.
        let after = world.quiet_requests().await;
        let (requests, begun, before) = (after.since(before), Instant::now(), after);
        replicas.push(start(10));
        until("even shares", async || even(90, 11)).await;
        println!("settled in {settled:?} with {requests:?}");
        // One request to ask for a partition and one to let go of it, however often it moves while the fleet starts.
        assert!(requests.txns < 4 * u64::from(count) && requests.writes <= requests.txns, "{requests:?}");
        let (joined, requests) = (begun.elapsed(), world.requests().await.since(before));
        println!("a newcomer had its share in {joined:?} with {requests:?}");
        // Ten times what a busy machine takes. The guide has the figures of an optimised build.
        assert!(settled < LIMIT / 2 && joined < LIMIT / 2, "{settled:?}, {joined:?}");
        // Its share has 90 or 91. One of the others may move too, if it was asked for by what was seen a moment before.
        // Each costs two requests. To let go is a delete, or a transaction if the answer to the first one came too
        // late.
        assert!(requests.txns + requests.writes < 2 * 110, "{requests:?}");
        for replica in &replicas {
            replica.shutdown.cancel();
        }
        for replica in replicas {
            replica.stop().await?;
        }
        Ok(())
    })
    .await
}
