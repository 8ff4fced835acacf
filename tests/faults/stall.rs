//! Trouble ends with a stall of etcd, also while callers keep coming. `tests/timing/stall.rs` has this on a real etcd,
//! and with the built-in connection.

use std::time::Duration;

use tenure::testing::FakeEtcd;

use crate::common::TestResult;
use crate::steady::{CALLS, stall};

#[tokio::test(start_paused = true)]
async fn steady_callers_succeed_again_after_a_stall() -> TestResult {
    let mut table = Vec::new();
    for call in CALLS {
        let etcd = FakeEtcd::new();
        etcd.latency(Duration::from_millis(100));
        let session = etcd.session(Duration::from_secs(10)).await?;
        let (failures, ()) = tokio::join!(call.late_failures(&session, 40), stall(|| etcd.freeze(), || etcd.resume()));
        table.push((call, failures));
    }
    assert!(table.iter().all(|(_, failures)| *failures == 0), "{table:?}");
    Ok(())
}
