//! The command as a job: in a process group of its own, and with the terminal, as under a shell. If the command stops,
//! this process stops too, and the shell continues both.
//!
//! Under a hold:
//!
//! 1. If the command succeeds by itself, the job is over.
//! 2. If the command has failed, was told to end, or a signal has ended it, the job lasts until all its processes have
//!    ended. A shell script ends at once, while the program that it has started still works or cleans up.
//! 3. [`kill_time`] says when processes are killed that do not end. The watchdog's deadline comes first.

use std::fmt;
use std::future::pending;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::child::{Change, Child, Processes};
use super::descendants::{Descendants, STEPS_INTERVAL};
use super::held::Hold;
use super::launcher;
use super::signals::{ENDING, Signals};
use super::terminal::{self, Terminal};
use super::watchdog::{KILL_MARGIN, ask};
use crate::failure::Exit;
use crate::output::Output;

/// How often a command that needs the terminal tries to get it.
const TERMINAL_RETRY_INTERVAL: Duration = Duration::from_millis(250);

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

/// A command that still runs so long after SIGHUP has survived it, as servers do that reload their files.
const RELOAD_THRESHOLD: Duration = Duration::from_secs(1);

/// The hold under which a job runs.
#[derive(Clone, Copy)]
pub(crate) struct UnderHold<'a> {
    pub(crate) hold: &'a Hold,
    /// As granted.
    pub(crate) ttl: Duration,
    pub(crate) kill_after: Option<Duration>,
    pub(crate) is_quiet: bool,
}

/// The end of a command whose other processes have to end, too.
#[derive(Clone, Copy)]
struct CommandEnd {
    /// When they are told to end, at the latest.
    at: Instant,
    cause: EndCause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EndCause {
    /// The command has returned an exit code but 0 by itself.
    Failure,
    /// `tenure` has got a signal to end, whose sender can kill it. The sender of SIGHUP may only want a reload.
    Supervisor,
    /// The command was told to end for another reason, or a signal has ended it.
    Interruption,
}

pub(crate) struct Job<'a> {
    pub(crate) processes: Arc<Processes>,
    child: Child,
    end: Option<CommandEnd>,
    /// When the last SIGHUP was passed on.
    hung_up: Option<Instant>,
    /// The command ignored SIGHUP when the terminal was last seen. One that begins to do so later is cleaning up.
    is_under_nohup: bool,
    /// When the processes were killed, because they did not end in time or after Ctrl-C.
    pub(crate) killed: Option<Instant>,
    /// Ctrl-C has come after the command had failed. The script around `tenure` ends only if `tenure` ends by SIGINT.
    pub(crate) is_interrupted: bool,
    /// The user knows that other processes outlive the command.
    has_noted_wait: bool,
    /// The signal that has stopped the command, until the command continues.
    stopped: Option<Signal>,
    /// SIGTSTP has arrived here, as after Ctrl-Z. This process stops as soon as the command has stopped.
    must_stop: bool,
    has_noted_stop: bool,
    terminal: Option<Terminal>,
    /// The command had the terminal when it ended.
    had_terminal: bool,
    under: Option<UnderHold<'a>>,
    output: Output,
}

impl<'a> Job<'a> {
    /// Starts a command of the launcher's.
    pub(crate) fn start(
        command: &mut Command,
        descendants: Descendants,
        under: Option<UnderHold<'a>>,
        output: Output,
    ) -> io::Result<Self> {
        launcher::set_terminal_stops(true);
        // The launcher lends the terminal to the command before the command starts.
        let terminal = terminal::group_of(None).and_then(Terminal::open);
        let child = Child::spawn(command, descendants)?;
        Ok(Self {
            processes: child.processes.clone(),
            child,
            end: None,
            hung_up: None,
            is_under_nohup: false,
            killed: None,
            is_interrupted: false,
            has_noted_wait: false,
            stopped: None,
            must_stop: false,
            has_noted_stop: false,
            terminal,
            had_terminal: false,
            under,
            output,
        })
    }

    /// Waits until the command itself has ended, and passes signals on to it. Dropping the future loses nothing.
    pub(crate) async fn command_ended(&mut self, signals: &mut Signals) -> io::Result<()> {
        let mut pause = STEPS_INTERVAL;
        loop {
            let kill_time = self.kill_time();
            let is_working = self.under.is_some() && self.stopped.is_none();
            tokio::select! {
                // What arrived before the end was for the command.
                biased;
                signal = signals.next() => self.pass_on(signal),
                change = self.child.change() => match change? {
                    Change::Ended(exit) => {
                        self.after_command(exit, signals);
                        return Ok(());
                    }
                    Change::Stopped(signal) => self.stopped = Some(signal),
                },
                () = sleep(TERMINAL_RETRY_INTERVAL), if self.stopped.is_some_and(asks) => {}
                () = sleep(pause), if is_working => {
                    self.note_nohup();
                    // Somebody else may kill the command.
                    pause = self.processes.remember_steps();
                }
                () = reach(kill_time) => self.kill_as_overdue(),
            }
            if let Some(signal) = self.stopped {
                self.follow(signal);
            }
        }
    }

