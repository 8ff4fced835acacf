//! A release fails while its lease is renewed, so the key blocks its queue.

use std::time::Duration;

use crate::common::{TestResult, soon};
use tenure::Loss;
use tenure::testing::FakeEtcd;
use tokio::time::Instant;

const TTL: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn the_lease_is_given_up_if_etcd_refuses_a_release_for_one_ttl() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let (released, kept) = (session.mutex("released").lock().await?, session.mutex("kept").lock().await?);
    for _ in 0..1_000 {
        etcd.fail_next(7, "etcdserver: permission denied");
    }
    let begun = Instant::now();
    drop(released);
    assert_eq!(soon("the lease ends", kept.lost()).await, Loss::Expired);
    assert!((TTL..3 * TTL / 2).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    Ok(())
}
