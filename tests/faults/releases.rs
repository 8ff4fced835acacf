//! A release fails while its lease is renewed, so the key blocks its queue.

use std::assert_matches;
use std::time::Duration;

use crate::common::log::Log;
use crate::common::{TestResult, soon, until};
use futures_util::future::{FutureExt as _, LocalBoxFuture, try_join_all};
use tenure::Loss;
use tenure::testing::FakeEtcd;
use tokio::time::{Instant, sleep};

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

const FAILING: &str = "a release has been failing for one TTL";

/// Lets so many requests fail, while the open stream of renewals goes on.
fn fail(etcd: &FakeEtcd, requests: usize) {
    for _ in 0..requests {
        etcd.fail_next(14, "no healthy upstream");
    }
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_release_warns_after_one_ttl_and_goes_on() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let kept = session.mutex("kept").lock().await?;
    let warns = async |name: &str, release: LocalBoxFuture<'_, tenure::Result<()>>| {
        let (log, _listening) = Log::of_thread();
        let early = async {
            sleep(TTL - Duration::from_millis(1)).await;
            assert!(!log.written().contains(FAILING), "{}", log.written());
        };
        tokio::join!(soon("the release", release), early).0.unwrap();
        let written = log.written();
        let warnings: Vec<_> = written.lines().filter(|line| line.contains(FAILING)).collect();
        assert_matches!(warnings[..], [line] if line.contains(name) && line.contains("no healthy upstream"), "{written}");
    };

    let guard = session.mutex("my-lock").lock().await?;
    fail(&etcd, 40);
    warns("my-lock", guard.unlock().boxed_local()).await;
    let member = session.group("my-group").join("").await?;
    fail(&etcd, 40);
    warns("my-group", member.leave().boxed_local()).await;

    let term = session.election("my-office").campaign("").await?;
    let _next = session.election("my-office").enqueue("").await?;
    // The last request of the transfer is on its way for longer than `until` pauses.
    etcd.latency(Duration::from_millis(200));
    let disturb = until("the term ends", async || !term.is_valid()).map(|()| fail(&etcd, 30));
    tokio::join!(warns("my-office", term.transfer_to(session.identity()).boxed_local()), disturb);
    assert!(kept.is_valid());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_thousand_failing_releases_share_one_warning() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let mut guards = try_join_all((0..1_000).map(async |n| session.mutex(format!("name/{n}")).lock().await)).await?;
    fail(&etcd, 50_000);
    // One is overdue when the others begin.
    guards.pop();
    sleep(3 * TTL / 2).await;
    guards.clear();
    sleep(3 * TTL / 2).await;
    assert_eq!(log.written().matches(FAILING).count(), 1, "{}", log.written());
    Ok(())
}

/// The key goes with the lease, and the session warns of that.
#[tokio::test(start_paused = true)]
async fn a_release_in_an_outage_has_no_warning_of_its_own() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let held = (session.mutex("lock").lock().await?, session.group("group").join("").await?);
    etcd.kill();
    drop(held);
    sleep(3 * TTL).await;
    assert!(!log.written().contains(FAILING), "{}", log.written());
    Ok(())
}
