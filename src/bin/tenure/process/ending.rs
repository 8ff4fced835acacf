//! Ends the processes of a command that runs under a hold.
//!
//! 1. If the command succeeds by itself, the job is over.
//! 2. If the command has failed, was told to end, or a signal has ended it, the job lasts until all its processes have
//!    ended. A shell script ends at once, while the program that it has started still works or cleans up.
//! 3. [`kill_time`] says when processes are killed that do not end. The watchdog's deadline comes first.

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::child::Processes;
use super::control::{CommandState, JobControl};
use super::signals::Signals;
use super::under_hold::UnderHold;
use crate::failure::Exit;

/// How often it looks whether the processes have ended that outlive the command.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// After an exit code, the other processes get so long before SIGTERM. A `tee` of the command's output has to write its
/// last line, and a daemon that has just started has to call `setsid`.
const OWN_END_TIMEOUT: Duration = Duration::from_secs(1);

/// If they take longer, a message says that the lock waits for them.
const SLOW_EXIT_THRESHOLD: Duration = Duration::from_secs(1);

/// How long processes may outlive the command by default.
const DEFAULT_KILL_AFTER: Duration = Duration::from_secs(30);

/// How long the hold waits for processes after SIGKILL. Those of another user never end, nor do those that wait for a
/// dead disk.
const SIGKILL_TIMEOUT: Duration = Duration::from_secs(10);

/// The end of a command whose other processes have to end, too.
#[derive(Clone, Copy)]
struct CommandEnd {
    /// When they are told to end, at the latest.
    at: Instant,
    cause: EndCause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EndCause {
    /// The command has returned an exit code but 0 by itself.
    Failure,
    /// `tenure` has got a signal to end, whose sender can kill it. The sender of SIGHUP may only want a reload.
    Supervisor,
    /// Ctrl-C has come after the command had failed. The script around `tenure` ends only if `tenure` ends by SIGINT.
    CtrlC,
    /// The command was told to end for another reason, or a signal has ended it.
    Interruption,
}

/// What the user knows of the processes that outlive the command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Announcement {
    Nothing,
    /// The hold lasts until they have ended, and Ctrl-C kills them.
    Holding,
}

pub(super) struct Ending<'a> {
    processes: Arc<Processes>,
    under: UnderHold<'a>,
    end: Option<CommandEnd>,
    announced: Announcement,
    /// When the processes were killed, because they did not end in time or after Ctrl-C.
    killed: Option<Instant>,
}

impl<'a> Ending<'a> {
    pub(super) fn new(processes: Arc<Processes>, under: UnderHold<'a>) -> Self {
        Self { processes, under, end: None, announced: Announcement::Nothing, killed: None }
    }

    pub(super) fn has_killed(&self) -> bool {
        self.killed.is_some()
    }

    pub(super) fn cause(&self) -> Option<EndCause> {
        self.end.map(|end| end.cause)
    }

    /// Decides whether the other processes have to end, and tells them unless they get some time first.
    pub(super) fn after_command(&mut self, exit: Exit, signals: &Signals, control: &JobControl<'_>) {
        let received = signals.told_to_end();
        if matches!(exit, Exit::Signal(_)) || received.is_some() || self.processes.end_request().is_some() {
            let is_supervised = received.is_some_and(|signal| signal != Signal::HUP);
            let cause = if is_supervised { EndCause::Supervisor } else { EndCause::Interruption };
            self.end = Some(CommandEnd { at: Instant::now(), cause });
            if self.processes.end_request().is_some_and(|request| request.signal != Signal::HUP) {
                return;
            }
            let key = [Signal::INT, Signal::QUIT].into_iter().find(|signal| exit == Exit::by(*signal));
            if let Some(signal) = key.filter(|_| control.command() == CommandState::EndedWithTerminal) {
                self.processes.typed(signal);
            } else {
                self.processes.tell(Signal::TERM);
            }
        } else if exit != Exit::SUCCESS {
            self.end = Some(CommandEnd { at: Instant::now() + OWN_END_TIMEOUT, cause: EndCause::Failure });
        }
    }

