//! What the etcd in memory costs, in processor time of the test's thread, which does all the work.
//!
//! That time grows if other programs share the processor's caches, so `scripts/test` runs nothing beside this file.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tenure::Result;
use tenure::testing::FakeEtcd;
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(10);

/// For either, without optimisation.
const MOST: Duration = Duration::from_secs(3);

fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.try_into().expect("no negative time"), time.tv_nsec.try_into().expect("below a second"))
}

#[tokio::test(start_paused = true)]
async fn thousands_of_renewals_take_little() -> Result<()> {
    let etcd = FakeEtcd::new();
    let sessions = [etcd.session(TTL).await?, etcd.session(TTL).await?, etcd.session(TTL).await?];
    let begun = processor_time();
    // Each session renews its lease six times per TTL.
    sleep(180 * TTL).await;
    let took = processor_time() - begun;
    println!("3,240 renewals took {took:?}");
    assert!(took < MOST, "{took:?}");
    assert!(sessions.iter().all(|session| session.health().borrow().is_safe()));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_thousand_turns_take_little() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let mutex = session.mutex("jobs");
    let begun = processor_time();
    for _ in 0..1_000 {
        mutex.lock().await?.unlock().await?;
    }
    let took = processor_time() - begun;
    println!("1,000 turns took {took:?}");
    assert!(took < MOST, "{took:?}");
    Ok(())
}
