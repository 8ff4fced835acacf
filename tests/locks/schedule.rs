//! Each slot of a schedule runs in one replica. `src/once/schedule/tests.rs` has clocks that differ and jump.

use std::assert_matches;
use std::cell::RefCell;
use std::future::pending;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::common::{TestResult, World, on_etcd, soon, until};
use crate::once::logged;
use futures_util::future::try_join_all;
use tenure::testing::FakeEtcd;
use tenure::{Error, Once, Viewer};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

async fn report(etcd: &FakeEtcd) -> tenure::Result<Once> {
    Ok(etcd.session(HOUR).await?.once("report"))
}

#[tokio::test]
async fn restarts_repeat_no_slot_and_make_up_for_the_last_one() -> TestResult {
    on_etcd(async |world: &World| {
        let (now, mut runs) = (SystemTime::now(), Vec::new());
        let times = [now - 3 * HOUR, now - 2 * HOUR, now - HOUR, now];
        for known in [1, 1, 4, 4] {
            let session = world.session().await?;
            let work = async |due| {
                runs.push(due);
                Ok::<_, Error>(())
            };
            soon("it ends", session.once("report").at(times[..known].to_vec(), CancellationToken::new(), work)).await?;
            session.close().await?;
        }
        assert_eq!(runs, [times[0], times[3]]);
        for lease in world.leases().await {
            world.client().lease_revoke(lease).await?;
        }
        Ok(())
    })
    .await
}

