//! Runs the command while the lock is held.

use std::ffi::OsString;
use std::io;
use std::mem::DropGuard;
use std::path::Path;
use std::sync::Arc;

use futures_util::{FutureExt as _, TryFutureExt as _};
use rustix::process::Signal;
use tenure::{Error, Loss, Session};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use super::cut_off::warn_on_drop;
use super::descendants::Descendants;
use super::ending::EndCause;
use super::gate::Gate;
use super::held::Hold;
use super::job::Job;
use super::kill_helper::KillHelper;
use super::signals::Signals;
use super::under_hold::UnderHold;
use super::watchdog::{Escalation, KILL_MARGIN, Watchdog, WatchdogConfig};
use super::{launcher, lease_lock, revision};
use crate::failure::{Exit, Failure, LOST, OTHER, UNREACHABLE};
use crate::options::{HoldOptions, OnRevocation};
use crate::output::{HoldEvent, Output};

/// Runs the command, and releases the hold. Calls `on_end` as soon as the command itself has ended.
pub(crate) async fn command(
    session: &Session,
    hold: Hold,
    options: &HoldOptions,
    lease_dir: Option<&Path>,
    on_end: impl Fn(),
    signals: &mut Signals,
    output: Output,
) -> Result<Exit, Failure> {
    let warning = warn_on_drop(&hold, output);
    let prepared = tokio::select! {
        // What arrives before the command begins is not for the command.
        biased;
        signal = signals.ending() => return not_started(hold, Ok(Exit::by(signal))).await,
        prepared = prepare(session, &hold, options, lease_dir, output) => prepared,
    };
    let prepared = match prepared {
        Ok(prepared) => prepared,
        // A signal for the whole group ends a helper that is not ready, and that may be noticed first.
        Err(failure) => {
            let signal = signals.read_told_to_end().await;
            return not_started(hold, signal.map(Exit::by).ok_or(failure)).await;
        }
    };
    output.hold_aside(HoldEvent::Held, &hold);
    let hold = Arc::new(hold);
    let ended = watch(session, &hold, options, prepared, on_end, signals, output).await?;
    let hold = Arc::into_inner(hold).expect("the watchdog has ended, and nobody else has the hold");

    if ended.was_lost {
        return Ok(after_loss(&hold, &ended, output).await);
    }

    if !ended.was_told_to_end {
        DropGuard::dismiss(warning);
    }

    let mut exit = ended.exit;
    // Well-behaved programs return 0 after SIGTERM, however much work is left.
    if exit == Exit::SUCCESS && ended.was_told_to_end {
        let received = signals.told_to_end();
        if matches!(hold, Hold::Slot(..)) || received.is_none() {
            output
                .note(format_args!("{}: the command was told to end, so its run does not count as done", hold.name()));
            exit = received.map_or(Exit::Code(LOST), Exit::by);
        }
    }

    match hold {
        Hold::Slot(slot, _) if exit != Exit::SUCCESS => {
            let preface = if ended.was_told_to_end { "the command was told to end: " } else { "" };
            slot.fail(format!("{preface}exit code {}", exit.code())).await;
            Ok(exit)
        }
        // Two preferred candidates whose commands fail would otherwise resign for each other for ever.
        Hold::Ranked(term, _) if !ended.was_told_to_end => release(Hold::Leadership(term), exit, signals, output).await,
        hold => release(hold, exit, signals, output).await,
    }
}

/// Reports the loss, and returns how this process ends. Another process may hold by now, so the command's own exit code
/// counts only if the command had failed before the deadline passed.
async fn after_loss(hold: &Hold, ended: &Outcome, output: Output) -> Exit {
    let name = hold.name();
    let loss = timeout(2 * KILL_MARGIN, hold.lost()).await.ok();
    match loss {
        Some(loss) => output.hold_aside(HoldEvent::Lost(loss), hold),
        None => output.note(format_args!("{name}: renewed just after the command was killed")),
    }
    if !ended.has_failed_in_time {
        return Exit::Code(LOST);
    }
    output.note(format_args!("{name}: the command has failed; killed the processes that it has left"));
    if matches!(loss, None | Some(Loss::Expired | Loss::Refused)) { ended.exit } else { Exit::Code(LOST) }
}

/// Tells the status of a job why its command has not started, and passes that `outcome` on.
async fn not_started(hold: Hold, outcome: Result<Exit, Failure>) -> Result<Exit, Failure> {
    if let Hold::Slot(slot, _) = hold {
        let why = match &outcome {
            Ok(exit) => format!("told to end before the command started: exit code {}", exit.code()),
            Err(failure) => failure.message.clone(),
        };
        slot.fail(why).await;
    }
    outcome
}

