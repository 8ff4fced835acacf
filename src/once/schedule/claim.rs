//! Finds out what became of the slot of a window, and begins its next try.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::error::{Error, Result};
use crate::guard::Guard;
use crate::lock::tries::LEAST_ANSWER_TIMEOUT;
use crate::once::Once;
use crate::once::date::Date;
use crate::once::dated::RETENTION;
use crate::once::expiry::RecordValue;
use crate::once::records::{JobRecords, read_status};
use crate::once::slot::{Counts, Slot, until_answered};
use crate::once::status::{JobStatus, JobTry};
use crate::once::times::Window;
use crate::token::FencingToken;

/// The seconds before each try of a slot.
pub(super) const PAUSES: [u64; 6] = [0, 1, 4, 16, 64, 256];

/// A slot gets so many tries even if their pauses have to be shortened.
const LEAST_TRIES: usize = 5;

/// From this period on, a slot that has run is remembered by default as long as a dated one. So a run by hand can make
/// up for a missed slot, and repeats no other. Shorter periods would leave too many leases.
const LONG_PERIOD: Duration = Duration::from_hours(12);

/// Returns whether the slot of `window` has run, and tells the status, which may have missed that run.
///
/// It has also run if a later slot within the window has. The job then had a shorter period, and shorter records.
pub(super) async fn has_run(job: &Once, window: Window) -> Result<bool> {
    let records = job.records()?;
    let from = Date::from(window.due);
    let before = window.next.map_or(from.plus(Duration::from_nanos(1)), Date::from);
    let mut success = None;
    if let Some((due, record)) = records.between(from, before).await?.pop_last() {
        // Other records say only that the work has begun.
        success =
            RecordValue::of(&record).filter(|_| job.counts == Counts::FromSuccess).map(|value| try_of(due, &value));
    } else {
        let status = read_status(&records.core, &records.name, records.now().into()).await?;
        let done = status.and_then(|status| Date::of_slot(status.done()?));
        if !done.is_some_and(|done| (from..before).contains(&done)) {
            return Ok(false);
        }
    }
    records
        .publish(move |status, now| {
            if let Some(success) = &success {
                status.end(success);
            }
            status.pass(window, now)
        })
        .await;
    Ok(true)
}

/// Returns the slots before `window` that have run, although the status takes them for missed. A run by hand cannot
/// move the status on, since it does not know when the next slot is due.
pub(super) async fn made_up(records: &JobRecords, window: Window) -> Result<BTreeSet<Date>> {
    let status = read_status(&records.core, &records.name, records.now().into()).await?;
    let Some(status) = status else { return Ok(BTreeSet::new()) };
    let Some(next) = status.next().filter(|next| *next < window.due) else { return Ok(BTreeSet::new()) };
    let missed = Date::from(next)..Date::from(window.due);
    let mut slots: BTreeSet<_> = records.between(missed.start, missed.end).await?.into_keys().collect();
    // The status can outlast the record.
    slots.extend(status.done().and_then(Date::of_slot).filter(|done| missed.contains(done)));
    Ok(slots)
}

/// Returns the try that has written a record. The record does not say when it began.
fn try_of(due: Date, record: &RecordValue) -> JobTry {
    let at = record.written();
    JobTry::new(&due.to_string(), &record.identity, FencingToken(record.token), at).ending(at, None)
}

/// Tells the status that the time of `window` has ended while this replica waited for the lock.
pub(super) async fn leave(job: &Once, window: Window) -> Result<()> {
    let records = job.records()?;
    if matches!(has_run(job, window).await, Ok(true)) {
        return Ok(());
    }
    // A try has a record even if its change of the status was lost.
    match records.tries(&window.slot()).await {
        Ok(tries) if !tries.is_empty() => records.publish(move |status, now| status.pass(window, now)).await,
        _ => reach(&records, window).await,
    }
    Ok(())
}

/// Tells the status that the time of all slots before `window` is over.
pub(super) async fn reach(records: &JobRecords, window: Window) {
    records.publish(move |status, now| status.reach(window, now)).await;
}

/// Tells the status that the slots of these windows have run.
pub(super) async fn pass(records: &JobRecords, windows: Vec<Window>) {
    if windows.is_empty() {
        return;
    }
    let change = move |status: &mut JobStatus, now| {
        let mut lapses = Vec::new();
        for window in &windows {
            lapses.extend(status.pass(*window, now));
        }
        lapses
    };
    records.publish(change).await;
}

/// Begins the next try of a slot under the job's lock. Returns `None` if the slot has run, or has no tries left. Its
/// records are kept for at least `keep` after its window.
pub(super) async fn next_try(job: &Once, guard: Guard, window: Window, keep: Duration) -> Result<Option<Slot>> {
    if guard.run(until_answered(guard.session().core(), || has_run(job, window))).await?? {
        return Ok(None);
    }
    let records = job.records()?;
    let id = window.slot();
    let keep = window.length().saturating_add(keep);
    let is_like_dated = job.keep.is_none() && window.length() >= LONG_PERIOD;
    let keep_done =
        if is_like_dated { keep.max(Date::from(window.due).plus(RETENTION).since(records.now())) } else { keep };
    if job.counts == Counts::FromStart {
        return job.open(guard, &id, keep_done, Some(window)).await.map(Some);
    }
    let tries = guard.run(until_answered(guard.session().core(), || records.tries(&id))).await??.len();
    let Some(pause) = pause_after(tries, window) else {
        tracing::error!(name = guard.name(), slot = id, tries, "a slot has failed too often, and is given up");
        records
            .publish(move |status, now| {
                status.give_up(window);
                status.pass(window, now)
            })
            .await;
        return Ok(None);
    };
    if tries >= LEAST_TRIES {
        tracing::info!(name = guard.name(), slot = id, ?pause, "a slot gets its last try after a pause");
    }
    guard.run(sleep(pause)).await?;
    let slot = job.open(guard, &id, keep_done, Some(window)).await?;
    slot.write(&try_key(&slot)?, keep).await?;
    Ok(Some(slot))
}

/// Returns the pause after so many `tries`, or `None` if no further one follows.
fn pause_after(tries: usize, window: Window) -> Option<Duration> {
    let pause = Duration::from_secs(*PAUSES.get(tries)?);
    let longest = window.length() / 10;
    (tries < LEAST_TRIES || pause <= longest).then(|| pause.min(longest))
}

/// Otherwise a rolling update would use up all tries of a long job. If etcd does not answer soon, the try counts.
pub(super) async fn give_try_back(slot: &Slot) -> Result<()> {
    let key = try_key(slot)?;
    let giving_back = async {
        for record in slot.records.tries(slot.id()).await? {
            if record.key() == key.as_bytes() {
                slot.records.discard(&record).await?;
            }
        }
        Ok::<_, Error>(())
    };
    let _ =
        tokio::join!(timeout(LEAST_ANSWER_TIMEOUT, giving_back), slot.report(Some("the shutdown has interrupted it")));
    Ok(())
}

fn try_key(slot: &Slot) -> Result<String> {
    Ok(format!("{}{}", slot.records.tries_prefix(slot.id())?, slot.token()))
}