/// With the 7 days of other slots, a restart would repeat a monthly job.
#[tokio::test]
async fn a_slot_is_remembered_until_an_hour_after_the_next() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let (_, slot) = session.once("report").claim_every(720 * HOUR)?.next().await?.ok_or("no slot")?;
        slot.done().await?;
        session.close().await?;
        let status = world.client().get("~session/job/report", None).await?;
        world.client().lease_revoke(status.kvs()[0].lease()).await?;
        let leases = world.leases().await;
        assert_eq!(leases.len(), 2, "of the try and of the success");
        for lease in leases {
            assert_eq!(world.client().lease_time_to_live(lease, None).await?.granted_ttl(), 721 * 3_600);
            world.client().lease_revoke(lease).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn three_replicas_run_each_full_hour_once_and_go_on_after_an_outage() -> TestResult {
    let (etcd, shutdown, (ran, mut runs)) = (FakeEtcd::new(), CancellationToken::new(), mpsc::unbounded_channel());
    let mut replicas = Vec::new();
    for _ in 0..3 {
        let (job, ran) = (report(&etcd).await?, ran.clone());
        replicas.push(tokio::spawn(job.every(HOUR, shutdown.clone(), async move |due| ran.send(due))));
    }
    let first = runs.recv().await.ok_or("no run")?;
    assert_eq!(first.duration_since(UNIX_EPOCH)?.as_nanos() % HOUR.as_nanos(), 0);
    assert_eq!(runs.recv().await, Some(first + HOUR));
    sleep(HOUR - 10 * SECOND).await;
    etcd.kill();
    sleep(60 * SECOND).await;
    etcd.restart();
    assert_eq!([runs.recv().await, runs.recv().await], [Some(first + 2 * HOUR), Some(first + 3 * HOUR)]);
    shutdown.cancel();
    Ok(try_join_all(replicas).await?.into_iter().collect::<Result<(), _>>()?)
}

#[tokio::test(start_paused = true)]
async fn a_job_that_fails_goes_round_the_replicas_with_pauses_six_times() -> TestResult {
    let (etcd, due, begun, tries) =
        (FakeEtcd::new(), SystemTime::now() - HOUR, Instant::now(), RefCell::new(Vec::new()));
    etcd.latency(Duration::from_millis(1));
    let replica = async |index| {
        let work = async |_| {
            tries.borrow_mut().push((index, begun.elapsed().as_secs()));
            Err("the disk is full")
        };
        report(&etcd).await?.at([due], CancellationToken::new(), work).await
    };
    let log = logged(try_join_all((0..3).map(replica))).await?;
    let (replicas, seconds): (Vec<u8>, Vec<_>) = tries.take().into_iter().unzip();
    assert_eq!(seconds, [0, 1, 5, 21, 85, 341]);
    assert!(replicas.array_windows().all(|[one, next]| one != next), "{replicas:?}");
    let failure = format!(r#"slot="{}" error="the disk is full""#, humantime::format_rfc3339(due));
    assert!(log.matches(&failure).count() == 6 && log.contains("is given up"), "{log}");

    let mut once = report(&etcd).await?.at_most_once().claim_at([due + SECOND])?;
    assert!(once.next().await?.is_some() && once.next().await?.is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn slots_that_pass_during_a_long_run_are_skipped_but_the_last() -> TestResult {
    let etcd = FakeEtcd::new();
    let (mut slow, mut other) = (report(&etcd).await?.claim_every(HOUR)?, report(&etcd).await?.claim_every(HOUR)?);
    slow.next().await?.ok_or("no slot")?.1.done().await?;
    let (due, slot) = slow.next().await?.ok_or("no slot")?;
    let waiting = tokio::spawn(async move { other.next().await });
    sleep(3 * HOUR + HOUR / 2).await;
    drop(slot);
    assert_eq!(waiting.await??.ok_or("no slot")?.0, due + 3 * HOUR);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_run_that_loses_its_lock_or_is_shut_down_is_tried_again() -> TestResult {
    let (etcd, shutdown, due) = (FakeEtcd::new(), CancellationToken::new(), SystemTime::now() - HOUR);
    let (session, mut tries) = (etcd.session(HOUR).await?, Vec::new());
    let work = async |_| {
        tries.push(Instant::now());
        if tries.len() == 1 {
            assert!(etcd.expire(session.lease_id()));
        } else {
            shutdown.cancel();
        }
        pending::<Result<(), Error>>().await
    };
    session.once("report").grace(5 * SECOND).at([due], shutdown.clone(), work).await?;
    assert_eq!(tries[1].elapsed().as_secs(), 5);
    assert!(report(&etcd).await?.claim_at([due])?.next().await?.is_some());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_only_replica_tries_again_after_it_has_lost_its_lock_in_the_pause() -> TestResult {
    let (etcd, due) = (FakeEtcd::new(), SystemTime::now() - HOUR);
    let session = etcd.session(HOUR).await?;
    let mut schedule = session.once("report").claim_at([due])?;
    schedule.next().await?.ok_or("no slot")?.1.fail("the disk is full").await;
    let lose = async {
        // The pause takes a second.
        sleep(SECOND / 2).await;
        assert_eq!(session.mutex("report").queue().await.unwrap().len(), 1);
        assert!(etcd.expire(session.lease_id()));
    };
    let (second_try, ()) = tokio::join!(schedule.next(), lose);
    assert_eq!(second_try?.ok_or("the slot is not tried again")?.0, due);
    Ok(())
}

/// The status remembers only a success, so the record has to last for the whole period.
#[tokio::test(start_paused = true)]
async fn at_most_once_repeats_no_failed_slot_in_a_replica_that_starts_after_keep() -> TestResult {
    let etcd = FakeEtcd::new();
    etcd.set_date(UNIX_EPOCH);
    for due in [UNIX_EPOCH, UNIX_EPOCH + HOUR] {
        let mut schedule = report(&etcd).await?.at_most_once().keep(60 * SECOND).claim_every(HOUR)?;
        let (begun, slot) = schedule.next().await?.ok_or("no slot")?;
        assert_eq!(begun, due);
        slot.fail("the disk is full").await;
        sleep(HOUR - 10 * SECOND).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn bad_input_and_a_closed_session_are_errors_at_once() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(HOUR).await?;
    let job = session.once("report");
    for period in [Duration::ZERO, Duration::MAX] {
        assert_matches!(job.claim_every(period), Err(Error::InvalidOption { option: "period", .. }));
    }
    assert_matches!(job.claim_at(std::iter::repeat(UNIX_EPOCH)), Err(Error::InvalidOption { option: "times", .. }));
    assert_matches!(session.once("").claim_every(HOUR), Err(Error::InvalidName { .. }));
    assert!(job.claim_at([UNIX_EPOCH - HOUR])?.next().await?.is_none());
    session.close().await?;
    let (times, name) = ((1..).map(|hours| SystemTime::now() + hours * HOUR), String::from("owned"));
    let waiting =
        tokio::spawn(async move { job.at(times, CancellationToken::new(), async move |_| Err(name.clone())).await });
    assert_matches!(soon("it ends", waiting).await?, Err(Error::Closed));
    Ok(())
}

/// A cron expression for 30 February has no time. A list whose times have passed is no mistake.
#[tokio::test(start_paused = true)]
async fn a_schedule_without_any_time_ends_with_a_warning() -> TestResult {
    let job = report(&FakeEtcd::new()).await?;
    for (times, warns) in [(vec![], true), (vec![UNIX_EPOCH], false)] {
        let work = async |_| Ok::<_, Error>(());
        let log = logged(async { job.claim_at(times)?.run(CancellationToken::new(), work).await }).await?;
        assert_eq!(log.contains("WARN"), warns, "{log}");
        assert_eq!(log.contains(r#"a schedule has no times name="report""#), warns, "{log}");
    }
    Ok(())
}

/// As from `first.chain(second)`. Times can also repeat at the end of summer time, so none of this is an error.
#[tokio::test(start_paused = true)]
async fn a_schedule_warns_once_of_times_that_are_out_of_order() -> TestResult {
    let warning = |time| format!(r#"a schedule skips times that are out of order name="report" time={time}"#);
    for (hours, expected) in [
        (&[1, 3, 5, 2, 4, 6, 1][..], Some(warning("1970-01-01T02:00:00Z"))),
        // It has no name of its own.
        (&[1, -1], Some(warning("1970-01-01T00:00:00Z"))),
        (&[1, 2, 2, 2, 3], None),
    ] {
        let time = |hour: &i32| if *hour < 0 { UNIX_EPOCH - HOUR } else { UNIX_EPOCH + hour.unsigned_abs() * HOUR };
        let etcd = FakeEtcd::new();
        let (job, present) = (report(&etcd).await?, SystemTime::now() - HOUR);
        let mut runs = Vec::new();
        let work = async |due| {
            runs.push(due);
            Ok::<_, Error>(())
        };
        let log = logged(job.at(hours.iter().map(time).chain([present]), CancellationToken::new(), work)).await?;
        let warnings: Vec<_> = log.lines().filter(|line| line.contains("WARN")).collect();
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{log}");
        assert!(expected.is_none_or(|expected| warnings[0].ends_with(&expected)), "{log}");
        assert_eq!(runs, [present]);
    }
    Ok(())
}

/// A schedule that waits wakes up at the end of each slot, to report it.
#[tokio::test(start_paused = true)]
async fn a_waiting_schedule_keeps_its_place_while_slots_pass() -> TestResult {
    let etcd = FakeEtcd::new();
    let mutex = etcd.session(HOUR).await?.mutex("report");
    let held = mutex.lock().await?;
    let mut schedule = report(&etcd).await?.claim_every(10 * SECOND)?;
    let claiming = tokio::spawn(async move { schedule.next().await });
    until("it waits", async || mutex.queue().await.unwrap().len() == 2).await;
    let _later = mutex.enqueue().await?;
    sleep(25 * SECOND).await;
    held.unlock().await?;
    assert!(soon("it comes before the later caller", claiming).await??.is_some());
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum ShortForm {
    Every,
    At,
}

/// Runs the first slot until the shutdown, and returns whether it is done. If not, the next replica gets it at once.
async fn is_done(
    form: ShortForm,
    grace: Duration,
    work: impl AsyncFn(&CancellationToken) -> Result<(), &'static str>,
) -> TestResult<bool> {
    let (etcd, shutdown) = (FakeEtcd::new(), CancellationToken::new());
    etcd.set_date(UNIX_EPOCH);
    let job = report(&etcd).await?.grace(grace);
    let work = async |_| work(&shutdown).await;
    match form {
        ShortForm::Every => job.every(HOUR, shutdown.clone(), work).await?,
        ShortForm::At => job.at([UNIX_EPOCH], shutdown.clone(), work).await?,
    }
    let status = Viewer::new(etcd.client().await?).job("report").await?.ok_or("no status")?;
    let begun = Instant::now();
    let runs_again = report(&etcd).await?.claim_at([UNIX_EPOCH])?.next().await?.is_some();
    assert!(begun.elapsed() < SECOND, "the shutdown uses up no try");
    assert_eq!(status.done().is_none(), runs_again);
    Ok(!runs_again)
}

/// Another task cancels the token while the work is at its third page.
fn cancel_soon(shutdown: &CancellationToken) {
    let shutdown = shutdown.clone();
    tokio::spawn(async move {
        sleep(SECOND * 5 / 2).await;
        shutdown.cancel();
    });
}

#[tokio::test(start_paused = true)]
async fn without_a_grace_period_ok_after_the_shutdown_is_no_success() -> TestResult {
    let stops_half_way = async |shutdown: &CancellationToken| {
        cancel_soon(shutdown);
        shutdown.run_until_cancelled(sleep(10 * SECOND)).await;
        Ok(())
    };
    let computes_meanwhile = async |shutdown: &CancellationToken| {
        std::thread::scope(|scope| drop(scope.spawn(|| shutdown.cancel())));
        Ok(())
    };
    for form in [ShortForm::Every, ShortForm::At] {
        assert!(!is_done(form, Duration::ZERO, stops_half_way).await?, "{form:?}");
        assert!(!is_done(form, Duration::ZERO, computes_meanwhile).await?, "{form:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn work_that_finishes_in_the_grace_period_is_done_unless_it_fails() -> TestResult {
    for form in [ShortForm::Every, ShortForm::At] {
        for result in [Ok(()), Err("it has stopped early")] {
            let work = async |shutdown: &CancellationToken| {
                cancel_soon(shutdown);
                sleep(10 * SECOND).await;
                result
            };
            assert_eq!(is_done(form, 60 * SECOND, work).await?, result.is_ok(), "{form:?}");
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn work_that_cancels_the_shutdown_itself_is_done_without_a_grace_period() -> TestResult {
    for form in [ShortForm::Every, ShortForm::At] {
        for needs_last_poll in [false, true] {
            let work = async |shutdown: &CancellationToken| {
                sleep(SECOND).await;
                shutdown.cancel();
                if needs_last_poll {
                    yield_now().await;
                }
                Ok(())
            };
            assert!(is_done(form, Duration::ZERO, work).await?, "{form:?}, {needs_last_poll}");
        }
    }
    Ok(())
}