/// Releases the hold after a command that has ended as `exit` says. Returns how this process ends.
async fn release(hold: Hold, exit: Exit, signals: &mut Signals, output: Output) -> Result<Exit, Failure> {
    let name = hold.name().to_owned();
    let records = matches!(hold, Hold::Slot(..));
    let (why, exit) = tokio::select! {
        biased;
        released = hold.release() => match released {
            Ok(()) => return Ok(exit),
            // etcd says that the hold had ended. Somebody else may have worked beside the command.
            Err(error @ Error::Lost(Loss::Deleted | Loss::Revoked | Loss::Rewound)) => {
                (error.to_string(), Exit::Code(LOST))
            }
            Err(error) => (error.to_string(), exit),
        },
        signal = signals.ending() => ("interrupted".to_owned(), exit.interrupted_by(signal)),
    };
    if !records {
        output.note(format_args!("{name}: the command has ended, but the lock was not released: {why}"));
        return Ok(exit);
    }
    let preface = "the command has ended, but this is not recorded, so the slot may run again";
    let failure = Failure::new(LOST, format_args!("{name}: {preface}: {why}"));
    if exit == Exit::by(Signal::INT) {
        output.failure(&failure);
        return Ok(exit);
    }
    Err(failure)
}

/// What has to be there before the command starts.
struct Prepared<'a> {
    descendants: Descendants,
    kill_helper: KillHelper,
    lease_dir: Option<&'a Path>,
    etcdctl_revision: Option<i64>,
}

/// Starts the helper, so that the command never runs without a process that can kill it, and meanwhile finds the value
/// of `ETCD_LOCK_REV`. That takes time, so the hold is checked again.
async fn prepare<'a>(
    session: &Session,
    hold: &Hold,
    options: &HoldOptions,
    lease_dir: Option<&'a Path>,
    output: Output,
) -> Result<Prepared<'a>, Failure> {
    let descendants = Descendants::marked();
    let lock = lease_lock::take(lease_dir, hold.lease()).map_err(cannot_start("a process"))?;
    let unstarted = format!("{}: the command has not started", hold.name());
    let unread = |error| match error {
        Error::Lost(_) => Failure::of(&unstarted, &error),
        Error::Unknown => {
            Failure::new(UNREACHABLE, format_args!("{unstarted}: etcd did not answer the read for ETCD_LOCK_REV"))
        }
        _ => Failure::of(&format!("{unstarted}: the read for ETCD_LOCK_REV has failed"), &error),
    };
    let (etcdctl_revision, kill_helper) = tokio::try_join!(
        revision::of_etcdctl(hold, options.quiet, output).map_err(unread),
        KillHelper::start(&descendants, lock).map_err(cannot_start("a process")),
    )?;
    hold.safe(session).await.map_err(|loss| Failure::of(&unstarted, &loss.into()))?;
    Ok(Prepared { descendants, kill_helper, lease_dir, etcdctl_revision })
}

/// Starts the launcher, which becomes the command when the gate opens.
fn start<'a>(
    under: UnderHold<'a>,
    command: &[OsString],
    lease_dir: Option<&Path>,
    etcdctl_revision: Option<i64>,
    descendants: Descendants,
) -> io::Result<(Job<'a>, Gate)> {
    let hold = under.hold;
    let token = hold.token().to_string();
    let lease = format!("{:x}", hold.lease());
    let env = [
        ("TENURE_NAME", hold.name()),
        ("TENURE_KEY", hold.key()),
        ("TENURE_TOKEN", &token),
        ("TENURE_LEASE", &lease),
        ("ETCD_LOCK_KEY", hold.key()),
    ];
    let own = match hold {
        Hold::Number(number) => Some(("TENURE_NUMBER", number.get().to_string())),
        Hold::Slot(slot, _) => Some(("TENURE_SLOT", slot.id().to_owned())),
        Hold::PlainLock(..) | Hold::Lock(_) | Hold::Leadership(_) | Hold::Ranked(..) => None,
    };
    let (gate, launchers_end) = Gate::new()?;
    let mut command = launcher::command(command, &descendants, Some(&launchers_end))?;
    // Scripts from `etcdctl lock` fence with it. So it is exactly etcdctl's, or not set: not even by an outer lock.
    match etcdctl_revision {
        Some(revision) => command.env("ETCD_LOCK_REV", revision.to_string()),
        None => command.env_remove("ETCD_LOCK_REV"),
    };
    let _lock = lease_lock::inheritable(lease_dir, hold.lease())?;
    let job = Job::start(command.envs(env).envs(own), descendants, Some(under))?;
    Ok((job, gate))
}

