//! Ends the processes of a command that runs under a hold.
//!
//! 1. If the command succeeds by itself, the job is over.
//! 2. If the command has failed, was told to end, or a signal has ended it, the job lasts until all its processes have
//!    ended. A shell script ends at once, while the program that it has started still works or cleans up.
//! 3. After an exit code, they get [some time](own_end_timeout) before SIGTERM. If that ends any, the user is told.
//! 4. [`kill_time`] says when processes are killed that do not end. The watchdog's deadline comes first.

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::child::Processes;
use super::control::{CommandState, JobControl};
use super::held::{Hold, SlotRules};
use super::signals::Signals;
use super::under_hold::UnderHold;
use crate::failure::Exit;

/// How often it looks whether the processes have ended that outlive the command.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// After an exit code, the other processes get so long before SIGTERM. One of them may send an alert or the log.
const OWN_END_TIMEOUT: Duration = Duration::from_secs(10);

/// The same if others should not wait. A `tee` of the command's output has to write its last line, and a daemon that
/// has just started has to call `setsid`.
const MIN_OWN_END_TIMEOUT: Duration = Duration::from_secs(1);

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
    noticed: Instant,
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
    /// They have some time to end by themselves.
    Waiting,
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
        let noticed = Instant::now();
        let received = signals.told_to_end();
        if matches!(exit, Exit::Signal(_)) || received.is_some() || self.processes.end_request().is_some() {
            let is_supervised = received.is_some_and(|signal| signal != Signal::HUP);
            let cause = if is_supervised { EndCause::Supervisor } else { EndCause::Interruption };
            self.end = Some(CommandEnd { noticed, at: noticed, cause });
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
            let at = noticed + own_end_timeout(self.under.hold);
            self.end = Some(CommandEnd { noticed, at, cause: EndCause::Failure });
        }
    }

    /// After the command, waits until its other processes have ended, if they have to, or until the hold is lost.
    /// Dropping the future loses nothing.
    pub(super) async fn rest_ended(&mut self, signals: &mut Signals, control: &JobControl<'_>) {
        if self.end.is_none() {
            return;
        }
        while self.under.hold.is_valid() && !self.processes.have_ended() {
            if self.killed.is_some_and(|at| at.elapsed() > SIGKILL_TIMEOUT) {
                self.under.note("some processes have survived SIGKILL; releasing although they may still work");
                break;
            }
            self.advance();
            tokio::select! {
                signal = signals.ending() => self.pass_on(signal, control),
                () = self.kill_when_overdue() => {}
                () = sleep(EXIT_POLL_INTERVAL) => {}
            }
        }
        // Those that the system does not show.
        self.processes.kill();
    }

    /// Sends the signals and prints the messages that are due.
    fn advance(&mut self) {
        let Some(end) = &mut self.end else { return };
        let now = Instant::now();
        if self.processes.were_told() {
            // A signal, a revocation or the watchdog may have cut their time short.
            end.at = end.at.min(now);
            self.processes.tell_the_rest();
            if self.announced != Announcement::Holding && now - end.at > SLOW_EXIT_THRESHOLD {
                self.announced = Announcement::Holding;
                self.note_rest(
                    "the command has ended; holding until its other processes have ended (Ctrl-C kills them)",
                );
            }
        } else if end.at <= now {
            self.tell(Signal::TERM);
        } else if self.announced == Announcement::Nothing && now - end.noticed > SLOW_EXIT_THRESHOLD {
            self.announced = Announcement::Waiting;
            let time = humantime::format_duration(end.at - end.noticed);
            self.note_rest(format_args!("the command has failed; waiting up to {time} for {}", self.rest()));
        }
    }

    fn tell(&self, signal: Signal) {
        self.note_first_request();
        self.processes.tell(signal);
    }

    /// Call it before a request to end. If that is the first one after an exit code, says whom it ends, also with
    /// `--quiet`: an alert may be lost.
    pub(super) fn note_first_request(&self) {
        if self.end.is_some() && !self.processes.were_told() && !self.processes.have_ended() {
            self.under.note(format_args!("the command has failed; ending {}", self.rest()));
        }
    }

    /// Describes the processes that outlive the command.
    fn rest(&self) -> String {
        let names = Vec::from_iter(self.processes.names());
        let colon = if names.is_empty() { "" } else { ": " };
        format!("the processes that it has left{colon}{}", names.join(", "))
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
            self.tell(signal);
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

/// Returns how long the processes of a failed command may go on before SIGTERM.
fn own_end_timeout(hold: &Hold) -> Duration {
    match hold {
        // Nobody leads meanwhile.
        Hold::Leadership(_) | Hold::Ranked(..) => MIN_OWN_END_TIMEOUT,
        // The next try has to fit into the period.
        Hold::Slot(_, SlotRules { period: Some(period), .. }) => {
            (*period / 10).clamp(MIN_OWN_END_TIMEOUT, OWN_END_TIMEOUT)
        }
        Hold::PlainLock(..) | Hold::Lock(_) | Hold::Number(_) | Hold::Slot(..) => OWN_END_TIMEOUT,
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
        let ends = ends.map(|cause| cause.map(|cause| CommandEnd { noticed: at, at, cause }));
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
