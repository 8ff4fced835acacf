//! What the etcd in memory costs, in processor time of the test's thread, which does all the work.
//!
//! The unit is a bare read from the same etcd, since machines differ.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tenure::Result;
use tenure::testing::FakeEtcd;
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(10);

fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.try_into().expect("no negative time"), time.tv_nsec.try_into().expect("below a second"))
}

/// Returns how many bare reads take this time.
async fn in_reads(etcd: &FakeEtcd, time: Duration) -> Result<f64> {
    const READS: u32 = 1_000;
    let mut client = etcd.client().await?;
    let begun = processor_time();
    for _ in 0..READS {
        client.get("key", None).await?;
    }
    Ok(time.div_duration_f64((processor_time() - begun) / READS))
}

#[tokio::test(start_paused = true)]
#[ignore = "measures time"]
async fn thousands_of_renewals_take_little() -> Result<()> {
    let _machine = crate::whole_machine().await;
    let etcd = FakeEtcd::new();
    let sessions = [etcd.session(TTL).await?, etcd.session(TTL).await?, etcd.session(TTL).await?];
    let begun = processor_time();
    // Each session renews its lease six times per TTL.
    sleep(180 * TTL).await;
    let took = processor_time() - begun;
    let reads = in_reads(&etcd, took / 3_240).await?;
    println!("3,240 renewals took {took:?}, each as long as {reads:.1} reads");
    assert!(reads < 8.0, "{reads}");
    assert!(sessions.iter().all(|session| session.health().borrow().is_safe()));
    Ok(())
}

#[tokio::test(start_paused = true)]
#[ignore = "measures time"]
async fn a_thousand_turns_take_little() -> Result<()> {
    let _machine = crate::whole_machine().await;
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let mutex = session.mutex("jobs");
    let begun = processor_time();
    for _ in 0..1_000 {
        mutex.lock().await?.unlock().await?;
    }
    let took = processor_time() - begun;
    let reads = in_reads(&etcd, took / 1_000).await?;
    println!("1,000 turns took {took:?}, each as long as {reads:.1} reads");
    assert!(reads < 12.0, "{reads}");
    Ok(())
}
