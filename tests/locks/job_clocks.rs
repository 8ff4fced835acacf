//! Replicas of a job whose clocks are days apart, with and without restarts of etcd.

use std::time::{Duration, SystemTime};

use crate::common::{TestResult, until};
use serde_json::{Value, json};
use tenure::etcd_client::PutOptions;
use tenure::testing::FakeEtcd;
use tenure::{Once, Viewer};
use tokio::time::{Instant, sleep};

const DAY: Duration = Duration::from_hours(24);

/// A job with the default `keep` of 7 days.
struct Job {
    etcd: FakeEtcd,
    /// It only sets the date, so that `etcd` does not know of that.
    machine: FakeEtcd,
    once: Once,
    begun: Instant,
}

impl Job {
    async fn new() -> TestResult<Self> {
        let etcd = FakeEtcd::new();
        etcd.latency(Duration::from_millis(1));
        Ok(Self {
            once: etcd.session(10 * DAY).await?.once("job").keep(7 * DAY),
            etcd,
            machine: FakeEtcd::new(),
            begun: Instant::now(),
        })
    }

    /// Returns the date on a machine that is so many days ahead.
    fn date(&self, ahead: i32) -> SystemTime {
        SystemTime::UNIX_EPOCH + 20_000_u32.saturating_add_signed(ahead) * DAY + self.begun.elapsed()
    }

    /// Returns whether such a machine runs `slot`.
    async fn runs(&self, ahead: i32, slot: &str) -> TestResult<bool> {
        self.machine.set_date(self.date(ahead));
        Ok(self.once.run(slot, async || ()).await?.is_some())
    }

    async fn restart(&self) {
        self.etcd.restart();
        let answers = async || self.once.forget("no slot").await.is_ok();
        until("etcd answers", answers).await;
    }

    /// Writes a record without `kept`.
    async fn put_without_term(&self, slot: &str) -> TestResult {
        let mut client = self.etcd.client().await?;
        let options = PutOptions::new().with_lease(client.lease_grant(7 * 24 * 3_600, None).await?.id());
        let expires = humantime::format_rfc3339(self.date(7)).to_string();
        let value = json!({ "identity": "older", "token": 1, "at": 20_000 * DAY.as_secs(), "expires": expires });
        client.put(format!("~session/once/job/{slot}"), value.to_string(), Some(options)).await?;
        Ok(())
    }

    async fn record(&self, slot: &str) -> TestResult<Option<Value>> {
        let found = self.etcd.client().await?.get(format!("~session/once/job/{slot}"), None).await?;
        Ok(found.kvs().first().map(|record| serde_json::from_slice(record.value())).transpose()?)
    }
}

