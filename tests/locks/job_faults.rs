//! No slot runs twice or is skipped, at whichever step a replica stalls, is refused or gives up.

use std::cell::Cell;
use std::time::{Duration, UNIX_EPOCH};

use crate::common::{LONG, TestResult};
use tenure::Session;
use tenure::testing::FakeEtcd;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const LATENCY: Duration = Duration::from_millis(10);

/// The day on which these tests run.
const SLOT: &str = "1970-01-01";

/// gRPC's code.
const PERMISSION_DENIED: i32 = 7;

/// A moment in each request and each reply of a run.
fn moments() -> impl Iterator<Item = Duration> {
    (0..40).map(|step| step * LATENCY + LATENCY / 2)
}

async fn replicas() -> TestResult<(FakeEtcd, Session, Session)> {
    let etcd = FakeEtcd::new();
    etcd.set_date(UNIX_EPOCH);
    etcd.latency(LATENCY);
    let (one, other) = (etcd.session(LONG).await?, etcd.session(LONG).await?);
    Ok((etcd, one, other))
}

async fn stall(etcd: &FakeEtcd, session: &Session, length: Duration) {
    etcd.disconnect(session);
    sleep(length).await;
    etcd.reconnect(session);
}

/// What the slow replica has read is out of date: the other one has deleted the old record, and has written a new one.
#[tokio::test(start_paused = true)]
async fn a_slot_whose_record_has_expired_runs_once_more_although_a_replica_stalls() -> TestResult {
    for moment in moments() {
        let (etcd, slow, other) = replicas().await?;
        let runs = Cell::new(0);
        let work = async || runs.set(runs.get() + 1);
        let run = async |session: &Session| session.once("job").keep(LONG).run(SLOT, work).await;
        run(&other).await?;
        etcd.set_date(UNIX_EPOCH + 2 * LONG);
        let overtake = async {
            sleep(moment).await;
            tokio::join!(run(&other), stall(&etcd, &slow, 2 * SECOND)).0
        };
        tokio::try_join!(run(&slow), overtake)?;
        assert_eq!(runs.get(), 2, "stalled after {moment:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn at_most_once_holds_whichever_request_is_refused() -> TestResult {
    for moment in moments() {
        let (etcd, one, other) = replicas().await?;
        let runs = Cell::new(0);
        let work = async || runs.set(runs.get() + 1);
        let replicas = async {
            for session in [&one, &other] {
                let _ = session.once("job").at_most_once().run(SLOT, work).await;
            }
        };
        let refuse = async {
            sleep(moment).await;
            etcd.fail_next(PERMISSION_DENIED, "etcdserver: permission denied");
        };
        tokio::join!(replicas, refuse);
        assert_eq!(runs.get(), 1, "refused after {moment:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn no_slot_is_skipped_because_its_lock_was_lost_before_it_began() -> TestResult {
    for moment in moments() {
        let (etcd, one, _) = replicas().await?;
        let job = one.once("job");
        let lose = async {
            sleep(moment).await;
            stall(&etcd, &one, 2 * LONG).await;
        };
        let (claimed, ()) = tokio::join!(job.claim(SLOT), lose);
        assert!(claimed?.is_some(), "lost after {moment:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_record_that_etcd_has_written_stays_although_its_writer_gives_up() -> TestResult {
    for moment in moments() {
        let (etcd, one, other) = replicas().await?;
        let slot = one.once("job").claim(SLOT).await?.ok_or("it has run")?;
        let before = etcd.revision();
        let _ = timeout(moment, slot.done()).await;
        let is_written = etcd.revision() > before;
        // The clean-up takes a TTL at most.
        sleep(LONG).await;
        let runs_again = other.once("job").claim(SLOT).await?.is_some();
        assert!(!(is_written && runs_again), "gave up after {moment:?}");
    }
    Ok(())
}

/// etcd may still have the id on a list of expired leases. The test sends that late revocation.
#[tokio::test(start_paused = true)]
async fn a_record_is_not_put_on_a_lease_id_that_has_expired() -> TestResult {
    let (etcd, one, other) = replicas().await?;
    let client = etcd.client().await?;
    let slot = one.once("job").keep(2 * SECOND).claim(SLOT).await?.ok_or("it has run")?;
    let before = client.clone().leases().await?;
    let lose_the_grants_reply = async {
        sleep(LATENCY * 3 / 2).await;
        tokio::join!(stall(&etcd, &one, 6 * SECOND), async { client.clone().leases().await }).1
    };
    let (done, meanwhile) = tokio::join!(slot.done(), lose_the_grants_reply);
    done?;

    let is_new = |id: &i64| before.leases().iter().all(|lease| lease.id() != *id);
    etcd.expire(meanwhile?.leases().iter().map(|lease| lease.id()).find(is_new).ok_or("nothing was granted")?);
    assert!(other.once("job").claim(SLOT).await?.is_none(), "the slot runs again");
    Ok(())
}

/// By then, the record of another replica's run could have expired.
#[tokio::test(start_paused = true)]
async fn a_replica_that_has_stalled_begins_no_slot_that_is_long_over() -> TestResult {
    let period = 10 * SECOND;
    let keep = 5 * SECOND;
    for moment in moments() {
        let begun = Instant::now();
        let (etcd, slow, _) = replicas().await?;
        let mut schedule = slow.once("job").keep(keep).claim_every(period)?;
        let claim = async { (schedule.next().await, UNIX_EPOCH + begun.elapsed()) };
        let fault = async {
            sleep(moment).await;
            stall(&etcd, &slow, 2 * period).await;
        };
        let ((claimed, at), ()) = tokio::join!(claim, fault);
        let (due, _slot) = claimed?.ok_or("no slot")?;
        assert!(at <= due + period + keep, "stalled after {moment:?}");
    }
    Ok(())
}
