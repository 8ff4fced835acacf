//! Ends the command before the deadline of its lock.
//!
//! 1. It is a thread of its own, so a blocked runtime, etcd or terminal cannot stop it.
//! 2. It uses only the guard's deadline. The deadline moves with every renewal, is in the past when the hold is lost,
//!    and also counts the time that the machine sleeps.
//! 3. It opens the command's [`Gate`] after it has told the kill helper the group and the deadline. If a signal is due
//!    by then, the gate stays shut, and the launcher gets that signal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::Signal;
use tenure::Deadline;
use tokio::sync::mpsc::UnboundedSender;

use super::child::Processes;
use super::gate::Gate;
use super::held::Hold;
use super::kill_helper::KillHelper;
use crate::options::OnJeopardy;

/// SIGKILL is sent this long before the deadline, so that the processes have ended when the next holder starts.
pub(crate) const KILL_MARGIN: Duration = Duration::from_millis(500);

/// The longest sleep, because timers stop while the machine sleeps.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often the kill helper is told one deadline. If each write is slow, the command has to start all the same.
const MAX_MESSAGES_PER_DEADLINE: usize = 3;

/// The strongest signal that the command got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Escalation {
    Nothing,
    /// SIGTERM.
    Asked,
    /// SIGKILL.
    Killed,
}

pub(crate) struct Watchdog {
    thread: JoinHandle<Escalation>,
    done: Arc<AtomicBool>,
}

/// What the watchdog watches, and what it does.
pub(crate) struct WatchdogConfig {
    pub(crate) hold: Arc<Hold>,
    pub(crate) processes: Arc<Processes>,
    pub(crate) kill_helper: KillHelper,
    /// As granted.
    pub(crate) ttl: Duration,
    pub(crate) on_jeopardy: OnJeopardy,
    /// Reports every escalation.
    pub(crate) escalations: UnboundedSender<Escalation>,
}

impl Watchdog {
    pub(crate) fn start(watch: WatchdogConfig, gate: Gate) -> std::io::Result<Self> {
        let done = Arc::new(AtomicBool::new(false));
        let over = done.clone();
        let thread = thread::Builder::new().name("watchdog".into()).spawn(move || watch.run(gate, &over))?;
        Ok(Self { thread, done })
    }

    /// Makes it check now, because something has happened to the hold.
    pub(crate) fn wake(&self) {
        self.thread.thread().unpark();
    }

    /// Stops it after the end of the command.
    pub(crate) fn stop(self) -> Escalation {
        self.done.store(true, Ordering::Release);
        self.wake();
        self.thread.join().expect("the watchdog does not panic")
    }
}

impl WatchdogConfig {
    fn run(mut self, gate: Gate, over: &AtomicBool) -> Escalation {
        let mut gate = Some(gate);
        let mut done = Escalation::Nothing;
        let mut last_deadline = None;
        while !over.load(Ordering::Acquire) {
            let deadline = self.hold.deadline();
            if last_deadline != Some(deadline) {
                last_deadline = Some(deadline);
                self.inform_helper(deadline);
            }
            // Read again, because this process may have been stopped meanwhile.
            let remaining = self.hold.deadline().remaining();
            let due = due(remaining, self.ttl, self.on_jeopardy);
            match due {
                // The runtime and the kill helper kill, too. But the one may be blocked, and the other killed.
                Escalation::Killed => self.processes.kill(),
                Escalation::Asked if done < due => {
                    self.processes.tell(Signal::TERM);
                }
                _ => {}
            }
            if done < due {
                done = due;
                let _ = self.escalations.send(due);
            }
            match gate.take() {
                Some(gate) if due == Escalation::Nothing => gate.open(),
                // This also ends a launcher that ignores SIGTERM.
                shut => drop(shut),
            }
            thread::park_timeout(nap(remaining, self.ttl));
        }
        done
    }

    /// Tells the kill helper the time that remains. If this process is held up on the way, the helper gets too much
    /// time, so it is told again.
    fn inform_helper(&mut self, deadline: Deadline) {
        for _ in 0..MAX_MESSAGES_PER_DEADLINE {
            let told = deadline.remaining();
            // Later than the watchdog itself, which may hear of a renewal in the last moment.
            self.kill_helper.allow(self.processes.id, told.saturating_sub(KILL_MARGIN / 2));
            let delay = told.saturating_sub(deadline.remaining());
            if delay < KILL_MARGIN / 4 {
                return;
            }
        }
    }
}

/// How long before the deadline SIGTERM is due.
pub(crate) fn ask(ttl: Duration) -> Duration {
    ttl / 4
}

/// Returns what must have been done when this much time remains.
fn due(remaining: Duration, ttl: Duration, on_jeopardy: OnJeopardy) -> Escalation {
    if remaining <= KILL_MARGIN {
        Escalation::Killed
    } else if remaining <= ask(ttl) && on_jeopardy == OnJeopardy::Term {
        Escalation::Asked
    } else {
        Escalation::Nothing
    }
}

/// Returns the time until the next escalation can be due.
fn nap(remaining: Duration, ttl: Duration) -> Duration {
    let next = if remaining > ask(ttl) { ask(ttl) } else { KILL_MARGIN };
    remaining
        .checked_sub(next)
        .map_or(CLOCK_CHECK_INTERVAL, |until| until.clamp(Duration::from_millis(1), CLOCK_CHECK_INTERVAL))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::MIN_TTL_OF_COMMAND;

    const TTL: Duration = Duration::from_secs(10);

    #[test]
    fn it_asks_at_a_quarter_and_kills_at_half_a_second() {
        let at = |millis, policy| due(Duration::from_millis(millis), TTL, policy);
        let times = [9_800, 2_501, 2_500, 501, 500, 0];
        let (nothing, asked, killed) = (Escalation::Nothing, Escalation::Asked, Escalation::Killed);
        assert_eq!(times.map(|time| at(time, OnJeopardy::Term)), [nothing, nothing, asked, asked, killed, killed]);
        assert_eq!(
            times.map(|time| at(time, OnJeopardy::Ignore)),
            [nothing, nothing, nothing, nothing, killed, killed]
        );
    }

    /// Renewals come six times in a TTL: they must not look like trouble, and there must be time to end.
    #[test]
    fn the_shortest_ttl_leaves_time_before_and_between() {
        let ask = ask(MIN_TTL_OF_COMMAND);
        assert!(ask < MIN_TTL_OF_COMMAND / 2 && ask >= KILL_MARGIN + Duration::from_millis(250));
    }

    #[test]
    fn it_never_sleeps_past_what_is_due() {
        for millis in 0..9_800 {
            let remaining = Duration::from_millis(millis);
            let nap = nap(remaining, TTL);
            assert!(!nap.is_zero() && nap <= CLOCK_CHECK_INTERVAL);
            for mark in [ask(TTL), KILL_MARGIN] {
                assert!(remaining <= mark || remaining - nap.min(remaining) >= mark, "{remaining:?}");
            }
        }
    }
}
