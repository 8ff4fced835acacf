//! Receives signals, for `tenure` and for the command.

use std::future::poll_fn;
use std::io;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::timeout;

use super::terminal;

/// Signals that end a process.
pub(crate) const ENDING: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// Signals that are passed on to the command.
pub(crate) const FORWARDED: [Signal; 9] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::WINCH,
    Signal::TSTP,
    Signal::CONT,
];

pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The number of the last SIGINT, SIGQUIT or SIGTERM, or 0. The handler itself sets it, so it is never late.
    ending: Arc<AtomicUsize>,
    /// The same for SIGHUP, which may turn out to be no request to end.
    hung_up: Arc<AtomicBool>,
    /// SIGINT has arrived here.
    interrupted: bool,
    /// SIGINT has ended the command while it had the terminal.
    pub(crate) command_interrupted: bool,
    /// When the end of the command was noticed.
    pub(crate) command_ended: Option<Instant>,
}

/// How much later than the end of the command or its helper a signal may be noticed that was sent before it.
const SIGNAL_DELAY_LIMIT: Duration = Duration::from_millis(500);

impl Signals {
    /// Listens for the signals in `wanted`, without those that our parent has set to be ignored, as `nohup` does.
    pub(crate) fn listen(wanted: &[Signal]) -> io::Result<Self> {
        let ignored = ignored();
        let ending = Arc::new(AtomicUsize::new(0));
        let hung_up = Arc::new(AtomicBool::new(false));
        let mut streams = Vec::new();
        for &heard in wanted.iter().filter(|wanted| !ignored.contains(wanted)) {
            streams.push((heard, signal(SignalKind::from_raw(heard.as_raw()))?));
            if heard == Signal::HUP {
                signal_hook::flag::register(heard.as_raw(), hung_up.clone())?;
            } else if ENDING.contains(&heard) {
                signal_hook::flag::register_usize(heard.as_raw(), ending.clone(), heard.as_raw() as usize)?;
            }
        }
        Ok(Self { streams, ending, hung_up, interrupted: false, command_interrupted: false, command_ended: None })
    }

    /// Returns a signal that has arrived here and ends a process, even if it was passed on to the command.
    pub(crate) fn told_to_end(&self) -> Option<Signal> {
        let last = self.ending.load(Ordering::SeqCst);
        let hang_up = self.hung_up.load(Ordering::SeqCst).then_some(Signal::HUP);
        ENDING.into_iter().find(|signal| signal.as_raw() as usize == last).or(hang_up)
    }

    /// Does the same for a signal that nobody has read yet, and reads it. Otherwise [`ending`](Self::ending) would
    /// return it later, as if it were a second one. The price: two signals at that moment can count as one.
    pub(crate) async fn read_told_to_end(&mut self) -> Option<Signal> {
        let signal = self.told_to_end()?;
        let _ = timeout(SIGNAL_DELAY_LIMIT, self.ending()).await;
        Some(signal)
    }

    /// Notes a SIGHUP that only the command has got, unless it is ignored.
    pub(crate) fn assume_hang_up(&self) {
        if self.streams.iter().any(|(signal, _)| *signal == Signal::HUP) {
            self.hung_up.store(true, Ordering::SeqCst);
        }
    }

    /// Forgets SIGHUP, because the command has survived it.
    pub(crate) fn forget_hang_up(&self) {
        self.hung_up.store(false, Ordering::SeqCst);
    }

    /// The next one that ends a process and was not for the command. Meanwhile Ctrl-Z stops this process. Ignores the
    /// others.
    pub(crate) async fn ending(&mut self) -> Signal {
        loop {
            match self.next().await {
                Signal::TSTP => terminal::stop(),
                signal if ENDING.contains(&signal) && !self.was_for_command(signal) => return signal,
                _ => {}
            }
        }
    }

    /// A service manager signals this process and the command at once, and the command may end before this process
    /// notices. Ctrl-C reaches only one of the two.
    fn was_for_command(&self, signal: Signal) -> bool {
        signal != Signal::INT && self.command_ended.is_some_and(|at| at.elapsed() < SIGNAL_DELAY_LIMIT)
    }

    /// The next one. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Signal {
        let signal = poll_fn(|context| {
            let mut streams = self.streams.iter_mut();
            let arrived = streams.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        if signal == Signal::INT {
            self.interrupted = true;
        }
        signal
    }

    /// Returns whether Ctrl-C has reached only the command, and not the processes around `tenure`.
    pub(crate) fn only_command_interrupted(&self) -> bool {
        self.command_interrupted && !self.interrupted
    }
}

/// Returns the ignored signals, or none if this is unknown. To ask the system directly takes unsafe code.
fn ignored() -> Vec<Signal> {
    ignored_by_proc().or_else(ignored_by_shell).unwrap_or_default()
}

fn ignored_by_proc() -> Option<Vec<Signal>> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    let mask = u64::from_str_radix(mask.trim(), 16).ok()?;
    Some(FORWARDED.into_iter().filter(|signal| mask & (1 << (signal.as_raw() - 1)) != 0).collect())
}

/// A shell inherits which signals are ignored, and POSIX does not let it trap those.
fn ignored_by_shell() -> Option<Vec<Signal>> {
    let script = r#"for signal; do trap "echo $signal" $signal; kill -$signal $$; done"#;
    let number = |signal: Signal| signal.as_raw().to_string();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script, "sh"]).args(ENDING.map(number)).env_clear().stdin(Stdio::null());
    let trapped = String::from_utf8(shell.output().ok().filter(|output| output.status.success())?.stdout).ok()?;
    Some(ENDING.into_iter().filter(|&signal| !trapped.lines().any(|line| line == number(signal))).collect())
}
