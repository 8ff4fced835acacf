//! Job control, as under a shell: the command has the terminal. If the command stops, this process stops too, and the
//! shell continues both.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::Arc;

use rustix::process::Signal;

use super::child::Processes;
use super::signals::Signals;
use super::terminal::{self, Terminal};
use super::under_hold::UnderHold;
use super::watchdog::{KILL_MARGIN, ask};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandState {
    Running,
    /// This signal has stopped it.
    Stopped(Signal),
    EndedWithTerminal,
    EndedWithoutTerminal,
}

/// How far this process is with a stop of its own.
#[derive(Clone, Copy)]
enum Suspension {
    Idle,
    /// SIGTSTP has arrived here, as after Ctrl-Z. This process stops as soon as the command has stopped.
    Requested,
    /// The user knows how long the stop may last.
    Announced,
    /// SIGTSTP has arrived after the announcement.
    Confirmed,
}

/// What the command did with SIGHUP when the terminal was last seen. One that ignores it only later is cleaning up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HangUp {
    Heeded,
    /// As under `nohup`.
    Ignored,
}

pub(super) struct JobControl<'a> {
    processes: Arc<Processes>,
    terminal: Option<Terminal>,
    under: Option<UnderHold<'a>>,
    command: CommandState,
    suspension: Suspension,
    hang_up: HangUp,
}

impl<'a> JobControl<'a> {
    pub(super) fn new(processes: Arc<Processes>, terminal: Option<Terminal>, under: Option<UnderHold<'a>>) -> Self {
        let command = CommandState::Running;
        Self { processes, terminal, under, command, suspension: Suspension::Idle, hang_up: HangUp::Heeded }
    }

    pub(super) fn command(&self) -> CommandState {
        self.command
    }

    pub(super) fn has_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    /// Returns whether the command was stopped because it reads from the terminal, or changes its settings.
    pub(super) fn needs_terminal(&self) -> bool {
        matches!(self.command, CommandState::Stopped(Signal::TTIN | Signal::TTOU))
    }

    pub(super) fn note_nohup(&mut self) {
        let Some(terminal) = &self.terminal else { return };
        let hang_up = if self.processes.ignores(Signal::HUP) { HangUp::Ignored } else { HangUp::Heeded };
        if !terminal.has_gone() {
            self.hang_up = hang_up;
        }
    }

    /// Returns the terminal if it has gone, and the command is not meant to outlive it.
    pub(super) fn lost_terminal(&self) -> Option<&Terminal> {
        self.terminal.as_ref().filter(|terminal| terminal.has_gone() && self.hang_up == HangUp::Heeded)
    }

    pub(super) fn note_stop(&mut self, signal: Signal) {
        self.command = CommandState::Stopped(signal);
    }

    /// Takes the terminal back from a command that has ended.
    pub(super) fn note_end(&mut self) {
        let had_terminal = self.take_back();
        self.command = if had_terminal { CommandState::EndedWithTerminal } else { CommandState::EndedWithoutTerminal };
    }

    /// Passes SIGTSTP on.
    pub(super) fn suspend(&mut self) {
        self.processes.forward(Signal::TSTP);
        self.suspension = match self.suspension {
            Suspension::Idle | Suspension::Requested => Suspension::Requested,
            Suspension::Announced | Suspension::Confirmed => Suspension::Confirmed,
        };
    }

    /// Acts on a stop of the command, if it is stopped.
    pub(super) fn follow(&mut self) {
        let CommandState::Stopped(_) = self.command else { return };
        let had_terminal = self.take_back();
        let must_stop = matches!(self.suspension, Suspension::Requested | Suspension::Confirmed);
        if self.needs_terminal() && !must_stop {
            self.provide_terminal();
        } else if !must_stop && !had_terminal {
            // Somebody else has stopped the command, and will continue it.
        } else if !terminal::has_shell() {
            self.resume();
        } else {
            self.announce_stop();
            if must_stop {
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
            self.announce_stop();
            // So that who has the terminal learns what this process needs.
            terminal::signal_group(Signal::TTIN);
        } else {
            self.tell(Signal::HUP);
        }
    }

    /// Says how long the command may be stopped, once for each stop.
    fn announce_stop(&mut self) {
        if let (Some(under), Suspension::Idle | Suspension::Requested) = (self.under, self.suspension) {
            let left = under.hold.deadline().remaining().saturating_sub(ask(under.ttl)).as_secs();
            under.note(format_args!("stopped; continue within {left} s, or the command is killed"));
        }
        self.suspension = Suspension::Announced;
    }

    /// Continues the command, unless somebody else may hold the lock soon. If the command got the terminal only when it
    /// asked, it has to ask again: others may need the terminal now.
    pub(super) fn resume(&mut self) {
        self.suspension = Suspension::Idle;
        if self.under.is_none_or(|under| under.hold.deadline().remaining() > KILL_MARGIN) {
            if let Some(terminal) = self.terminal.as_mut().filter(|_| terminal::is_for_command()) {
                terminal.lend(self.processes.id);
            }
            self.wake();
        }
    }

    /// Sends SIGCONT to the command.
    pub(super) fn wake(&mut self) {
        self.processes.forward(Signal::CONT);
        self.forget_stop();
    }

    /// Tells the command's processes to end, which also continues them.
    pub(super) fn tell(&mut self, signal: Signal) {
        let is_sent = self.processes.tell(signal);
        if let Some(under) = self.under.filter(|_| !is_sent) {
            under.note("cannot end the command, which runs as another user");
        }
        self.forget_stop();
    }

    fn forget_stop(&mut self) {
        if let CommandState::Stopped(_) = self.command {
            self.command = CommandState::Running;
        }
    }

    /// Takes the terminal back from the command. Returns whether the command had it.
    fn take_back(&self) -> bool {
        self.terminal.as_ref().is_some_and(|terminal| terminal.take_back(self.processes.id))
    }

    /// If a signal has ended the command at the terminal, restores the terminal, and notes whether it was Ctrl-C.
    pub(super) fn finish(self, status: ExitStatus, signals: &mut Signals) {
        let signal = status.signal().filter(|_| self.command == CommandState::EndedWithTerminal);
        if let Some(terminal) = self.terminal.filter(|_| signal.is_some()) {
            terminal.restore();
        }
        signals.command_interrupted = signal == Some(Signal::INT.as_raw());
    }
}
