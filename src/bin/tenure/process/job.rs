//! The command as a job, in a process group of its own. Waits for its end, and passes signals on to it.
//!
//! [`JobControl`] looks after the terminal. Under a hold, [`Ending`] ends the command's other processes.

use std::future::pending;
use std::io;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::child::{Change, Child, Processes};
use super::control::{CommandState, JobControl};
use super::descendants::{Descendants, STEPS_INTERVAL};
use super::ending::{EndCause, Ending};
use super::launcher;
use super::signals::{ENDING, Signals};
use super::terminal::{self, Terminal};
use super::under_hold::UnderHold;
use crate::failure::Exit;

/// How often a command that needs the terminal tries to get it.
const TERMINAL_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A command that still runs so long after SIGHUP has survived it, as servers do that reload their files.
const RELOAD_THRESHOLD: Duration = Duration::from_secs(1);

pub(crate) struct Job<'a> {
    pub(crate) processes: Arc<Processes>,
    child: Child,
    control: JobControl<'a>,
    /// `None` without a hold.
    ending: Option<Ending<'a>>,
    /// When the last SIGHUP was passed on.
    hung_up: Option<Instant>,
}

impl<'a> Job<'a> {
    /// Starts a command of the launcher's.
    pub(crate) fn start(
        command: &mut Command,
        descendants: Descendants,
        under: Option<UnderHold<'a>>,
    ) -> io::Result<Self> {
        launcher::set_terminal_stops(true);
        // The launcher lends the terminal to the command before the command starts.
        let terminal = terminal::group_of(None).and_then(Terminal::open);
        let child = Child::spawn(command, descendants)?;
        let processes = child.processes.clone();
        let control = JobControl::new(processes.clone(), terminal, under);
        let ending = under.map(|under| Ending::new(processes.clone(), under));
        Ok(Self { processes, child, control, ending, hung_up: None })
    }

    /// Waits until the command itself has ended, and passes signals on to it. Dropping the future loses nothing.
    pub(crate) async fn command_ended(&mut self, signals: &mut Signals) -> io::Result<()> {
        let mut pause = STEPS_INTERVAL;
        loop {
            let is_working = self.ending.is_some() && self.control.command() == CommandState::Running;
            let overdue = async {
                match &mut self.ending {
                    Some(ending) => ending.kill_when_overdue().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                // What arrived before the end was for the command.
                biased;
                signal = signals.next() => self.pass_on(signal),
                change = self.child.change() => match change? {
                    Change::Ended(exit) => {
                        self.after_command(exit, signals);
                        return Ok(());
                    }
                    Change::Stopped(signal) => self.control.note_stop(signal),
                },
                () = sleep(TERMINAL_RETRY_INTERVAL), if self.control.needs_terminal() => {}
                () = sleep(pause), if is_working => {
                    self.control.note_nohup();
                    // Somebody else may kill the command.
                    pause = self.processes.remember_steps();
                }
                () = overdue => {}
            }
            self.control.follow();
        }
    }

    fn pass_on(&mut self, signal: Signal) {
        match signal {
            Signal::CONT => self.control.resume(),
            Signal::HUP if self.control.lost_terminal().is_some() => self.tell(Signal::HUP),
            Signal::HUP => {
                self.hung_up = Some(Instant::now());
                self.processes.forward(Signal::HUP);
                // A shell sends it to its stopped jobs, too.
                self.control.wake();
            }
            Signal::TSTP => self.control.suspend(),
            signal if ENDING.contains(&signal) => self.tell(signal),
            signal => self.processes.forward(signal),
        }
    }

    /// Decides whether SIGHUP has ended the command, and then what becomes of its other processes.
    fn after_command(&mut self, exit: Exit, signals: &Signals) {
        self.control.note_end();
        if self.control.lost_terminal().is_some_and(Terminal::is_lent) {
            // The kernel sends SIGHUP to the foreground, and perhaps not here.
            signals.assume_hang_up();
        } else if self.hung_up.is_some_and(|at| at.elapsed() > RELOAD_THRESHOLD) && exit != Exit::by(Signal::HUP) {
            signals.forget_hang_up();
        }
        if let Some(ending) = &mut self.ending {
            ending.after_command(exit, signals, &self.control);
        }
    }

    /// See [`Ending::rest_ended`].
    pub(crate) async fn rest_ended(&mut self, signals: &mut Signals) {
        if let Some(ending) = &mut self.ending {
            ending.rest_ended(signals, &self.control).await;
        }
    }

    /// Tells the command's processes to end.
    pub(crate) fn tell(&mut self, signal: Signal) {
        if let Some(ending) = &self.ending {
            ending.note_first_request();
        }
        self.control.tell(signal);
    }

    /// Returns why the command's other processes have to end, if they do.
    pub(super) fn end_cause(&self) -> Option<EndCause> {
        self.ending.as_ref().and_then(Ending::cause)
    }

    /// Returns whether the processes were killed, because they did not end in time or after Ctrl-C.
    pub(super) fn was_killed(&self) -> bool {
        self.ending.as_ref().is_some_and(Ending::has_killed)
    }

    /// Returns how the command has ended, and restores the terminal if the command could not.
    pub(crate) fn finish(self, signals: &mut Signals) -> io::Result<ExitStatus> {
        if let Some(ending) = &self.ending {
            ending.note_spared();
        }
        let status = self.child.reap()?;
        self.control.finish(status, signals);
        signals.command_ended = Some(Instant::now().into_std());
        Ok(status)
    }
}
