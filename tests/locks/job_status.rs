//! What became of a job: its status, the slots that it missed, and the end of its records.

use std::assert_matches;
use std::cell::RefCell;
use std::future::pending;
use std::time::{Duration, SystemTime};

use crate::common::{TestResult, World, equals, on_etcd, soon};
use crate::once::logged;
use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use tenure::etcd_client::{Client, GetOptions, PutOptions};
use tenure::testing::FakeEtcd;
use tenure::{Error, JobStatus, Once, Session, Viewer};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

fn time(of_day: &str) -> SystemTime {
    humantime::parse_rfc3339(&format!("2021-11-27T{of_day}:00Z")).expect("it is a time")
}

fn etcd_at(of_day: &str) -> FakeEtcd {
    let etcd = FakeEtcd::new();
    etcd.latency(Duration::from_millis(1));
    etcd.set_date(time(of_day));
    etcd
}

async fn report(etcd: &FakeEtcd) -> tenure::Result<Once> {
    Ok(etcd.session(DAY).await?.once("report"))
}

async fn status(client: Client) -> TestResult<JobStatus> {
    Ok(Viewer::new(client).job("report").await?.ok_or("it has no status")?)
}

/// Runs `replicas` of a job for so long. Returns the slots that they began, and their warnings of missed slots.
async fn run_for(
    etcd: &FakeEtcd,
    replicas: usize,
    period: Duration,
    length: Duration,
    work: impl AsyncFn(SystemTime),
) -> TestResult<(Vec<SystemTime>, Vec<String>)> {
    let begun = RefCell::new(Vec::new());
    let shutdown = CancellationToken::new();
    let replica = async |_| {
        let work = async |due| {
            begun.borrow_mut().push(due);
            work(due).await;
            Ok::<_, Error>(())
        };
        report(etcd).await?.every(period, shutdown.clone(), work).await
    };
    let ending = async {
        sleep(length).await;
        shutdown.cancel();
        Ok(())
    };
    let log = logged(async { tokio::try_join!(try_join_all((0..replicas).map(replica)), ending) }).await?;
    Ok((begun.take(), missed_in(&log)))
}

/// Returns each warning, as `04:00-05:00` if it names missed slots.
fn missed_in(log: &str) -> Vec<String> {
    let of_day = |line: &str, field: &str| Some(line.split_once(&format!("{field}=2021-11-27T"))?.1[..5].to_owned());
    let short = |line: &str| Some(format!("{}-{}", of_day(line, "from")?, of_day(line, "before")?));
    log.lines().filter(|line| line.contains("WARN")).map(|line| short(line).unwrap_or(line.to_owned())).collect()
}

async fn revoke_all(world: &World) -> TestResult {
    for lease in world.leases().await {
        let _ = world.client().lease_revoke(lease).await;
    }
    Ok(())
}

#[tokio::test]
async fn the_status_tells_who_has_tried_what_and_how_that_ended() -> TestResult {
    on_etcd(async |world: &World| {
        assert_eq!(Viewer::new(world.client()).job("report").await?, None);
        let session = world.builder().identity("one").open().await?;
        let due = SystemTime::now() - HOUR;
        let mut schedule = session.once("report").claim_at([due, due + DAY])?;
        let (_, slot) = schedule.next().await?.ok_or("no slot")?;
        let id = slot.id().to_owned();
        let token = slot.token();
        let last_try = async || {
            let last = status(world.client()).await.ok()?.last_try()?.clone();
            Some((last.token() == token, last.ended().is_some(), last.error().map(str::len)))
        };
        equals("it runs", Some((true, false, None)), last_try).await;

        slot.fail("€".repeat(100_000)).await;
        equals("it has failed, with whole letters", Some((true, true, Some(498))), last_try).await;
        let failed = status(world.client()).await?;
        assert_eq!((failed.done(), failed.succeeded(), failed.next()), (None, None, Some(due + DAY)));

        schedule.next().await?.ok_or("no slot")?.1.done().await?;
        equals("another try has succeeded", Some((false, true, None)), last_try).await;
        session.close().await?;
        let done = status(world.client()).await?;
        let last = done.last_try().ok_or("no try")?;
        assert_eq!((done.done(), last.slot(), last.identity()), (Some(&*id), &*id, "one"));
        assert!(done.succeeded() == last.ended() && Some(last.started()) < last.ended() && done.given_up().is_none());
        assert_eq!(world.keys("report").await, [""; 0], "it is in no queue");
        revoke_all(world).await
    })
    .await
}