/// One machine has a wrong date. It runs some slots, and asks for those of the others, again and again.
#[tokio::test(start_paused = true)]
async fn a_wrong_clock_alone_repeats_no_slot() -> TestResult {
    for wrong in [-20_000, -8, 8, 20_000] {
        let job = Job::new().await?;
        for round in 0..14 {
            for ahead in [0, wrong] {
                assert!(job.runs(ahead, &format!("{round} on {ahead}")).await?);
            }
            for (ahead, writer) in [(wrong, 0), (wrong, wrong), (0, wrong), (0, 0)] {
                assert!(!job.runs(ahead, &format!("0 on {writer}")).await?, "{writer} by {ahead} in round {round}");
            }
            sleep(DAY / 2).await;
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_job_with_one_slot_runs_again_in_time_although_etcd_restarts_daily() -> TestResult {
    let job = Job::new().await?;
    let mut days = Vec::new();
    for day in 0..22 {
        if job.runs(0, "slot").await? {
            days.push(day);
        }
        sleep(DAY + Duration::from_secs(1)).await;
        job.restart().await;
    }
    assert_eq!(days, [0, 7, 14, 21]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slot_runs_again_in_time_whenever_etcd_has_restarted() -> TestResult {
    for days in 0..7 {
        let job = Job::new().await?;
        assert!(job.runs(0, "slot").await?);
        sleep(days * DAY).await;
        job.restart().await;
        sleep((7 - days) * DAY - DAY / 24).await;
        assert!(!job.runs(0, "slot").await?, "too early");
        sleep(DAY / 24).await;
        assert!(job.runs(0, "slot").await?, "with a restart after {days} days");
    }
    Ok(())
}

/// The unit tests of users do so.
#[tokio::test(start_paused = true)]
async fn a_slot_runs_again_when_a_test_moves_the_clock_or_the_date_past_keep() -> TestResult {
    let job = Job::new().await?;
    assert!(job.runs(0, "slot").await?);
    tokio::time::advance(7 * DAY).await;
    assert!(job.runs(0, "slot").await?);
    for (days, runs) in [(6, false), (8, true)] {
        job.etcd.set_date(job.date(days));
        assert_eq!(job.once.run("slot", async || ()).await?.is_some(), runs);
    }
    Ok(())
}

/// If the first success ended before the next run, each success would be the first, and no alert could see one.
#[tokio::test(start_paused = true)]
async fn a_success_stays_however_brief_the_keep_is() -> TestResult {
    for keep in [2, 50, 3_600].map(Duration::from_secs) {
        let job = Job::new().await?;
        let once = job.once.clone().keep(keep).keep_success(400 * DAY);
        let mut client = job.etcd.client().await?;
        for (slot, later) in [("first", 39 * DAY), ("second", 399 * DAY)] {
            once.run(slot, async || ()).await?;
            sleep(later).await;
            assert_eq!(client.get("~session/job/job", None).await?.count(), 1, "the {slot} success, {keep:?}");
            // One is the session's.
            assert_eq!(client.leases().await?.leases().len(), 2);
        }
    }
    Ok(())
}

/// The other replica deletes the record at any moment of our call, and then fails.
#[tokio::test(start_paused = true)]
async fn a_slot_is_not_skipped_for_a_record_that_another_replica_has_just_deleted() -> TestResult {
    for delay in (0..16).map(Duration::from_millis) {
        let job = Job::new().await?;
        let other = job.etcd.session(10 * DAY).await?.once("job").keep(7 * DAY);
        assert!(job.runs(0, "slot").await?);
        sleep(4 * DAY).await;
        job.restart().await;
        other.forget("no slot").await?;
        sleep(3 * DAY + DAY / 24).await;
        job.etcd.set_date(job.date(0));
        let ours = async {
            sleep(delay).await;
            job.runs(0, "slot").await
        };
        let (theirs, ours) = tokio::join!(async { other.claim("slot").await.map(drop) }, ours);
        theirs?;
        assert!(ours?, "{delay:?} after the other");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_record_without_a_term_expires_although_etcd_restarts_daily() -> TestResult {
    let job = Job::new().await?;
    job.put_without_term("slot").await?;
    for day in 1..=7 {
        sleep(DAY + Duration::from_secs(1)).await;
        job.restart().await;
        assert_eq!(job.runs(0, "slot").await?, day == 7);
    }
    Ok(())
}

/// A record can be stored for years, and may have only `expires`.
#[tokio::test(start_paused = true)]
async fn records_keep_their_meaning_between_releases() -> TestResult {
    let job = Job::new().await?;
    job.put_without_term("older").await?;
    assert!(job.runs(0, "newer").await?);
    assert!(
        job.record("newer")
            .await?
            .is_some_and(|record| record["expires"].is_null() && record["kept"]["until"].is_string())
    );
    assert!(!job.runs(0, "older").await? && !job.runs(8, "newer").await?);

    for _ in 0..8 {
        sleep(DAY).await;
        job.restart().await;
    }
    assert!(job.runs(0, "later").await? && job.runs(0, "older").await?);
    Ok(())
}

/// Otherwise its alert would fire while a monthly job runs.
#[tokio::test(start_paused = true)]
async fn the_last_success_outlasts_the_status() -> TestResult {
    let job = Job::new().await?;
    let job = Job { once: job.once.keep_success(400 * DAY), ..job };
    assert!(job.runs(0, "january").await?);
    let viewer = Viewer::new(job.etcd.client().await?);
    let succeeded = viewer.job("job").await?.and_then(|status| status.succeeded()).ok_or("it has succeeded")?;
    sleep(31 * DAY).await;
    assert_eq!(viewer.job("job").await?, None);
    job.once.claim("february").await?.ok_or("it has run")?.fail("the disk is full").await;
    assert_eq!(viewer.job("job").await?.and_then(|status| status.succeeded()), Some(succeeded));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn work_that_finishes_and_asks_for_the_shutdown_itself_has_succeeded() -> TestResult {
    let job = Job::new().await?;
    let shutdown = tokio_util::sync::CancellationToken::new();
    let work = async |_| {
        shutdown.cancel();
        Ok::<_, String>(())
    };
    job.once.claim_every(DAY)?.run(shutdown.clone(), work).await?;
    let status = Viewer::new(job.etcd.client().await?).job("job").await?.ok_or("no status")?;
    assert!(status.done().is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_wrong_clock_repeats_no_slot_whichever_reply_was_lost() -> TestResult {
    for moment in (0..30).map(Duration::from_millis) {
        let job = Job::new().await?;
        let fault = async {
            sleep(moment).await;
            job.etcd.lose_next_reply();
        };
        assert!(tokio::join!(job.runs(0, "slot"), fault).0?);
        assert!(!job.runs(8, "slot").await?, "lost after {moment:?}");
    }
    Ok(())
}
