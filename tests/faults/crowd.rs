//! Thousands of waits on one session, while etcd is frozen and when it is back.

use std::time::Duration;

use crate::common::{LIMIT, TestResult, World, on_etcd, short, soon, until};
use tenure::Health;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// All of them ask at once when their session's watches are back. Neither their session nor any other may lose its
/// lease over that.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long, and measures time"]
async fn a_crowd_survives_a_frozen_etcd_and_is_served_in_turn() -> TestResult {
    on_etcd(async |world: &World| {
        let waits = if short() { 1_000 } else { 5_000 };
        let ttl = Duration::from_secs(12);
        let (holding, waiting, other) =
            (world.session().await?, world.etcd.session(ttl).await?, world.etcd.session(ttl).await?);
        let (guard, apart) = (holding.mutex("name").lock().await?, other.mutex("apart").lock().await?);
        let leases = [waiting.lease_id(), other.lease_id()];
        let mut crowd = JoinSet::new();
        for _ in 0..waits {
            let mutex = waiting.mutex("name");
            crowd.spawn(async move { mutex.lock().await?.unlock().await });
        }
        until("all are queued", async || world.keys("name/").await.len() == waits + 1).await;

        world.etcd.pause(0)?;
        sleep(Duration::from_secs(8)).await;
        world.etcd.resume(0)?;
        soon("renewals pass", waiting.health().wait_for(Health::is_safe)).await?;
        sleep(Duration::from_secs(2)).await;
        assert_eq!([waiting.lease_id(), other.lease_id()], leases);
        assert!(apart.is_valid());

        guard.unlock().await?;
        let served = async {
            while let Some(served) = crowd.join_next().await {
                served??;
            }
            TestResult::Ok(())
        };
        timeout(LIMIT, served).await.map_err(|_| "not all are served")??;
        assert_eq!([waiting.lease_id(), other.lease_id()], leases);
        apart.unlock().await?;
        Ok(())
    })
    .await
}