    fn note_nohup(&mut self) {
        let Some(terminal) = &self.terminal else { return };
        let ignores = self.processes.ignores(Signal::HUP);
        if !terminal.has_gone() {
            self.is_under_nohup = ignores;
        }
    }

    /// Returns the terminal if it has gone, and the command is not meant to outlive it.
    fn lost_terminal(&self) -> Option<&Terminal> {
        self.terminal.as_ref().filter(|terminal| terminal.has_gone() && !self.is_under_nohup)
    }

    fn pass_on(&mut self, signal: Signal) {
        match signal {
            Signal::CONT => self.resume(),
            Signal::HUP if self.lost_terminal().is_some() => self.tell(Signal::HUP),
            Signal::HUP => {
                self.hung_up = Some(Instant::now());
                self.processes.forward(Signal::HUP);
                // A shell sends it to its stopped jobs, too.
                self.processes.forward(Signal::CONT);
                self.stopped = None;
            }
            Signal::TSTP => {
                self.processes.forward(Signal::TSTP);
                self.must_stop = true;
            }
            signal if ENDING.contains(&signal) => self.tell(signal),
            signal => self.processes.forward(signal),
        }
    }

    /// Decides whether the other processes have to end, and tells them unless they get some time first.
    fn after_command(&mut self, exit: Exit, signals: &Signals) {
        self.had_terminal = self.take_back();
        let ended_by = |signal: &Signal| exit == Exit::by(*signal);
        if self.lost_terminal().is_some_and(Terminal::is_lent) {
            // The kernel sends SIGHUP to the foreground, and perhaps not here.
            signals.assume_hang_up();
        } else if self.hung_up.is_some_and(|at| at.elapsed() > RELOAD_THRESHOLD) && !ended_by(&Signal::HUP) {
            signals.forget_hang_up();
        }
        let received = signals.told_to_end();
        if self.under.is_none() {
            return;
        }
        if matches!(exit, Exit::Signal(_)) || received.is_some() || self.processes.end_request().is_some() {
            let is_supervised = received.is_some_and(|signal| signal != Signal::HUP);
            let cause = if is_supervised { EndCause::Supervisor } else { EndCause::Interruption };
            self.end = Some(CommandEnd { at: Instant::now(), cause });
            if self.processes.end_request().is_some_and(|request| request.signal != Signal::HUP) {
                return;
            }
            match [Signal::INT, Signal::QUIT].into_iter().find(ended_by).filter(|_| self.had_terminal) {
                Some(signal) => self.processes.typed(signal),
                None => self.tell(Signal::TERM),
            }
        } else if exit != Exit::SUCCESS {
            self.end = Some(CommandEnd { at: Instant::now() + OWN_END_TIMEOUT, cause: EndCause::Failure });
        }
    }

    /// After the command, waits until its other processes have ended, if they have to, or until the hold is lost.
    /// Dropping the future loses nothing.
    pub(crate) async fn rest_ended(&mut self, signals: &mut Signals) {
        let (Some(UnderHold { hold, .. }), Some(end)) = (self.under, self.end) else { return };
        while hold.is_valid() && !self.processes.have_ended() {
            if self.killed.is_some_and(|at| at.elapsed() > SIGKILL_TIMEOUT) {
                self.note("some processes have survived SIGKILL; releasing although they may still work");
                break;
            }
            if self.processes.were_told() {
                self.processes.tell_the_rest();
            } else if end.at <= Instant::now() {
                self.tell(Signal::TERM);
            }
            if !self.has_noted_wait && end.at.elapsed() > SLOW_EXIT_THRESHOLD {
                self.has_noted_wait = true;
                self.note_rest(
                    "the command has ended; holding until its other processes have ended (Ctrl-C kills them)",
                );
            }
            tokio::select! {
                signal = signals.ending() => self.pass_on_to_rest(signal),
                () = reach(self.kill_time()) => self.kill_as_overdue(),
                () = sleep(EXIT_POLL_INTERVAL) => {}
            }
        }
        // Those that the system does not show.
        self.processes.kill();
    }

    fn pass_on_to_rest(&mut self, signal: Signal) {
        if signal == Signal::INT && self.has_failed() && self.terminal.is_some() {
            self.is_interrupted = true;
        }
        if let Some(end) = self.end.as_mut().filter(|_| signal != Signal::HUP) {
            end.cause = EndCause::Supervisor;
        }
        match signal {
            Signal::INT if self.has_noted_wait => self.kill(),
            signal => self.tell(signal),
        }
    }

    fn has_failed(&self) -> bool {
        self.end.is_some_and(|end| end.cause == EndCause::Failure)
    }

    /// Prints a message on the processes that outlive the command. After an exit code, `--quiet` hides it.
    fn note_rest(&self, message: impl fmt::Display) {
        let is_hidden = self.has_failed() && self.under.is_some_and(|under| under.is_quiet);
        if !is_hidden {
            self.note(message);
        }
    }

