//! A job runs once for each slot, whichever replica comes first, and whatever becomes of that.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::log::Log;
use crate::common::{ByHand, DropFlag, Drops, Progress, TestResult, World, endless, equals, on_etcd, sessions, soon};
use futures_util::FutureExt as _;
use tenure::etcd_client::{Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Once};
use tokio::task::JoinSet;

pub(crate) const WEEK: Duration = Duration::from_hours(7 * 24);

/// Records go by themselves, days later. The check that nothing is left does not wait for that.
pub(crate) async fn forget(world: &World, records: usize) -> TestResult {
    let keys = world.keys("~session/once/").await;
    assert_eq!(keys.len(), records, "{keys:?}");
    for key in keys.into_iter().chain(world.keys("~session/job/").await) {
        let found = world.client().get(key, None).await?;
        let lease = found.kvs()[0].lease();
        assert_ne!(lease, 0, "it would stay for ever");
        world.client().lease_revoke(lease).await?;
    }
    Ok(())
}

/// Returns what is logged until `future` has succeeded.
pub(crate) async fn logged<T>(future: impl Future<Output = tenure::Result<T>>) -> TestResult<String> {
    let log = Log::default();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    future.await?;
    Ok(String::from_utf8(log.0.lock().unwrap().clone())?)
}

#[tokio::test]
async fn a_skipped_run_is_logged_and_the_slot_can_run_again() -> TestResult {
    on_etcd(async |world: &World| {
        let report = world.session().await?.once("report").keep(WEEK);
        assert!(!report.forget("a/1").await?);
        assert_eq!(report.run("a/1", || async {}).await?, Some(()));
        let log = logged(report.run("a/1", || async {})).await?;
        assert!(log.contains(r#"is skipped name="report" slot="a/1""#), "{log}");
        assert!(report.forget("a/1").await?);
        let log = logged(report.run("a/1", || async {})).await?;
        assert!(!log.contains("slot="), "{log}");
        forget(world, 1).await
    })
    .await
}

#[tokio::test]
async fn every_slot_runs_once_over_all_replicas() -> TestResult {
    on_etcd(async |world: &World| {
        const SLOTS: usize = 20;
        let runs: Arc<[AtomicUsize; SLOTS]> = Arc::default();
        let mut replicas = JoinSet::<tenure::Result<usize>>::new();
        for session in sessions(world).await? {
            let runs = runs.clone();
            replicas.spawn(async move {
                let mut mine = 0;
                for slot in 0..SLOTS {
                    let run = async || _ = runs[slot].fetch_add(1, Ordering::SeqCst);
                    mine +=
                        usize::from(session.once("report").keep(WEEK).run(format!("day {slot}"), run).await?.is_some());
                }
                Ok(mine)
            });
        }
        let mut all = 0;
        while let Some(mine) = soon("they end", replicas.join_next()).await {
            all += mine??;
        }
        assert_eq!(all, SLOTS);
        assert!(runs.iter().all(|runs| runs.load(Ordering::SeqCst) == 1), "{runs:?}");
        forget(world, SLOTS).await
    })
    .await
}

/// The lease of a record lives for days.
#[tokio::test]
async fn a_record_that_is_dropped_half_way_leaves_no_lease() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let records = async || world.keys("~session/once/").await.len();
        for polls in 1.. {
            let slot = session.once("report").keep(WEEK).claim(format!("{polls}")).await?.expect("nobody else runs it");
            let mut recording = ByHand::new(slot.done());
            let progress = recording.poll(polls, Drops::AtOnce).await;
            drop(recording);
            equals("leases of the session and the status", 2, async || world.leases().await.len() - records().await)
                .await;
            if let Progress::Ready(recorded) = progress {
                recorded?;
                break;
            }
        }
        forget(world, records().await).await
    })
    .await
}

