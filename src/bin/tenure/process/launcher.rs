//! The child before it becomes the command: it is this program again. It gets the terminal and the mark for the
//! command, and reports why the command cannot be run. Under a hold, it also makes sure that the command dies with
//! `tenure`, and waits at the [`gate`].
//!
//! The arguments are `PARENT SIGNAL[:GATE] MARK PROGRAM..`, and keep their places in every release. On other systems
//! than Linux, the launcher is a newer or an older program than its parent if the file was replaced. With one more
//! argument, it would run the wrong program.

use std::env;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use nix::sys::signal::{self, SigSet};
use rustix::process::{Pid, Signal, getpgrp, getpid, getppid};

use super::descendants::{self, Descendants};
use super::gate;
use super::terminal::{self, Terminal};
use crate::failure::{LOST, NOT_EXECUTABLE, NOT_FOUND};
use crate::printable::printable;
use crate::stderr;

/// Checked before the command line is parsed, so that no variable can interfere.
const ASKED: &str = "__exec-as-child-of";

/// A command that runs this very program, even if its file was replaced meanwhile.
pub(crate) fn this_program() -> io::Result<Command> {
    let mut command = Command::new(own_path()?);
    command.arg0("tenure");
    Ok(command)
}

fn own_path() -> io::Result<PathBuf> {
    if !cfg!(target_os = "linux") {
        return env::current_exe();
    }
    let link = PathBuf::from("/proc/self/exe");
    // The error of `spawn` names no file, and reads as if the user's command were missing.
    if link.read_link().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return Err(io::Error::other("/proc/self/exe is missing: mount /proc, which `tenure` needs to run a command"));
    }
    Ok(link)
}

/// A command that runs `program` as described above. Only a command under a hold has a `gate`. On Linux, such a command
/// gets SIGKILL when the thread that started it ends.
pub(crate) fn command(program: &[OsString], descendants: &Descendants, gate: Option<&OwnedFd>) -> io::Result<Command> {
    let mut command = this_program()?;
    let signal_and_gate = match gate {
        Some(gate) => format!("{}:{}", Signal::KILL.as_raw(), gate.as_raw_fd()),
        None => "0".to_owned(),
    };
    command.arg(ASKED).arg(getpid().as_raw_nonzero().to_string()).arg(signal_and_gate);
    command.arg(descendants.mark.map_or_default(|mark| mark.to_string())).args(program);
    Ok(command)
}

/// Blocks two signals in this thread, and in the processes that it starts. The child has to undo this.
///
/// - A background process gets SIGTTOU for taking the terminal back, or for writing to it where that is forbidden.
/// - If SIGTSTP stopped a child before its program has started, this thread would wait for the child. Other threads
///   still receive SIGTSTP.
pub(crate) fn set_terminal_stops(blocked: bool) {
    let mut stops = SigSet::empty();
    stops.add(signal::Signal::SIGTTOU);
    stops.add(signal::Signal::SIGTSTP);
    let done = if blocked { stops.thread_block() } else { stops.thread_unblock() };
    done.expect("the set and the operation are valid");
}

/// Becomes the command if this is the child; returns an exit code if it cannot.
pub(crate) fn run_if_asked() -> Option<u8> {
    let mut args = env::args_os().skip(1);
    if args.next()? != ASKED {
        return None;
    }
    let parent = Pid::from_raw(args.next()?.to_str()?.parse().ok()?)?;
    let signal_and_gate = args.next()?.into_string().ok()?;
    let mut numbers = signal_and_gate.split(':').map(|number| number.parse().ok());
    let at_death = numbers.next().flatten().and_then(Signal::from_named_raw);
    let gate = numbers.next().flatten();
    let mark = args.next()?.to_str()?.parse().ok();
    let program = args.next()?;
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_parent_process_death_signal(at_death) {
        stderr::print(format!("tenure: cannot tie the command to this process: {error}\n"));
        return Some(NOT_EXECUTABLE);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = at_death;
    // `tenure` may have been killed before this process asked for the parent-death signal.
    if getppid() != Some(parent) {
        return Some(LOST);
    }
    match gate.map_or(Ok(true), gate::wait) {
        Ok(true) => {}
        Ok(false) => return Some(LOST),
        Err(error) => {
            stderr::print(format!("tenure: cannot wait until the command may start: {error}\n"));
            return Some(NOT_EXECUTABLE);
        }
    }
    if let Some(mark) = mark {
        descendants::set_mark(mark);
    }
    if terminal::is_for_command()
        && let Some(mut terminal) = terminal::group_of(Some(parent)).and_then(Terminal::open)
    {
        terminal.lend(getpgrp());
    }
    set_terminal_stops(false);
    let error = Command::new(&program).args(args).exec();
    stderr::print(format!("tenure: {}: {error}\n", printable(&program.to_string_lossy())));
    Some(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
}