fn cannot_start(what: &str) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(OTHER, format_args!("cannot start {what}: {error}"))
}

/// How a command has ended.
struct Outcome {
    /// How this process ends, unless the hold was lost.
    exit: Exit,
    /// It has returned an exit code but 0 by itself, while the hold was valid.
    has_failed_in_time: bool,
    was_lost: bool,
    was_told_to_end: bool,
}

/// Runs the command until it has ended by itself or by the watchdog.
async fn watch(
    session: &Session,
    hold: &Arc<Hold>,
    options: &HoldOptions,
    Prepared { descendants, kill_helper, lease_dir, etcdctl_revision }: Prepared<'_>,
    on_end: impl Fn(),
    signals: &mut Signals,
    output: Output,
) -> Result<Outcome, Failure> {
    let under = UnderHold { hold, ttl: session.ttl(), kill_after: options.kill_after, is_quiet: options.quiet, output };
    let (mut job, gate) =
        start(under, &options.command, lease_dir, etcdctl_revision, descendants).map_err(cannot_start("a process"))?;

    // The watchdog has its own thread, so it meets the deadline even if this runtime stalls.
    let (escalations, mut done) = unbounded_channel();
    let watch = WatchdogConfig {
        hold: hold.clone(),
        processes: job.processes.clone(),
        kill_helper,
        ttl: session.ttl(),
        on_jeopardy: options.on_jeopardy,
        escalations,
    };
    let watchdog = Watchdog::start(watch, gate).map_err(cannot_start("a thread"))?;

    // Wait for the command, and then for the processes that it has left behind. The hold has to cover both.
    let mut lost = hold.lost().fuse();
    let mut requested = hold.revocation_requested().fuse();
    let mut outranked = Box::pin(output.when_outranked(hold).fuse());
    let note_sigterm = |has_failed| {
        let whom = if has_failed { "the processes that the command has left" } else { "the command" };
        output.note(format_args!("{}: the lease cannot be renewed, sending SIGTERM to {whom}", hold.name()));
    };
    let mut runs = true;
    let mut has_failed_in_time = false;
    loop {
        let step = async {
            if runs {
                return job.command_ended(signals).await;
            }
            job.rest_ended(signals).await;
            Ok(())
        };
        tokio::select! {
            ended = step => {
                ended?;
                if !runs {
                    break;
                }
                runs = false;
                has_failed_in_time = job.end_cause() == Some(EndCause::Failure) && hold.is_valid();
                on_end();
            }
            asked = &mut requested => {
                output.revocation(hold, &asked);
                if options.on_revocation == OnRevocation::Term {
                    job.tell(Signal::TERM);
                }
            }
            () = &mut outranked => job.tell(Signal::TERM),
            _ = &mut lost => watchdog.wake(),
            Some(escalation) = done.recv() => match escalation {
                Escalation::Nothing => {}
                Escalation::Asked => note_sigterm(has_failed_in_time),
                // The watchdog has done so before. This reports a failure.
                Escalation::Killed => job.tell(Signal::KILL),
            },
        }
    }

    // No process may go on beside the next holder.
    let was_lost = !hold.is_valid();
    let escalation = watchdog.stop();
    let was_lost = was_lost || escalation == Escalation::Killed;
    if was_lost {
        job.processes.kill();
    }
    // A process can end so soon after SIGTERM that the loop misses the report.
    if done.try_recv() == Ok(Escalation::Asked) {
        note_sigterm(has_failed_in_time);
    }

    // If we have cut the work short, the exit code has to say so.
    let was_told = job.processes.end_request().is_some();
    let was_killed = job.was_killed();
    let was_interrupted = job.end_cause() == Some(EndCause::CtrlC);
    let exit = match Exit::of(job.finish(signals)?) {
        _ if was_interrupted => Exit::by(Signal::INT),
        Exit::SUCCESS if was_killed => Exit::Code(LOST),
        _ if was_told && escalation == Escalation::Asked => Exit::Code(LOST),
        exit => exit,
    };
    let has_signal = signals.told_to_end().is_some() || signals.command_interrupted;
    // A signal that follows the failure is only for the other processes.
    let was_told_to_end = was_told || has_signal && !has_failed_in_time;
    Ok(Outcome { exit, has_failed_in_time, was_lost, was_told_to_end })
}
