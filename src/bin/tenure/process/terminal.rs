//! Lends the terminal to the command, as a shell does. Ctrl-C and Ctrl-Z reach the command, and Ctrl-Z stops `tenure`,
//! too.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _, stdin, stdout};
use std::iter::successors;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;

use nix::unistd;
use rustix::process::{Pid, Signal, getpid, kill_current_process_group};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use rustix::termios::{isatty, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp};
use signal_hook::low_level::emulate_default_handler;

pub(crate) struct Terminal {
    device: File,
    ours: Pid,
    /// The settings before it was lent.
    modes: Option<Termios>,
    is_lent: Cell<bool>,
}

impl Terminal {
    /// Returns the terminal of this session, if it has one. Input and output may be redirected. `ours` is the process
    /// group of `tenure`.
    pub(crate) fn open(ours: Pid) -> Option<Self> {
        let device = File::options().read(true).write(true).open("/dev/tty");
        // There may be no /dev/tty after `chroot`.
        let device = device.or_else(|_| stdin().as_fd().try_clone_to_owned().map(File::from)).ok()?;
        let mut terminal = Self { device, ours, modes: None, is_lent: Cell::new(false) };
        terminal.owner()?;
        terminal.save();
        // The launcher lends it then.
        terminal.is_lent.set(terminal.is_ours() && is_for_command());
        Some(terminal)
    }

    /// Returns whether we are in the foreground.
    pub(crate) fn is_ours(&self) -> bool {
        self.owner() == Some(self.ours)
    }

    /// Returns whether it has hung up, as when ssh breaks.
    pub(crate) fn has_gone(&self) -> bool {
        self.owner().is_none()
    }

    /// Returns whether the command has it, or had it when it hung up.
    pub(crate) fn is_lent(&self) -> bool {
        self.is_lent.get()
    }

    /// Returns whether another process of our group has lent it to a command, such as a second `tenure` in a script.
    pub(crate) fn is_lent_by_neighbour(&self) -> bool {
        let owner = self.owner();
        let ours = Ok(to_nix(self.ours));
        let is_ours = |process| unistd::getpgid(Some(process)) == ours;
        // If the owner has just ended, its ancestors are unknown, but the other process has taken the terminal back.
        owner.is_some_and(|owner| ancestors(to_nix(owner)).any(is_ours)) || self.owner() != owner
    }

    /// Lends it to the group of the command, if we are in the foreground. Returns whether we were.
    pub(crate) fn lend(&mut self, group: Pid) -> bool {
        self.save();
        self.pass(self.ours, group)
    }

    /// Takes it back from a group that has stopped or ended. Returns whether the group had it.
    pub(crate) fn take_back(&self, group: Pid) -> bool {
        self.pass(group, self.ours)
    }

    /// Restores the settings of the terminal, in case the command was killed before it could do so.
    pub(crate) fn restore(&self) {
        if let Some(modes) = self.modes.as_ref().filter(|_| self.is_ours()) {
            let _ = tcsetattr(&self.device, OptionalActions::Now, modes);
        }
    }

    /// Saves the settings, unless they are another program's, such as the line editor of a shell.
    fn save(&mut self) {
        if self.modes.is_none() && self.is_ours() {
            self.modes = tcgetattr(&self.device).ok();
        }
    }

    fn pass(&self, from: Pid, to: Pid) -> bool {
        if self.owner() != Some(from) {
            return false;
        }
        let is_passed = tcsetpgrp(&self.device, to).is_ok();
        if is_passed {
            self.is_lent.set(to != self.ours);
        }
        is_passed
    }

    fn owner(&self) -> Option<Pid> {
        tcgetpgrp(&self.device).ok()
    }
}

/// Returns the process group of a process, or of this one. In a PID namespace, a group from outside has no id. With
/// `nix`, because `rustix` panics then.
pub(crate) fn group_of(process: Option<Pid>) -> Option<Pid> {
    Pid::from_raw(unistd::getpgid(process.map(to_nix)).ok()?.as_raw())
}

/// Returns whether the command gets the terminal from the start. In a pipeline, other commands may need the terminal,
/// such as a pager.
pub(crate) fn is_for_command() -> bool {
    let output = stdout().as_fd().try_clone_to_owned().and_then(|output| File::from(output).metadata());
    isatty(stdin()) && !output.is_ok_and(|output| output.file_type().is_fifo())
}

/// Returns whether a shell started this process group, and can continue it. The kernel does not stop other groups.
pub(crate) fn has_shell() -> bool {
    // With `nix`, because `rustix` panics if a process has no session, such as the first one of a machine.
    let group = unistd::getpgrp();
    let session = unistd::getsid(None);
    let starter = ancestors(unistd::getppid()).find(|&process| unistd::getpgid(Some(process)) != Ok(group));
    starter.map_or(session != Ok(group), |starter| unistd::getsid(Some(starter)) == session)
}

/// Returns a process, its parent and so on. Systems other than Linux return only the process.
fn ancestors(process: unistd::Pid) -> impl Iterator<Item = unistd::Pid> {
    successors(Some(process), |process| {
        let status = fs::read(format!("/proc/{process}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()?;
        (parent != 0).then(|| unistd::Pid::from_raw(parent))
    })
}

fn to_nix(process: Pid) -> unistd::Pid {
    unistd::Pid::from_raw(process.as_raw_nonzero().get())
}

/// Stops this process, as SIGTSTP does if there is no handler for it.
pub(crate) fn stop() {
    if has_shell() {
        let _ = emulate_default_handler(Signal::TSTP.as_raw());
    }
}

/// Sends a signal to this process and those around it, such as a shell script. Keys such as Ctrl-C reach only the
/// command while it has the terminal.
pub(crate) fn signal_group(signal: Signal) {
    let _ = kill_current_process_group(signal);
}

/// Returns whether Ctrl-C reaches this process, and with it all others of its group.
pub(crate) fn is_foreground() -> bool {
    group_of(None).and_then(Terminal::open).is_some_and(|terminal| terminal.is_ours())
}

/// Ends this process as Ctrl-C does, if that reaches it. After an exit code, a shell would continue its script.
pub(crate) fn end_interrupted() {
    // A signal cannot end the first process of a container.
    if !getpid().is_init() && is_foreground() {
        let _ = emulate_default_handler(Signal::INT.as_raw());
    }
}

/// Reads a line from the terminal without showing it.
pub(crate) fn ask_secret(question: &str) -> io::Result<String> {
    let terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let shown = tcgetattr(&terminal)?;
    let mut hidden = shown.clone();
    // Ctrl-C ends the line instead of this process, which can then restore the settings.
    let interrupt = shown.special_codes[SpecialCodeIndex::VINTR];
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupt;
    // Before the question: the answer may come at once.
    tcsetattr(&terminal, OptionalActions::Now, &hidden)?;
    let mut line = [0; 4096];
    let asked = (&terminal).write_all(question.as_bytes());
    let read = asked.and_then(|()| (&terminal).read(&mut line));
    tcsetattr(&terminal, OptionalActions::Now, &shown)?;
    (&terminal).write_all(b"\n")?;
    let line = str::from_utf8(&line[..read?]).map_err(io::Error::other)?;
    if line.ends_with(char::from(interrupt)) {
        signal_group(Signal::INT);
        return Err(io::ErrorKind::Interrupted.into());
    }
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