/// Who waits while another replica is at the job takes over when that fails, or is gone.
#[tokio::test]
async fn another_replica_takes_up_a_run_that_failed_or_crashed() -> TestResult {
    on_etcd(async |world: &World| {
        let [one, two, three] = sessions(world).await?.map(|session| session.once("report").keep(WEEK));
        let failed = one.try_run("1", || async { Err::<(), _>("the disk is full") }).await?;
        assert_eq!(failed, Err("the disk is full"));
        assert_eq!(two.try_run("1", || async { Ok::<_, ()>(2) }).await?, Ok(Some(2)));
        assert_eq!(one.try_run("1", || async { Ok::<_, ()>(3) }).await?, Ok(None));

        let (flag, dropped) = DropFlag::new();
        let crashes = tokio::spawn(async move { one.run("2", || endless(flag)).await });
        equals("it is at it", 1, async || world.keys("report/").await.len()).await;
        let waits = tokio::spawn(async move { two.run("2", || async {}).await });
        equals("another one waits", 2, async || world.keys("report/").await.len()).await;
        crashes.abort();
        assert_eq!(soon("it takes over", waits).await??, Some(()));
        assert!(dropped.load(Ordering::SeqCst));
        assert_eq!(three.run("2", || async {}).await?, None);
        forget(world, 2).await
    })
    .await
}

#[tokio::test]
async fn at_most_once_nobody_repeats_a_run_that_failed() -> TestResult {
    on_etcd(async |world: &World| {
        let [one, two, _] = sessions(world).await?.map(|session| session.once("report").keep(WEEK).at_most_once());
        assert_eq!(one.try_run("1", || async { Err::<(), _>("no") }).await?, Err("no"));
        assert_eq!(two.try_run("1", || async { Ok::<_, ()>("again") }).await?, Ok(None));
        assert_eq!(two.run("2", || async {}).await?, Some(()));
        assert_eq!(one.run("2", || async {}).await?, None);
        forget(world, 2).await
    })
    .await
}

/// A run whose lock was lost is not recorded: the replica that holds by then decides.
#[tokio::test]
async fn a_run_that_lost_its_lock_is_not_recorded() -> TestResult {
    on_etcd(async |world: &World| {
        let [one, two, _] = sessions(world).await?.map(|session| session.once("report").keep(WEEK));
        let slot = one.claim("1").await?.expect("nobody ran it");
        world.client().delete(slot.key(), None).await?;
        assert_eq!(soon("it is free", two.run("1", || async {})).await?, Some(()));
        let recorded = slot.done().await;
        assert_matches!(recorded, Err(Error::Lost(_)));

        // With the guard the work writes fenced.
        let slot = one.claim("2").await?.expect("nobody ran it");
        slot.txn(Txn::new().and_then([TxnOp::put("report", "2", None)])).await?;
        slot.done().await?;
        world.client().delete("report", None).await?;
        forget(world, 2).await
    })
    .await
}

#[tokio::test]
async fn slots_of_different_jobs_never_meet() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let run = async |job: Once, slot: &str| job.keep(WEEK).run(slot, || async {}).await;
        for (job, slot) in [("a", "b/c"), ("a/b", "c"), ("a", "b%2Fc"), ("a", "b//c"), ("a//b", "c"), ("a/", "b/c")] {
            assert_eq!(run(session.once(job), slot).await?, Some(()), "{job} {slot}");
            assert_eq!(run(session.once(job), slot).await?, None, "{job} {slot}");
        }
        let empty = run(session.once("a"), "").await;
        assert_matches!(empty, Err(Error::InvalidOption { option: "slot", .. }));
        forget(world, 6).await
    })
    .await
}

/// Every replica would give up otherwise, and nobody would run the slot.
#[tokio::test(start_paused = true)]
async fn a_run_waits_out_an_outage_and_refusals_that_pass() -> TestResult {
    let etcd = FakeEtcd::new();
    let report = etcd.session(Duration::from_secs(10)).await?.once("report").keep(Duration::MAX);
    etcd.kill();
    let (begun, job) = (tokio::time::Instant::now(), report.clone());
    let run = tokio::spawn(async move { job.run("1", || async {}).await });
    tokio::time::sleep(Duration::from_secs(30)).await;
    etcd.restart();
    assert_eq!(run.await??, Some(()));
    assert!(begun.elapsed() >= Duration::from_secs(30));

    // The lease of the record is refused, and the record itself.
    let busy = || (0..2).for_each(|_| etcd.fail_next(8, "etcdserver: too many requests"));
    assert_eq!(report.run("2", || async { busy() }).await?, Some(()));
    for slot in ["1", "2"] {
        assert_eq!(report.run(slot, || async {}).await?, None);
    }
    Ok(())
}

/// So they do not grow without end.
#[tokio::test]
async fn a_record_goes_after_its_time() -> TestResult {
    on_etcd(async |world: &World| {
        let report = world.session().await?.once("report").keep(Duration::from_secs(1));
        assert_eq!(report.run("1", || async {}).await?, Some(()));
        equals("records", 0, async || world.keys("~session/once/").await.len()).await;
        assert_eq!(report.run("1", || async {}).await?, Some(()));
        equals("records", 0, async || world.keys("~session/once/").await.len()).await;
        Ok(())
    })
    .await
}

