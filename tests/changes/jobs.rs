//! A job moves, or gets a longer period.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tenure::{JobStatus, Viewer};
use tokio::process::Command;

use self::Trigger::*;
use crate::common::command::{Running, tenure};
use crate::common::{TestResult, World, soon, until};

#[derive(Clone, Copy, Debug)]
enum Trigger {
    /// With a period in seconds.
    Schedule(u64),
    Crontab,
}

/// No test sees its next slot.
const RARELY: Trigger = Schedule(99 * 365 * 24 * 60 * 60);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Job {
    namespace: &'static str,
    name: &'static str,
    trigger: Trigger,
}

pub(crate) const REPORT: Job = Job { namespace: "", name: "prod/report", trigger: RARELY };
pub(crate) const INVOICE: Job = Job { name: "invoice", trigger: Crontab, ..REPORT };
const IN_NAMESPACE: Job = Job { namespace: "prod/", name: "report", ..REPORT };

impl Job {
    fn present_slot(self) -> String {
        let Schedule(period) = self.trigger else { return "today".to_owned() };
        let due = UNIX_EPOCH.elapsed().unwrap().as_secs() / period * period;
        humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(due)).to_string()
    }

    fn command(self, world: &World, args: &[&str]) -> Command {
        let mut command = tenure(world, &["once", "--quiet", "--dial-timeout=60s", self.name]);
        if !self.namespace.is_empty() {
            command.args(["--namespace", self.namespace]);
        }
        command.args(args);
        command
    }

    /// Each run prints its slot.
    fn start(self, world: &World) -> TestResult<Running> {
        let when = match self.trigger {
            Schedule(period) => ["--every".to_owned(), period.to_string()],
            Crontab => ["--keep=7d".to_owned(), self.present_slot()],
        };
        Running::start(self.command(world, &[&when[0], &when[1], "--at-most-once", "--", "printenv", "TENURE_SLOT"]))
    }

    async fn status(self, world: &World) -> Option<JobStatus> {
        Viewer::new(world.client()).namespace(self.namespace).job(self.name).await.unwrap()
    }

    /// Starts the job, and stops it when it has run or skipped the present slot. Returns the slots that it has run.
    pub(crate) async fn run(self, world: &World) -> TestResult<Vec<String>> {
        let (slot, started) = (self.present_slot(), SystemTime::now());
        let mut running = self.start(world)?;
        if let Schedule(_) = self.trigger {
            let is_settled = |status: JobStatus| {
                let has_ended = status.last_try().is_some_and(|last| last.ended().is_some());
                has_ended && status.next() > Some(started)
            };
            until(&format!("{self:?} passes {slot}"), async || self.status(world).await.is_some_and(is_settled)).await;
            stop(&mut running).await?;
        } else {
            running.ends_with(0).await?;
        }
        let mut slots = Vec::new();
        while let Some(slot) = soon("its output", running.lines.next_line()).await? {
            slots.push(slot);
        }
        Ok(slots)
    }

    async fn delete_status(self, world: &World) -> TestResult {
        world.client().delete(format!("{}~session/job/{}", self.namespace, self.name), None).await?;
        assert!(self.status(world).await.is_none());
        Ok(())
    }

    pub(crate) async fn record(self, world: &World) -> TestResult {
        Running::start(self.command(world, &["--again", "--keep=100y", &self.present_slot(), "--", "true"]))?
            .ends_with(0)
            .await
    }
}

async fn stop(schedule: &mut Running) -> TestResult {
    schedule.signal("-TERM").await?;
    schedule.ends_with(143).await
}

#[tokio::test]
#[ignore = "long"]
async fn a_moved_job_repeats_its_slot_unless_that_is_recorded() -> TestResult {
    let world = &World::start().await?;
    let others = [IN_NAMESPACE, Job { name: "renamed", ..REPORT }, Job { trigger: Crontab, ..REPORT }];
    for (old, new) in others.into_iter().flat_map(|other| [(REPORT, other), (other, REPORT)]) {
        for is_recorded in [true, false] {
            assert_eq!(old.run(world).await?, [old.present_slot()]);
            if let Schedule(_) = old.trigger {
                old.delete_status(world).await?;
            }
            if is_recorded {
                new.record(world).await?;
            }
            assert_eq!(new.run(world).await?.is_empty(), is_recorded, "from {old:?} to {new:?}");
            let next = new.status(world).await.ok_or("no status")?.next();
            assert_eq!(next.is_some(), matches!(new.trigger, Schedule(_)), "only a schedule can become overdue");
            world.client().delete("", Some(etcd_client::DeleteOptions::new().with_all_keys())).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_moved_schedule_repeats_nothing_if_it_starts_when_the_next_slot_is_due() -> TestResult {
    let world = &World::start().await?;
    let mut slots = Vec::new();
    for job in [REPORT, IN_NAMESPACE, REPORT].map(|job| Job { trigger: Schedule(2), ..job }) {
        until("the next slot is due", async || slots.last() < Some(&job.present_slot())).await;
        slots.extend(job.run(world).await?);
        job.delete_status(world).await?;
    }
    assert!(slots.len() >= 3 && slots.is_sorted_by(|earlier, later| earlier < later), "{slots:?}");
    Ok(())
}

/// Returns for how many days the record of the invoice stays.
async fn days_kept(world: &World) -> TestResult<i64> {
    let record = world.client().get("~session/once/invoice/today", None).await?;
    Ok(world.client().lease_time_to_live(record.kvs()[0].lease(), None).await?.ttl() / (24 * 60 * 60))
}

#[tokio::test]
async fn a_longer_keep_counts_only_when_the_slot_is_recorded_again() -> TestResult {
    let world = &World::start().await?;
    assert_eq!(INVOICE.run(world).await?, ["today"]);
    Running::start(INVOICE.command(world, &["--keep=100y", "today", "--", "false"]))?.ends_with(0).await?;
    assert!(days_kept(world).await? <= 7);
    INVOICE.record(world).await?;
    assert!(days_kept(world).await? > 99 * 365);
    assert!(INVOICE.run(world).await?.is_empty());
    Ok(())
}

/// A job is overdue a minute after the time that its status has for the next slot.
#[tokio::test]
async fn after_a_longer_period_one_restart_corrects_the_status_and_repeats_nothing() -> TestResult {
    let world = &World::start().await?;
    let often = Job { trigger: Schedule(1), ..REPORT };
    let in_an_hour = SystemTime::now() + Duration::from_hours(1);
    let has_long_period = async || REPORT.status(world).await.and_then(|status| status.next()) > Some(in_an_hour);
    often.run(world).await?;
    let mut new = REPORT.start(world)?;
    until("the new replica has passed its slot", has_long_period).await;

    let mut old = often.start(world)?;
    old.line().await?;
    until("an old replica has had the last word", async || !has_long_period().await).await;
    stop(&mut old).await?;
    stop(&mut new).await?;
    assert!(!has_long_period().await);

    let mut restarted = REPORT.start(world)?;
    until("the status is right", has_long_period).await;
    stop(&mut restarted).await?;
    assert_eq!([new.lines.next_line().await?, restarted.lines.next_line().await?], [None, None]);
    Ok(())
}