/// Otherwise it would show as interrupted.
#[tokio::test(start_paused = true)]
async fn a_failure_is_in_the_status_if_the_program_ends_after_closing() -> TestResult {
    for drops_fail in [false, true] {
        let etcd = etcd_at("03:00");
        let session = etcd.session(DAY).await?;
        if drops_fail {
            let slot = session.once("report").claim("2021-11-27").await?.ok_or("no slot")?;
            assert!(slot.fail("no paper").now_or_never().is_none());
        } else {
            session.once("report").try_run("2021-11-27", || async { Err::<(), _>("no paper") }).await?.unwrap_err();
        }
        session.close().await?;
        etcd.disconnect(&session);
        let status = status(etcd.client().await?).await?;
        assert!(status.last_try().is_some_and(|last| last.error().is_some()), "{status:?}");
    }
    Ok(())
}

/// The revocation takes one round trip, and the status two.
#[tokio::test(start_paused = true)]
async fn closing_frees_the_locks_at_once_and_waits_a_second_at_most_for_a_status() -> TestResult {
    let etcd = etcd_at("03:00");
    let session = etcd.session(DAY).await?;
    let _guard = session.mutex("other").lock().await?;
    session.once("report").try_run("2021-11-27", || async { Err::<(), _>("no paper") }).await?.unwrap_err();
    etcd.latency(SECOND * 2 / 5);
    let begun = Instant::now();
    let log = logged(session.close()).await?;
    assert_eq!(begun.elapsed(), SECOND);
    assert!(!log.contains("WARN"), "{log}");
    etcd.disconnect(&session);
    assert!(Viewer::new(etcd.client().await?).holders("other").await?.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slot_without_tries_left_is_given_up_with_its_error() -> TestResult {
    let etcd = etcd_at("03:00");
    report(&etcd).await?.at([time("03:00")], CancellationToken::new(), async |_| Err("the disk is full")).await?;
    let failed = status(etcd.client().await?).await?;
    assert_eq!((failed.given_up(), failed.next()), (Some(time("03:00")), None));
    assert_eq!(failed.last_try().and_then(|last| last.error()), Some("the disk is full"));

    let only_try = report(&etcd).await?.at_most_once();
    only_try.at([time("03:10")], CancellationToken::new(), async |_| Err("no paper")).await?;
    assert_eq!(status(etcd.client().await?).await?.given_up(), Some(time("03:10")));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn each_slot_that_a_long_run_misses_is_named_once() -> TestResult {
    for replicas in [1, 3] {
        let etcd = etcd_at("03:00");
        let work = async |due| sleep(if due == time("03:00") { 3 * HOUR + 10 * MINUTE } else { SECOND }).await;
        let (begun, warnings) = run_for(&etcd, replicas, HOUR, 4 * HOUR + MINUTE, work).await?;
        assert_eq!(begun, ["03:00", "06:00", "07:00"].map(time));
        assert_eq!(warnings, ["04:00-05:00", "05:00-06:00"]);
        assert_eq!(status(etcd.client().await?).await?.given_up(), Some(time("05:00")));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_run_that_delays_the_next_slot_misses_none() -> TestResult {
    let work = async |due| sleep(if due == time("03:00") { 90 * MINUTE } else { SECOND }).await;
    let (begun, warnings) = run_for(&etcd_at("03:00"), 3, HOUR, 2 * HOUR + MINUTE, work).await?;
    assert_eq!((begun.len(), warnings), (3, vec![]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_run_that_hangs_is_reported_while_it_hangs() -> TestResult {
    let etcd = etcd_at("03:00");
    let times = (0..).map(|hours| time("03:00") + hours * HOUR);
    let hanging =
        report(&etcd).await?.at(times, CancellationToken::new(), async |_| pending::<Result<(), Error>>().await);
    let log = logged(async { Ok(timeout(2 * HOUR + MINUTE, hanging).await.is_ok()) }).await?;
    assert_eq!(missed_in(&log), ["04:00-05:00"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn slots_that_pass_while_no_replica_can_run_them_are_named() -> TestResult {
    let etcd = etcd_at("03:00");
    run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?;
    sleep(4 * HOUR).await;
    assert_eq!(run_for(&etcd, 3, HOUR, MINUTE, async |_| {}).await?.1, ["04:00-07:00"]);

    let _by_hand = etcd.session(DAY).await?.mutex("report").lock().await?;
    assert_eq!(run_for(&etcd, 3, HOUR, 2 * HOUR, async |_| {}).await?.1, ["08:00-09:00"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_was_interrupted_and_never_tried_again_is_named() -> TestResult {
    let etcd = etcd_at("03:00");
    run_for(&etcd, 1, HOUR, MINUTE, async |_| pending().await).await?;
    sleep(HOUR).await;
    let (_, warnings) = run_for(&etcd, 3, HOUR, MINUTE, async |_| {}).await?;
    assert_matches!(&warnings[..], [one] if one.contains("is given up") && one.contains("T03:00"));
    Ok(())
}

/// Returns the time of day of each slot that a warning names as not succeeded.
fn unfinished_in(warnings: &[String]) -> Vec<&str> {
    let unfinished = warnings.iter().filter(|warning| warning.contains("has not succeeded before the next one"));
    unfinished.filter_map(|warning| Some(&warning.split_once("slot=2021-11-27T")?.1[..5])).collect()
}

/// Its lock stays until its lease expires, and the others report the later slots meanwhile.
#[tokio::test(start_paused = true)]
async fn the_slot_of_a_killed_replica_is_named_once_although_later_ones_were_missed() -> TestResult {
    for replicas in [1, 3] {
        let etcd = etcd_at("03:00");
        let killed = etcd.session(3 * HOUR + 30 * MINUTE).await?;
        let _slot = killed.once("report").claim_every(HOUR)?.next().await?.ok_or("no slot")?;
        etcd.disconnect(&killed);
        let (begun, warnings) = run_for(&etcd, replicas, HOUR, 5 * HOUR + MINUTE, async |_| {}).await?;
        assert_eq!(begun, ["06:00", "07:00", "08:00"].map(time));
        assert_eq!(unfinished_in(&warnings), ["03:00"], "{warnings:?}");
        let missed: Vec<_> = warnings.iter().filter(|warning| !warning.contains("WARN")).collect();
        assert_eq!(missed, ["04:00-05:00", "05:00-06:00"]);
        assert_eq!(status(etcd.client().await?).await?.given_up(), Some(time("05:00")));
    }
    Ok(())
}

/// A slot that runs at most once is given up by its failure, which its replica logs.
#[tokio::test(start_paused = true)]
async fn a_long_run_that_fails_after_missed_slots_is_named_unless_it_was_given_up() -> TestResult {
    for (is_only_try, expected) in [(false, &["03:00"][..]), (true, &[])] {
        let etcd = etcd_at("03:00");
        let job = report(&etcd).await?;
        let job = if is_only_try { job.at_most_once() } else { job };
        let (_, slot) = job.claim_every(HOUR)?.next().await?.ok_or("no slot")?;
        sleep(3 * HOUR + MINUTE).await;
        slot.fail("no paper").await;
        job.run("2021-11-26", || async {}).await?;
        let (_, warnings) = run_for(&etcd, 2, HOUR, 2 * HOUR, async |_| {}).await?;
        assert_eq!(unfinished_in(&warnings), expected);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slot_without_tries_left_is_not_named_again_after_missed_slots() -> TestResult {
    let etcd = etcd_at("03:00");
    let failing = report(&etcd).await?.every(HOUR, CancellationToken::new(), async |_| Err("no paper"));
    assert!(timeout(10 * MINUTE, failing).await.is_err());
    let by_hand = etcd.session(DAY).await?.mutex("report").lock().await?;
    assert_eq!(run_for(&etcd, 2, HOUR, 2 * HOUR, async |_| {}).await?.1, ["04:00-05:00"]);
    by_hand.unlock().await?;
    assert_eq!(run_for(&etcd, 2, HOUR, MINUTE, async |_| {}).await?, (vec![time("05:00")], vec![]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_missed_slot_that_has_failed_by_hand_is_named_only_as_missed() -> TestResult {
    let etcd = etcd_at("03:00");
    run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?;
    sleep(3 * HOUR).await;
    report(&etcd).await?.claim("2021-11-27T05:00:00Z").await?.ok_or("no slot")?.fail("no paper").await;
    assert_eq!(run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?.1, ["04:00-06:00"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_longer_period_repeats_no_slot() -> TestResult {
    // Without a status, as after lost writes; and after a break in which all records have expired.
    for (has_status, pause) in [(true, SECOND), (false, SECOND), (true, 5 * HOUR)] {
        let etcd = etcd_at("00:00");
        assert_eq!(run_for(&etcd, 1, HOUR, 4 * HOUR + MINUTE, async |_| {}).await?.0.len(), 5);
        if !has_status {
            assert!(etcd.delete("~session/job/report"));
        }
        sleep(pause).await;
        let daily = run_for(&etcd, 2, DAY, DAY, async |_| {}).await?;
        assert_eq!(daily, (vec![time("00:00") + DAY], vec![]));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_shorter_period_is_due_sooner() -> TestResult {
    let etcd = etcd_at("05:30");
    run_for(&etcd, 1, DAY, MINUTE, async |_| {}).await?;
    assert_eq!(run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?, (vec![time("05:00")], vec![]));
    assert_eq!(status(etcd.client().await?).await?.next(), Some(time("06:00")));
    Ok(())
}

/// Each restart of etcd renews every lease.
#[tokio::test(start_paused = true)]
async fn records_end_although_etcd_restarts_more_often_than_they_are_kept() -> TestResult {
    let etcd = etcd_at("00:00");
    let job = report(&etcd).await?.keep(7 * DAY);
    for day in 0..30 {
        assert_eq!(job.run(format!("day {day}"), async || ()).await?, Some(()));
        sleep(DAY).await;
        etcd.restart();
    }
    let leases = etcd.client().await?.leases().await?.leases().len();
    assert!(leases <= 10, "{leases} leases for a week's records, the status and the session");
    assert_eq!(job.run("day 24", async || ()).await?, None);
    assert_eq!(job.run("day 23", async || ()).await?, Some(()));

    for _ in 0..9 {
        sleep(DAY).await;
        etcd.restart();
    }
    assert_eq!(Viewer::new(etcd.client().await?).job("report").await?, None);
    sleep(9 * DAY).await;
    assert_eq!(etcd.client().await?.leases().await?.leases().len(), 1, "an abandoned job leaves nothing");
    Ok(())
}

/// The test moves the record to a long lease, as if new leaders of etcd had renewed its own.
#[tokio::test]
async fn a_record_whose_lease_lives_on_is_deleted() -> TestResult {
    on_etcd(async |world: &World| {
        let job = world.session().await?.once("report").keep(SECOND);
        job.run("first", async || ()).await?;
        let record = world.client().get("~session/once/report/first", None).await?.take_kvs().pop();
        let lease = world.client().lease_grant(3_600, None).await?.id();
        if let Some(record) = record {
            world.client().put(record.key(), record.value(), Some(PutOptions::new().with_lease(lease))).await?;
            let mut slots = 0..;
            equals("its lease", false, async || {
                job.run(format!("{:?}", slots.next()), async || ()).await.expect("it runs");
                world.leases().await.contains(&lease)
            })
            .await;
        }
        revoke_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_slot_that_is_forgotten_has_all_its_tries_again() -> TestResult {
    on_etcd(async |world: &World| {
        let job = world.session().await?.once("report");
        let due = SystemTime::now() - HOUR;
        let id = humantime::format_rfc3339(due).to_string();
        for token in 1..=5 {
            bare_record(world.client(), &format!("try/report/{id}/{token}"), token).await?;
        }
        bare_record(world.client(), &format!("once/report/{id}"), 5).await?;
        assert!(soon("it is done", job.claim_at([due])?.next()).await?.is_none());
        equals("done", Some(id.clone()), async || Some(status(world.client()).await.ok()?.done()?.to_owned())).await;

        assert!(job.forget(&id).await?);
        assert_eq!(world.leases().await.len(), 2, "of the session and of the status");
        soon("it runs", job.claim_at([due])?.next()).await?.ok_or("no slot")?.1.done().await?;
        revoke_all(world).await
    })
    .await
}

/// Writes a record that has no time of expiry, and leaves the status as it is.
async fn bare_record(mut client: Client, key: &str, token: i64) -> TestResult {
    let lease = client.lease_grant(7_200, None).await?.id();
    let value = format!(r#"{{"at":1,"identity":"silent","token":{token}}}"#);
    client.put(format!("~session/{key}"), value, Some(PutOptions::new().with_lease(lease))).await?;
    Ok(())
}

/// Runs a slot as a replica does whose changes of the status are all lost. Returns whether it had not run.
async fn silent_run(session: &Session, due: SystemTime, length: Duration) -> TestResult<bool> {
    let id = humantime::format_rfc3339(due);
    let guard = session.mutex("report").lock().await?;
    let token = i64::from(guard.token());
    let client = session.client();
    let is_open = client.clone().get(format!("~session/once/report/{id}"), None).await?.kvs().is_empty();
    if is_open {
        bare_record(client.clone(), &format!("try/report/{id}/{token}"), token).await?;
        sleep(length).await;
        bare_record(client.clone(), &format!("once/report/{id}"), token).await?;
    }
    Ok(is_open)
}

#[tokio::test]
async fn no_slot_runs_twice_although_one_replica_writes_no_status() -> TestResult {
    on_etcd(async |world: &World| {
        let silent = world.session().await?;
        let normal = world.session().await?.once("report");
        for hours in 0..12 {
            let due = SystemTime::now() - (12 - hours) * HOUR;
            let normal_run = async || -> TestResult<bool> {
                let Some((_, slot)) = normal.claim_at([due])?.next().await? else { return Ok(false) };
                slot.done().await?;
                Ok(true)
            };
            let silent_run = async || silent_run(&silent, due, Duration::ZERO).await;
            let runs: [bool; 2] = match hours % 3 {
                0 => [silent_run().await?, normal_run().await?],
                1 => [normal_run().await?, silent_run().await?],
                _ => tokio::try_join!(silent_run(), normal_run())?.into(),
            };
            assert_ne!(runs[0], runs[1], "slot {hours}");
        }
        let records = world.client().get("~session/once/", Some(GetOptions::new().with_prefix())).await?;
        assert_eq!(records.count(), 12, "those without a time of expiry stay, however old they say they are");
        revoke_all(world).await
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_runs_without_a_status_is_neither_missed_nor_overdue() -> TestResult {
    let etcd = etcd_at("03:00");
    let silent = etcd.session(DAY).await?;
    let normal = async {
        sleep(MINUTE).await;
        run_for(&etcd, 2, HOUR, 100 * MINUTE, async |_| {}).await
    };
    let (_, ran) = tokio::try_join!(silent_run(&silent, time("03:00"), 90 * MINUTE), normal)?;
    assert_eq!(ran, (vec![time("04:00")], vec![]));

    sleep(20 * MINUTE).await;
    assert!(silent_run(&silent, time("05:00"), SECOND).await?);
    assert_eq!(run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?, (vec![], vec![]));
    let status = status(etcd.client().await?).await?;
    assert_eq!((status.done(), status.next()), (Some("2021-11-27T05:00:00Z"), Some(time("06:00"))));
    assert_eq!(status.last_try().map(|last| last.identity()), Some("silent"));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_status_that_is_garbage_is_replaced() -> TestResult {
    let etcd = etcd_at("03:00");
    etcd.client().await?.put("~session/job/report", [0xff, b'{'], None).await?;
    assert_eq!(Viewer::new(etcd.client().await?).job("report").await?, None);
    assert_eq!(run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?.0, [time("03:00")]);
    assert_eq!(status(etcd.client().await?).await?.next(), Some(time("04:00")));
    Ok(())
}

/// Under a paused clock, slots soon lie in the real future unless the date is set.
#[tokio::test(start_paused = true)]
async fn work_that_asks_how_late_it_is_passes_under_a_paused_clock() -> TestResult {
    let work = async |due: SystemTime| assert!(due.elapsed().is_ok());
    let (begun, _) = run_for(&etcd_at("12:00"), 2, DAY, 3 * DAY, work).await?;
    assert_eq!(begun, [0, 1, 2, 3].map(|days| time("00:00") + days * DAY));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_run_by_hand_hides_no_missed_slots() -> TestResult {
    let etcd = etcd_at("03:00");
    run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?;
    sleep(HOUR).await;
    // As `tenure once --keep 1s` does it.
    report(&etcd).await?.keep(SECOND).keep_success(DAY).run("by hand", || async {}).await?;
    sleep(3 * HOUR).await;
    assert_eq!(status(etcd.client().await?).await?.next(), Some(time("04:00")));
    assert_eq!(run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?.1, ["04:00-07:00"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_try_that_jeopardy_has_ended_is_not_blamed_on_a_later_shutdown() -> TestResult {
    let etcd = &etcd_at("03:00");
    let session = &etcd.session(10 * SECOND).await?;
    let shutdown = &CancellationToken::new();
    let schedule = session.once("report").grace(MINUTE).claim_every(HOUR)?;
    let running = schedule.run(shutdown.clone(), |slot| async move {
        etcd.disconnect(session);
        slot.ending().cancelled().await;
        etcd.reconnect(session);
        shutdown.cancel();
        session.health().wait_for(tenure::Health::is_safe).await.map(drop)
    });
    running.await?;
    let status = status(etcd.client().await?).await?;
    assert_eq!(status.last_try().ok_or("no try")?.error(), Some("renewals were failing"));
    Ok(())
}

/// The schedule dies after the slot of 03:00, and is back in that of 06:00.
#[tokio::test(start_paused = true)]
async fn a_slot_that_was_made_up_for_by_hand_is_not_missed() -> TestResult {
    let list = &["03:00", "04:00", "05:00", "06:00", "09:00"];
    for (times, by_hand, missed) in [
        (None, &["04:00", "05:00"][..], None),
        (None, &["04:00"], Some("05:00-06:00")),
        (None, &["05:00"], Some("04:00-05:00")),
        (None, &["04:30"], Some("04:00-06:00")),
        (Some(&list[..]), &["05:00", "04:00"], None),
        (Some(&list[..]), &["04:00"], Some("05:00-06:00")),
        (Some(&list[3..]), &["04:00", "05:00"], None),
    ] {
        let etcd = etcd_at("03:00");
        run_for(&etcd, 1, HOUR, MINUTE, async |_| {}).await?;
        sleep(3 * HOUR).await;
        let job = report(&etcd).await?;
        for slot in by_hand {
            job.run(format!("2021-11-27T{slot}:00Z"), || async {}).await?;
        }
        let mut schedule = match times {
            Some(times) => job.claim_at(times.iter().copied().map(time))?,
            None => job.claim_every(HOUR)?,
        };
        let log = logged(schedule.next()).await?;
        assert_eq!(missed_in(&log), missed.as_slice(), "{times:?} {by_hand:?}");
        assert_eq!(status(etcd.client().await?).await?.given_up(), missed.map(|slots| time(&slots[..5])));
    }
    Ok(())
}

/// The schedule has no gap at its start, and two later. At the second, etcd does not answer at first.
#[tokio::test(start_paused = true)]
async fn a_schedule_that_lives_on_looks_for_runs_by_hand_after_each_gap() -> TestResult {
    let etcd = etcd_at("03:00");
    let job = report(&etcd).await?;
    let mut schedule = job.claim_every(HOUR)?;
    schedule.next().await?.ok_or("no slot")?.1.done().await?;
    for (by_hand, stall) in [("04:00", Duration::ZERO), ("06:00", 3 * SECOND)] {
        sleep(2 * HOUR).await;
        job.run(format!("2021-11-27T{by_hand}:00Z"), || async {}).await?;
        etcd.freeze();
        let resume = async {
            sleep(stall).await;
            etcd.resume();
        };
        let (next, ()) = tokio::join!(schedule.next(), resume);
        next?.ok_or("no slot")?.1.done().await?;
        assert_eq!(status(etcd.client().await?).await?.given_up(), None, "{by_hand}");
    }
    Ok(())
}

/// Everybody who can open the page of `tenure serve` reads the status. The long error is cut inside of its password.
#[tokio::test(start_paused = true)]
async fn the_status_masks_the_user_and_password_of_a_url() -> TestResult {
    const ERROR: &str = "postgres://app:SECRET@db/bills has refused me@example.com";
    const MASKED: &str = "postgres://***@db/*** has refused me@example.com";
    let etcd = etcd_at("03:00");
    let job = report(&etcd).await?.at_most_once();
    let stored = async || -> TestResult<String> {
        let key = etcd.client().await?.get("~session/job/report", None).await?;
        assert!(!key.kvs()[0].value_str()?.contains("SEC"));
        Ok(status(etcd.client().await?).await?.last_try().and_then(|last| last.error()).ok_or("no error")?.to_owned())
    };

    job.clone().at([time("03:00")], CancellationToken::new(), async |_| Err(ERROR)).await?;
    assert_eq!(stored().await?, MASKED);

    let panics = async |_| -> TestResult { panic!("{ERROR}") };
    job.claim_at([time("03:10")])?.run(CancellationToken::new(), panics).await?;
    assert_eq!(stored().await?, format!("the work has panicked: {MASKED}"));

    let preface = " ".repeat(500 - "postgres://app:SEC".len());
    job.claim("2021-11-27").await?.ok_or("no slot")?.fail(format!("{preface}{ERROR}")).await;
    assert_eq!(stored().await?, format!("{preface}{MASKED}")[..500]);
    Ok(())
}
