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

/// Calls `work` so many times, and returns how many bare reads take as long as all calls together.
///
/// `READS` reads follow each call, because the speed of a shared machine can double within a second.
async fn in_reads<const READS: u32>(etcd: &FakeEtcd, calls: u32, work: impl AsyncFn() -> Result<()>) -> Result<f64> {
    let mut client = etcd.client().await?;
    let (mut working, mut reading) = (Duration::ZERO, Duration::ZERO);
    for _ in 0..calls {
        let begun = processor_time();
        work().await?;
        let worked = processor_time();
        for _ in 0..READS {
            client.get("key", None).await?;
        }
        working += worked.saturating_sub(begun);
        reading += processor_time().saturating_sub(worked);
    }
    Ok(working.div_duration_f64(reading / (calls * READS)))
}

#[tokio::test(start_paused = true)]
#[ignore = "measures time"]
async fn thousands_of_renewals_take_little() -> Result<()> {
    let _machine = crate::whole_machine().await;
    let etcd = FakeEtcd::new();
    let sessions = [etcd.session(TTL).await?, etcd.session(TTL).await?, etcd.session(TTL).await?];
    // Each session renews its lease six times per TTL.
    let renew = async || {
        sleep(3 * TTL).await;
        Ok(())
    };
    let reads = in_reads::<50>(&etcd, 60, renew).await? / 3_240.0;
    println!("each of 3,240 renewals took as long as {reads:.1} reads");
    assert!(reads < 8.0, "{reads}");
    assert!(sessions.iter().all(|session| session.health().get().is_safe()));
    Ok(())
}

#[tokio::test(start_paused = true)]
#[ignore = "measures time"]
async fn a_thousand_turns_take_little() -> Result<()> {
    let _machine = crate::whole_machine().await;
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let mutex = session.mutex("jobs");
    let take_turn = async || mutex.lock().await?.unlock().await;
    // As many reads as a turn has requests. In a long row, some processors make reads three times as fast, but no turns.
    let reads = in_reads::<2>(&etcd, 1_000, take_turn).await? / 1_000.0;
    println!("each of 1,000 turns took as long as {reads:.1} reads");
    assert!(reads < 12.0, "{reads}");
    Ok(())
}
