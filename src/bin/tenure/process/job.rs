//! The command as a job: in a process group of its own, and with the terminal, as under a shell. If the command stops,
//! this process stops too, and the shell continues both.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::time::sleep;

use super::child::{Change, Child, ProcessGroup};
use super::held::Hold;
use super::launcher;
use super::signals::{ENDING, Signals};
use super::terminal::{self, Terminal};
use super::watchdog::{KILL, ask};
use crate::output::Output;

/// How often a command that needs the terminal tries to get it.
const RETRY: Duration = Duration::from_millis(250);

/// How often it looks whether the processes have ended that outlive the command.
const POLL: Duration = Duration::from_millis(25);

/// If they take longer, a message says that the lock waits for them.
const LONG: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    /// The command ended at this time.
    Ended(Instant),
    /// The user knows that other processes of the group outlive it.
    Outlived,
}

pub(crate) struct Job<'a> {
    pub(crate) group: Arc<ProcessGroup>,
    child: Child,
    stage: Stage,
    /// The signal that has stopped the command, until the command continues.
    stopped: Option<Signal>,
    /// SIGTSTP has arrived here, as after Ctrl-Z. This process stops as soon as the command has stopped.
    must_stop: bool,
    told_stop: bool,
    terminal: Option<Terminal>,
    /// The command had the terminal when it ended.
    had_terminal: bool,
    /// The lock under which the command runs, if there is one, and its TTL.
    hold: Option<(&'a Hold, Duration)>,
    output: Output,
}

impl<'a> Job<'a> {
    /// Starts a command of the launcher's.
    pub(crate) fn start(command: &mut Command, hold: Option<(&'a Hold, Duration)>, output: Output) -> io::Result<Self> {
        launcher::set_terminal_stops(true);
        // The launcher lends the terminal to the command before the command starts.
        let terminal = terminal::group_of(None).and_then(Terminal::open);
        let child = Child::spawn(command)?;
        let group = child.group.clone();
        Ok(Self {
            group,
            child,
            stage: Stage::Running,
            stopped: None,
            must_stop: false,
            told_stop: false,
            terminal,
            had_terminal: false,
            hold,
            output,
        })
    }

    /// Waits until the job has ended, and passes signals on to it. Dropping the future loses nothing.
    ///
    /// If a job under a lock was told to end, this waits for its whole group: a shell script ends at once, while the program
    /// that it has started still cleans up.
    pub(crate) async fn ended(&mut self, signals: &mut Signals) -> io::Result<()> {
        if self.stage == Stage::Running {
            let fatal = self.command_ended(signals).await?;
            self.stage = Stage::Ended(Instant::now());
            self.had_terminal = self.take_back();
            // Ctrl-C and service managers signal the group themselves.
            if fatal.is_some_and(|signal| ENDING.contains(&signal)) || signals.told_to_end().is_some() {
                self.group.mark_told_to_end();
            }
        }
        if let Some((hold, _)) = self.hold
            && self.group.was_told_to_end()
        {
            self.group_ended(hold, signals).await;
        }
        Ok(())
    }

    /// Waits until the group is empty, or has to be killed.
    async fn group_ended(&mut self, hold: &Hold, signals: &mut Signals) {
        while hold.deadline().remaining() > KILL && self.group.is_alive() {
            if matches!(self.stage, Stage::Ended(at) if at.elapsed() > LONG) {
                self.stage = Stage::Outlived;
                let told = "the command has ended; holding until its other processes have ended (Ctrl-C kills them)";
                self.output.note(format_args!("{}: {told}", hold.name()));
            }
            tokio::select! {
                signal = signals.ending() => match (signal, self.stage) {
                    // What a script starts in the background ignores SIGINT.
                    (Signal::INT, Stage::Outlived) => self.end(Signal::KILL),
                    _ => self.end(signal),
                },
                () = sleep(POLL) => {}
            }
        }
    }

    /// Waits until the command itself has ended. Returns the signal that has ended it, if one did.
    async fn command_ended(&mut self, signals: &mut Signals) -> io::Result<Option<Signal>> {
        loop {
            tokio::select! {
                // What arrived before the end was for the command.
                biased;
                signal = signals.next() => match signal {
                    Signal::CONT => self.resume(),
                    signal if ENDING.contains(&signal) => self.end(signal),
                    Signal::TSTP => {
                        self.group.signal(Signal::TSTP);
                        self.must_stop = true;
                    }
                    signal => {
                        self.group.signal(signal);
                    }
                },
                change = self.child.change() => match change? {
                    Change::Ended(signal) => return Ok(signal),
                    Change::Stopped(signal) => self.stopped = Some(signal),
                },
                () = sleep(RETRY), if self.stopped.is_some_and(asks) => {}
            }
            if let Some(signal) = self.stopped {
                self.follow(signal);
            }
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
        let Some(terminal) = &mut self.terminal else { return self.end(Signal::HUP) };
        if terminal.lend(self.group.id) {
            self.resume();
        } else if terminal.is_lent_by_neighbour() {
            // Tries again later.
        } else if terminal::has_shell() {
            self.tell_stop();
            // So that who has the terminal learns what this process needs.
            terminal::signal_group(Signal::TTIN);
        } else {
            self.end(Signal::HUP);
        }
    }

    /// Says how long the command may be stopped, once for each stop.
    fn tell_stop(&mut self) {
        if let Some((hold, ttl)) = self.hold
            && !self.told_stop
        {
            self.told_stop = true;
            let left = hold.deadline().remaining().saturating_sub(ask(ttl)).as_secs();
            let name = hold.name();
            self.output.note(format_args!("{name}: stopped; continue within {left} s, or the command is killed"));
        }
    }

    /// Continues the command, unless somebody else may hold the lock soon. If the command got the terminal only when it
    /// asked, it has to ask again: others may need the terminal now.
    fn resume(&mut self) {
        self.must_stop = false;
        self.told_stop = false;
        if self.hold.is_none_or(|(hold, _)| hold.deadline().remaining() > KILL) {
            if let Some(terminal) = self.terminal.as_mut().filter(|_| terminal::is_for_command()) {
                terminal.lend(self.group.id);
            }
            self.group.signal(Signal::CONT);
            self.stopped = None;
        }
    }

    /// Takes the terminal back from the command. Returns whether the command had it.
    fn take_back(&self) -> bool {
        self.terminal.as_ref().is_some_and(|terminal| terminal.take_back(self.group.id))
    }

    /// Sends a signal that ends the command.
    pub(crate) fn end(&mut self, signal: Signal) {
        let is_sent = self.group.signal(signal);
        if let Some((hold, _)) = self.hold
            && !is_sent
        {
            self.output.note(format_args!("{}: cannot end the command, which runs as another user", hold.name()));
        }
        // A stopped process must be continued, otherwise it cannot end.
        self.group.signal(Signal::CONT);
        self.stopped = None;
    }

    /// Returns how the command has ended, and restores the terminal if the command could not.
    pub(crate) fn finish(self, signals: &mut Signals) -> io::Result<ExitStatus> {
        let had_terminal = self.had_terminal;
        let status = self.child.reap()?;
        if let Some(terminal) = self.terminal.filter(|_| had_terminal && status.signal().is_some()) {
            terminal.restore();
        }
        signals.command_ended = Some(Instant::now());
        signals.command_interrupted = had_terminal && status.signal() == Some(Signal::INT.as_raw());
        Ok(status)
    }
}

/// Returns whether a process that this signal has stopped needs the terminal, to read from it or to change its
/// settings.
fn asks(signal: Signal) -> bool {
    [Signal::TTIN, Signal::TTOU].contains(&signal)
}
