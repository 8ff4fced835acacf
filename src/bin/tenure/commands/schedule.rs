//! `tenure once --every`: runs the command for each slot that this machine gets.

use std::path::Path;

use rustix::process::Signal;
use tenure::{Schedule, Session};

use crate::failure::{Exit, Failure};
use crate::options::HoldOptions;
use crate::output::Output;
use crate::process::cut_off::safe_or_warn;
use crate::process::held::{Hold, SlotRules};
use crate::process::run;
use crate::process::signals::Signals;

/// Runs until a signal ends it. A command that fails or loses its lock does not.
pub(crate) async fn follow(
    session: &Session,
    mut schedule: Schedule<'_>,
    rules: SlotRules,
    options: &HoldOptions,
    lease_dir: Option<&Path>,
    signals: &mut Signals,
    output: Output,
) -> Result<Exit, Failure> {
    loop {
        let (slot, hold) = tokio::select! {
            biased;
            signal = signals.ending() => return Ok(Exit::by(signal)),
            next = next(session, &mut schedule, rules, output) => next?,
        };
        let name = hold.name().to_owned();
        match run::command(session, hold, options, lease_dir, || (), signals, output).await {
            Ok(Exit::SUCCESS) => {}
            Ok(exit) => output.note(format_args!("{name}: slot {slot} has failed with exit code {}", exit.code())),
            Err(failure) => output.note(format_args!("{} (slot {slot})", failure.message)),
        }
        if let Some(signal) = signals.told_to_end().or(signals.command_interrupted.then_some(Signal::INT)) {
            return Ok(Exit::by(signal));
        }
        // A signal that is noticed late ends the schedule, too.
        signals.command_ended = None;
    }
}

/// Waits for a slot that can begin. Returns its name and its hold.
async fn next(
    session: &Session,
    schedule: &mut Schedule<'_>,
    rules: SlotRules,
    output: Output,
) -> tenure::Result<(String, Hold)> {
    loop {
        let (_, slot) = schedule.next().await?.expect("a period has no last slot");
        let id = slot.id().to_owned();
        let hold = Hold::Slot(slot, rules);
        if safe_or_warn(&hold, session, output).await.is_ok() {
            return Ok((id, hold));
        }
    }
}