    fn kill_time(&self) -> Option<Instant> {
        let under = self.under.filter(|_| self.killed.is_none())?;
        kill_time(under.kill_after, self.processes.end_request().map(|request| request.at), self.end)
    }

    fn kill(&mut self) {
        self.killed.get_or_insert_with(Instant::now);
        self.processes.kill();
    }

    fn kill_as_overdue(&mut self) {
        self.kill();
        self.note("sent SIGKILL to processes that have not ended in time; --kill-after sets that time");
    }

    /// Prints a message about the hold, if there is one.
    fn note(&self, message: impl fmt::Display) {
        if let Some(under) = self.under {
            self.output.note(format_args!("{}: {message}", under.hold.name()));
        }
    }

    /// Acts on a stop of the command by `signal`.
    fn follow(&mut self, signal: Signal) {
        let had_terminal = self.take_back();
        if asks(signal) && !self.must_stop {
            self.provide_terminal();
        } else if !self.must_stop && !had_terminal {
            // Somebody else has stopped the command, and will continue it.
        } else if !terminal::has_shell() {
            self.resume();
        } else {
            self.tell_stop();
            if self.must_stop {
                self.must_stop = false;
                terminal::stop();
            } else {
                // Ctrl-Z has reached only the command. Now it reaches this process, too.
                terminal::signal_group(Signal::TSTP);
            }
        }
    }

    /// Lends the terminal to a command that was stopped because it needs it.
    fn provide_terminal(&mut self) {
        // Nobody can give it the terminal. The kernel ends stopped processes without a shell in the same way.
        let Some(terminal) = &mut self.terminal else { return self.tell(Signal::HUP) };
        if terminal.lend(self.processes.id) {
            self.resume();
        } else if terminal.is_lent_by_neighbour() {
            // Tries again later.
        } else if terminal::has_shell() {
            self.tell_stop();
            // So that who has the terminal learns what this process needs.
            terminal::signal_group(Signal::TTIN);
        } else {
            self.tell(Signal::HUP);
        }
    }

    /// Says how long the command may be stopped, once for each stop.
    fn tell_stop(&mut self) {
        if let Some(UnderHold { hold, ttl, .. }) = self.under
            && !self.has_noted_stop
        {
            self.has_noted_stop = true;
            let left = hold.deadline().remaining().saturating_sub(ask(ttl)).as_secs();
            self.note(format_args!("stopped; continue within {left} s, or the command is killed"));
        }
    }

    /// Continues the command, unless somebody else may hold the lock soon. If the command got the terminal only when it
    /// asked, it has to ask again: others may need the terminal now.
    fn resume(&mut self) {
        self.must_stop = false;
        self.has_noted_stop = false;
        if self.under.is_none_or(|under| under.hold.deadline().remaining() > KILL_MARGIN) {
            if let Some(terminal) = self.terminal.as_mut().filter(|_| terminal::is_for_command()) {
                terminal.lend(self.processes.id);
            }
            self.processes.forward(Signal::CONT);
            self.stopped = None;
        }
    }

    /// Takes the terminal back from the command. Returns whether the command had it.
    fn take_back(&self) -> bool {
        self.terminal.as_ref().is_some_and(|terminal| terminal.take_back(self.processes.id))
    }

    /// Tells the command's processes to end.
    pub(crate) fn tell(&mut self, signal: Signal) {
        let is_sent = self.processes.tell(signal);
        if !is_sent {
            self.note("cannot end the command, which runs as another user");
        }
        self.stopped = None;
    }

    /// Returns how the command has ended, and restores the terminal if the command could not.
    pub(crate) fn finish(self, signals: &mut Signals) -> io::Result<ExitStatus> {
        if self.end.is_some() {
            for id in self.processes.spared() {
                let id = id.as_raw_nonzero();
                self.note_rest(format_args!(
                    "process {id} has a session of its own, so it may be a daemon, and goes on"
                ));
            }
        }
        let had_terminal = self.had_terminal;
        let status = self.child.reap()?;
        if let Some(terminal) = self.terminal.filter(|_| had_terminal && status.signal().is_some()) {
            terminal.restore();
        }
        signals.command_ended = Some(Instant::now().into_std());
        signals.command_interrupted = had_terminal && status.signal() == Some(Signal::INT.as_raw());
        Ok(status)
    }
}

/// Returns when the processes are killed, given when the command was told to end, and how it has ended.
fn kill_time(kill_after: Option<Duration>, requested: Option<Instant>, end: Option<CommandEnd>) -> Option<Instant> {
    match kill_after {
        // As with `timeout`.
        Some(Duration::ZERO) => None,
        Some(time) => requested.or(end.map(|end| end.at))?.checked_add(time),
        None => end.filter(|end| end.cause != EndCause::Supervisor).map(|end| end.at + DEFAULT_KILL_AFTER),
    }
}

async fn reach(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

/// Returns whether a process that this signal has stopped needs the terminal, to read from it or to change its
/// settings.
fn asks(signal: Signal) -> bool {
    [Signal::TTIN, Signal::TTOU].contains(&signal)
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
