//! Replicas of a job whose clocks are days apart, with and without restarts of etcd.

use std::time::{Duration, SystemTime};

use crate::common::{TestResult, until};
use serde_json::{Value, json};
use tenure::etcd_client::{GetOptions, PutOptions};
use tenure::testing::FakeEtcd;
use tenure::{Once, Viewer};
use tokio::time::{Instant, sleep};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// A job with the default `keep` of 7 days.
struct Job {
    etcd: FakeEtcd,
    once: Once,
    begun: Instant,
}

impl Job {
    async fn new() -> TestResult<Self> {
        let etcd = FakeEtcd::new();
        etcd.latency(Duration::from_millis(1));
        Ok(Self { once: etcd.session(10 * DAY).await?.once("job"), etcd, begun: Instant::now() })
    }

    /// Returns the date on a machine that is so many days ahead.
    fn date(&self, ahead: i32) -> SystemTime {
        SystemTime::UNIX_EPOCH + 20_000_u32.saturating_add_signed(ahead) * DAY + self.begun.elapsed()
    }

    /// Returns whether such a machine runs `slot`.
    async fn runs(&self, ahead: i32, slot: &str) -> TestResult<bool> {
        self.etcd.set_date(self.date(ahead));
        Ok(self.once.run(slot, async || ()).await?.is_some())
    }

    async fn restart(&self) {
        self.etcd.restart();
        let answers = async || self.once.forget("no slot").await.is_ok();
        until("etcd answers", answers).await;
    }

    /// Writes a record as 0.1.2 does.
    async fn put_older(&self, slot: &str) -> TestResult {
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
async fn one_wrong_clock_repeats_no_slot() -> TestResult {
    for wrong in [-20_000, -8, 8, 20_000] {
        // Without a restart, this holds for the whole time. With restarts, for a third of it.
        for (restarts, rounds) in [(false, 14), (true, 5)] {
            let job = Job::new().await?;
            for round in 0..rounds {
                for ahead in [0, wrong] {
                    assert!(job.runs(ahead, &format!("{round} on {ahead}")).await?);
                }
                if restarts {
                    job.restart().await;
                }
                for (ahead, writer) in [(wrong, 0), (wrong, wrong), (0, wrong), (0, 0)] {
                    let slot = format!("0 on {writer}");
                    assert!(!job.runs(ahead, &slot).await?, "{slot} by {ahead} in round {round}, restarts: {restarts}");
                }
                sleep(DAY / 2).await;
            }
        }
    }
    Ok(())
}

/// No other slot confirms that its time has passed.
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
    let beside = job.etcd.client().await?.get("~session/try/", Some(GetOptions::new().with_prefix())).await?;
    assert_eq!(beside.count(), 0, "what has confirmed the time goes with the record");
    Ok(())
}

/// Nobody has asked in between, so only the lease can confirm the clocks.
#[tokio::test(start_paused = true)]
async fn a_slot_runs_again_in_time_after_one_restart() -> TestResult {
    let job = Job::new().await?;
    assert!(job.runs(0, "slot").await?);
    sleep(4 * DAY).await;
    job.restart().await;
    sleep(3 * DAY + DAY / 24).await;
    assert!(job.runs(0, "slot").await?);
    Ok(())
}

/// The other replica deletes the record at any moment of our call, and then fails.
#[tokio::test(start_paused = true)]
async fn a_slot_is_not_skipped_for_a_record_that_another_replica_has_just_deleted() -> TestResult {
    for delay in (0..16).map(Duration::from_millis) {
        let job = Job::new().await?;
        let other = job.etcd.session(10 * DAY).await?.once("job");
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
async fn the_only_record_of_an_older_release_expires_although_etcd_restarts_daily() -> TestResult {
    let job = Job::new().await?;
    job.put_older("slot").await?;
    for day in 1..=7 {
        sleep(DAY + Duration::from_secs(1)).await;
        job.restart().await;
        assert_eq!(job.runs(0, "slot").await?, day == 7);
    }
    Ok(())
}

/// Replicas of 0.1.2 write `expires`, and read it.
#[tokio::test(start_paused = true)]
async fn records_keep_their_meaning_between_releases() -> TestResult {
    let job = Job::new().await?;
    job.put_older("older").await?;
    assert!(job.runs(0, "newer").await?);
    assert!(job.record("newer").await?.is_some_and(|record| record["expires"] == record["kept"]["until"]));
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