    /// After the command, waits until its other processes have ended, if they have to, or until the hold is lost.
    /// Dropping the future loses nothing.
    pub(super) async fn rest_ended(&mut self, signals: &mut Signals, control: &JobControl<'_>) {
        let Some(end) = self.end else { return };
        while self.under.hold.is_valid() && !self.processes.have_ended() {
            if self.killed.is_some_and(|at| at.elapsed() > SIGKILL_TIMEOUT) {
                self.under.note("some processes have survived SIGKILL; releasing although they may still work");
                break;
            }
            if self.processes.were_told() {
                self.processes.tell_the_rest();
            } else if end.at <= Instant::now() {
                self.processes.tell(Signal::TERM);
            }
            if self.announced == Announcement::Nothing && end.at.elapsed() > SLOW_EXIT_THRESHOLD {
                self.announced = Announcement::Holding;
                self.note_rest(
                    "the command has ended; holding until its other processes have ended (Ctrl-C kills them)",
                );
            }
            tokio::select! {
                signal = signals.ending() => self.pass_on(signal, control),
                () = self.kill_when_overdue() => {}
                () = sleep(EXIT_POLL_INTERVAL) => {}
            }
        }
        // Those that the system does not show.
        self.processes.kill();
    }

    fn pass_on(&mut self, signal: Signal, control: &JobControl<'_>) {
        if let Some(end) = &mut self.end {
            end.cause = match (end.cause, signal) {
                (EndCause::Failure, Signal::INT) if control.has_terminal() => EndCause::CtrlC,
                (EndCause::CtrlC, _) | (_, Signal::HUP) => end.cause,
                _ => EndCause::Supervisor,
            };
        }
        if signal == Signal::INT && self.announced == Announcement::Holding {
            self.kill();
        } else {
            self.processes.tell(signal);
        }
    }

    /// Kills the processes when their time is up. Dropping the future loses nothing.
    pub(super) async fn kill_when_overdue(&mut self) {
        let requested = self.processes.end_request().map(|request| request.at);
        match kill_time(self.under.kill_after, requested, self.end).filter(|_| self.killed.is_none()) {
            Some(time) => sleep_until(time).await,
            None => pending().await,
        }
        self.kill();
        self.under.note("sent SIGKILL to processes that have not ended in time; --kill-after sets that time");
    }

    fn kill(&mut self) {
        self.killed.get_or_insert_with(Instant::now);
        self.processes.kill();
    }

    /// Names the processes that go on although the others had to end.
    pub(super) fn note_spared(&self) {
        if self.end.is_some() {
            for id in self.processes.spared() {
                let id = id.as_raw_nonzero();
                self.note_rest(format_args!(
                    "process {id} has a session of its own, so it may be a daemon, and goes on"
                ));
            }
        }
    }

    /// Prints a message on the processes that outlive the command. After an exit code, `--quiet` hides it.
    fn note_rest(&self, message: impl fmt::Display) {
        let is_hidden = self.cause() == Some(EndCause::Failure) && self.under.is_quiet;
        if !is_hidden {
            self.under.note(message);
        }
    }
}

/// Returns when the processes are killed, given when the command was told to end, and how it has ended.
fn kill_time(kill_after: Option<Duration>, requested: Option<Instant>, end: Option<CommandEnd>) -> Option<Instant> {
    match kill_after {
        // As with `timeout`.
        Some(Duration::ZERO) => None,
        Some(time) => requested.or(end.map(|end| end.at))?.checked_add(time),
        None => end
            .filter(|end| matches!(end.cause, EndCause::Failure | EndCause::Interruption))
            .map(|end| end.at + DEFAULT_KILL_AFTER),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kill_after_bounds_the_command_itself_and_what_follows_a_signal() {
        let requested = Instant::now();
        let at = requested + Duration::from_secs(5);
        let ends = [None, Some(EndCause::Interruption), Some(EndCause::Supervisor)];
        let ends = ends.map(|cause| cause.map(|cause| CommandEnd { at, cause }));
        let seconds = |kill_after: Option<u64>, since| {
            ends.map(|end| {
                kill_time(kill_after.map(Duration::from_secs), since, end).map(|at| (at - requested).as_secs())
            })
        };
        assert_eq!(seconds(None, Some(requested)), [None, Some(35), None]);
        assert_eq!(seconds(Some(60), Some(requested)), [Some(60); 3]);
        assert_eq!(seconds(Some(60), None), [None, Some(65), Some(65)]);
        assert_eq!(seconds(Some(0), Some(requested)), [None; 3]);
        assert_eq!(seconds(Some(u64::MAX), Some(requested)), [None; 3]);
    }
}