/// The lease of the record is granted, and expires before the record is written.
#[tokio::test(start_paused = true)]
async fn a_run_is_recorded_after_an_outage_that_is_longer_than_its_record_is_kept() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(60)).await?;
    let once = session.once("job").keep(Duration::from_secs(2));
    let slot = once.claim("today").await?.ok_or("it has not run")?;
    etcd.latency(Duration::from_millis(100));
    let outage = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        etcd.disconnect(&session);
        tokio::time::sleep(Duration::from_secs(4)).await;
        etcd.reconnect(&session);
    };
    tokio::join!(slot.done(), outage).0?;
    assert!(once.claim("today").await?.is_none());
    Ok(())
}

/// A lease of 2 s expires before the next request arrives.
#[tokio::test(start_paused = true)]
async fn a_run_is_recorded_though_etcd_is_slower_than_its_record_is_kept() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(60)).await?;
    let slot = session.once("job").keep(Duration::from_secs(2)).claim("today").await?.ok_or("it has not run")?;
    etcd.latency(Duration::from_millis(1500));
    Ok(tokio::time::timeout(Duration::from_secs(60), slot.done()).await??)
}

/// `grpc-proxy` passes the error on without its code.
#[tokio::test(start_paused = true)]
async fn a_run_is_recorded_though_a_proxy_says_that_the_lease_of_its_record_is_gone() -> TestResult {
    let etcd = FakeEtcd::new();
    let once = etcd.session(Duration::from_secs(60)).await?.once("job").keep(WEEK);
    let slot = once.claim("today").await?.ok_or("it has not run")?;
    etcd.latency(Duration::from_millis(100));
    let after_the_grant = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        etcd.fail_next(2, "etcdserver: requested lease not found");
    };
    tokio::join!(slot.done(), after_the_grant).0?;
    assert!(once.claim("today").await?.is_none());
    Ok(())
}

/// The TTL of a lease is in whole seconds.
#[tokio::test(start_paused = true)]
async fn a_record_is_kept_for_its_last_fraction_of_a_second() -> TestResult {
    let etcd = FakeEtcd::new();
    let once = etcd.session(Duration::from_secs(60)).await?.once("job").keep(Duration::from_millis(10_900));
    assert_eq!(once.run("slot", async || ()).await?, Some(()));
    tokio::time::sleep(Duration::from_millis(10_800)).await;
    assert_eq!(once.run("slot", async || ()).await?, None);
    Ok(())
}

/// With a default of 7 days, `v42` would run again, and `monday` only every second week. etcd is away, so a call that
/// sent a request would not return at once.
#[tokio::test(start_paused = true)]
async fn a_slot_without_a_date_and_without_keep_is_refused_before_any_request() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(60)).await?;
    etcd.freeze();
    for job in [session.once("job"), session.once("job").at_most_once()] {
        for slot in ["v42", "monday", "2027-01", "20270105", "2027-01-05-120000_add_users"] {
            for returned in [
                job.claim(slot).now_or_never().map(Result::err),
                job.run(slot, async || ()).now_or_never().map(Result::err),
                job.try_run(slot, async || Ok::<_, Error>(())).now_or_never().map(Result::err),
            ] {
                let error = returned.flatten().ok_or("it is not refused at once")?;
                assert_matches!(error, Error::InvalidOption { option: "slot", .. });
                for part in [slot, "`keep`", "7 days", "years", "half the period"] {
                    assert!(error.to_string().contains(part), "{error}");
                }
            }
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slot_is_kept_as_long_as_keep_says() -> TestResult {
    let job = FakeEtcd::new().session(WEEK).await?.once("job");
    let (weekly, migration) = (job.clone().keep(WEEK), job.clone().keep(500 * WEEK));
    for (pause, runs_dated, runs_migration) in
        [(Duration::ZERO, true, true), (WEEK - WEEK / 100, false, false), (WEEK / 50, true, false)]
    {
        tokio::time::sleep(pause).await;
        assert_eq!(weekly.run("2027-01-05", async || ()).await?.is_some(), runs_dated);
        assert_eq!(migration.run("v42", async || ()).await?.is_some(), runs_migration);
    }
    assert!(job.forget("v42").await?, "this needs no `keep`");
    Ok(())
}
