//! Weeks of jobs with the default settings: no slot repeats, and none is given up early.

use std::cell::RefCell;
use std::future::pending;
use std::time::{Duration, SystemTime};

use crate::common::TestResult;
use crate::once::logged;
use futures_util::future::try_join_all;
use tenure::testing::FakeEtcd;
use tenure::{Error, Once, Viewer};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

fn midnight(date: &str) -> SystemTime {
    humantime::parse_rfc3339(&format!("{date}T00:00:00Z")).expect("it is a date")
}

async fn job_on(date: &str) -> TestResult<(FakeEtcd, Once)> {
    let etcd = FakeEtcd::new();
    etcd.set_date(midnight(date));
    let job = etcd.session(7 * DAY).await?.once("job");
    Ok((etcd, job))
}

/// Returns `R` if the slot runs, `s` if it is skipped, and `-` if it is refused.
async fn outcome(job: &Once, slot: &str) -> TestResult<char> {
    match job.run(slot, async || ()).await {
        Ok(ran) => Ok(if ran.is_some() { 'R' } else { 's' }),
        Err(Error::InvalidOption { option: "slot", .. }) => Ok('-'),
        Err(error) => Err(error.into()),
    }
}

/// Each slot is asked for at noon of each day. etcd restarts in the second week, which extends all leases.
#[tokio::test(start_paused = true)]
async fn a_dated_slot_runs_once_however_long_it_is_asked_for() -> TestResult {
    let slots = [
        ("2027-01-01", "Rsssssss----------------------------------"),
        ("eu/2027-1-1_3", "Rsssssss----------------------------------"),
        ("2026-12-26T23:00:00Z", "Rssssss-----------------------------------"),
        ("2026-12-25", "------------------------------------------"),
        ("add-index-2025-06-30", "------------------------------------------"),
        ("2027-01-31", "Rsssssssssssssssssssssssssssssssssssss----"),
        ("2028-01-10", "--------Rsssssssssssssssssssssssssssssssss"),
    ];
    for is_at_most_once in [false, true] {
        let (etcd, job) = job_on("2027-01-01").await?;
        let job = if is_at_most_once { job.at_most_once() } else { job };
        let mut outcomes = slots.map(|_| String::new());
        sleep(DAY / 2).await;
        for day in 0..42 {
            for ((slot, _), outcomes) in slots.iter().zip(&mut outcomes) {
                outcomes.push(outcome(&job, slot).await?);
            }
            if day == 10 {
                etcd.kill();
                etcd.restart();
            }
            // A record of 7 days has ended just before the eighth call.
            sleep(DAY + 10 * SECOND).await;
        }
        assert_eq!(outcomes, slots.map(|(_, expected)| expected));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_old_slot_runs_with_keep_and_its_record_then_counts_for_all() -> TestResult {
    let (_etcd, job) = job_on("2027-01-01").await?;
    let slot = "2025-06-30";
    // The refusal does not wait for the lock.
    let other = job.claim("2027-01-01").await?;
    let error = tokio::time::timeout(DAY, job.claim(slot)).await?.err().ok_or("it runs")?.to_string();
    assert!([slot, "may have run already", "`keep`", "--again"].iter().all(|part| error.contains(part)), "{error}");
    drop(other);
    assert_eq!([outcome(&job.clone().keep(DAY), slot).await?, outcome(&job, slot).await?], ['R', 's']);
    assert!(job.forget(slot).await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_grows_too_old_while_it_waits_for_the_lock_is_refused() -> TestResult {
    let (_etcd, job) = job_on("2027-01-01").await?;
    let other = job.claim("2027-01-01").await?;
    let releasing = async {
        sleep(8 * DAY).await;
        drop(other);
    };
    assert_eq!(tokio::join!(outcome(&job, "2027-01-01"), releasing).0?, '-');
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn making_up_for_a_missed_day_repeats_no_other_day_of_the_week() -> TestResult {
    let (_etcd, job) = job_on("2027-01-01").await?;
    let mut schedule = job.claim_every(DAY)?;
    for day in 1..=21 {
        let (_, slot) = schedule.next().await?.ok_or("no slot")?;
        assert_eq!(slot.id(), format!("2027-01-{day:02}T00:00:00Z"));
        if day == 17 {
            slot.fail("the database is down").await;
            sleep(DAY).await;
        } else {
            slot.done().await?;
        }
    }
    let mut outcomes = String::new();
    for day in 12..=21 {
        outcomes.push(outcome(&job, &format!("2027-01-{day}T00:00:00Z")).await?);
    }
    assert_eq!([&outcomes[..1], &outcomes[2..]], ["-", "sssRssss"]);
    Ok(())
}

/// Each record is a lease.
#[tokio::test(start_paused = true)]
async fn only_the_successes_of_long_periods_stay_for_eight_days() -> TestResult {
    for (period, keep, of_success, of_try) in
        [(12, None, 8 * 24, 13), (11, None, 12, 12), (24, Some(2), 26, 26), (30 * 24, None, 721, 721)]
    {
        let (etcd, job) = job_on("1970-01-01").await?;
        let job = keep.map_or(job.clone(), |keep| job.keep(keep * HOUR));
        job.claim_every(period * HOUR)?.next().await?.ok_or("no slot")?.1.done().await?;
        let mut client = etcd.client().await?;
        for (prefix, hours) in [("~session/once/", of_success), ("~session/try/", of_try)] {
            let found = client.get(prefix, Some(etcd_client::GetOptions::new().with_prefix())).await?;
            let ttl = client.lease_time_to_live(found.kvs()[0].lease(), None).await?.granted_ttl();
            assert_eq!((ttl + 60) / 3_600, hours, "{period} h, {prefix}");
        }
    }
    Ok(())
}

/// Three replicas run a job whose database is down for `outage` after each slot. Returns the seconds of the tries.
async fn tries(period: Duration, outage: Duration, slots: u32) -> TestResult<Vec<u64>> {
    let (etcd, _) = job_on("1970-01-01").await?;
    let (begun, tries, shutdown) = (Instant::now(), RefCell::new(Vec::new()), CancellationToken::new());
    let replica = async |_| {
        let work = async |_| {
            let late = begun.elapsed().as_secs() % period.as_secs();
            tries.borrow_mut().push(late);
            if late < outage.as_secs() { Err("the database is down") } else { Ok(()) }
        };
        etcd.session(7 * DAY).await?.once("job").every(period, shutdown.clone(), work).await
    };
    let ending = async {
        sleep(period * slots - SECOND).await;
        shutdown.cancel();
        Ok(())
    };
    tokio::try_join!(try_join_all((0..3).map(replica)), ending)?;
    Ok(tries.take())
}

#[tokio::test(start_paused = true)]
async fn a_sixth_try_follows_if_its_pause_is_a_tenth_of_the_period_at_most() -> TestResult {
    let six = [0, 1, 5, 21, 85, 341];
    assert_eq!(tries(DAY, 90 * SECOND, 14).await?, six.repeat(14));
    assert_eq!(tries(2_560 * SECOND, DAY, 1).await?, six);
    assert_eq!(tries(2_559 * SECOND, DAY, 1).await?, six[..5]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_pause_before_the_sixth_try_at_once() -> TestResult {
    let (etcd, job) = job_on("1970-01-01").await?;
    let (begun, shutdown) = (Instant::now(), CancellationToken::new());
    let viewer = Viewer::new(etcd.client().await?);
    let ending = async {
        sleep(100 * SECOND).await;
        assert_eq!(viewer.holders("job").await?.len(), 1, "it waits under the lock");
        shutdown.cancel();
        Ok(())
    };
    tokio::try_join!(job.every(DAY, shutdown.clone(), async |_| Err("the database is down")), ending)?;
    assert_eq!(begun.elapsed().as_secs(), 100);
    Ok(())
}

#[derive(Clone, Copy)]
enum Work {
    Finishes,
    HeedsEnding,
    Hangs,
}

/// Shuts a schedule down during its work, and returns its warnings.
async fn warnings_at_shutdown(job: Once, work: Work) -> TestResult<Vec<String>> {
    let shutdown = CancellationToken::new();
    let running = job.grace(HOUR).claim_every(DAY)?.run(shutdown.clone(), async |slot| {
        match work {
            Work::Finishes => sleep(2 * SECOND).await,
            Work::HeedsEnding => slot.ending().cancelled().await,
            Work::Hangs => pending().await,
        }
        Ok::<_, Error>(())
    });
    let ending = async {
        sleep(SECOND).await;
        shutdown.cancel();
        Ok(())
    };
    let log = logged(async { tokio::try_join!(running, ending) }).await?;
    Ok(log.lines().filter(|line| line.contains("WARN")).map(str::to_owned).collect())
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_warns_if_it_repeats_finished_work_or_cuts_a_slot_off_for_good() -> TestResult {
    for (is_at_most_once, work, follows) in [
        (false, Work::Finishes, Some("runs again")),
        (false, Work::HeedsEnding, None),
        (false, Work::Hangs, None),
        (true, Work::HeedsEnding, Some("nobody tries it again")),
        (true, Work::Hangs, Some("nobody tries it again")),
    ] {
        let (_etcd, job) = job_on("2027-01-01").await?;
        let warnings = warnings_at_shutdown(if is_at_most_once { job.at_most_once() } else { job }, work).await?;
        assert_eq!(warnings.len(), usize::from(follows.is_some()), "{warnings:?}");
        for (warning, follows) in warnings.iter().zip(follows) {
            assert!(warning.contains(follows) && warning.contains("2027-01-01T00:00:00Z"), "{warning}");
        }
    }
    Ok(())
}
