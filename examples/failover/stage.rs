//! Starts the processes, reads their reports, and checks them.
//!
//! All processes write into one pipe, so their lines arrive in the order in which they were written.

use std::io::{self, BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::timeline::Timeline;

/// For what should happen at once: far more than a busy machine needs.
pub(crate) const EVENT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Stage {
    pub(crate) timeline: Timeline,
    pub(crate) endpoints: Vec<String>,
    pub(crate) namespace: String,
    /// Each name has a lease directory in it, as if it had a machine of its own.
    machines: TempDir,
    pipe: io::PipeWriter,
    lines: mpsc::UnboundedReceiver<Line>,
}

/// What a process has said.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) at: Instant,
    pub(crate) who: String,
    event: String,
    pub(crate) token: Option<i64>,
}

impl Stage {
    pub(crate) fn set(endpoints: Vec<String>, namespace: String) -> anyhow::Result<Self> {
        let (reader, pipe) = io::pipe()?;
        let (heard, lines) = mpsc::unbounded_channel();
        thread::spawn(move || {
            for line in BufReader::new(reader).lines().map_while(Result::ok) {
                let _ = heard.send(Line::parse(&line));
            }
        });
        Ok(Self { timeline: Timeline::begin(), endpoints, namespace, machines: tempfile::tempdir()?, pipe, lines })
    }

    /// Starts this program again, in a part, under a name.
    pub(crate) fn start(&self, part: &str, name: &str) -> anyhow::Result<Actor> {
        let lease_dir = self.machines.path().join(name);
        fs::create_dir_all(&lease_dir)?;
        let mut child = Command::new(env::current_exe()?)
            .args([part, name, &self.namespace])
            .arg(lease_dir)
            .env("ETCD_ENDPOINTS", self.endpoints.join(","))
            .stdin(Stdio::piped())
            .stdout(self.pipe.try_clone()?)
            // A Ctrl-C at the terminal is for the demo, which ends the others.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let stdin = child.stdin.take();
        Ok(Actor { name: name.to_owned(), child, _stdin: stdin })
    }

    /// Something that the demo does itself.
    pub(crate) fn note(&self, who: &str, event: &str, token: Option<i64>) -> Instant {
        let now = Instant::now();
        self.timeline.row(now, who, event, token);
        now
    }

    /// Hears the next line, which must be that `who` says `event`.
    pub(crate) async fn expect(&mut self, who: &str, event: &str, limit: Duration) -> anyhow::Result<Line> {
        let Ok(line) = timeout(limit, self.lines.recv()).await else {
            bail!("{who} should have said `{event}` within {limit:?}, and nobody said anything");
        };
        let line = line.context("the pipe is closed")?;
        self.timeline.row(line.at, &line.who, &line.event, line.token);
        ensure!(
            line.who == who && line.event == event,
            "{who} should have said `{event}`, and {} said `{}`",
            line.who,
            line.event
        );
        Ok(line)
    }

    /// Insists that nobody has said anything more.
    pub(crate) fn expect_silence(&mut self) -> anyhow::Result<()> {
        match self.lines.try_recv() {
            Ok(line) => bail!("{} should have said nothing, and said `{}`", line.who, line.event),
            Err(_) => Ok(()),
        }
    }
}

impl Line {
    fn parse(line: &str) -> Self {
        let mut fields = line.split('\t').map(str::to_owned);
        let mut field = || fields.next().unwrap_or_default();
        Self { at: Instant::now(), who: field(), event: field(), token: field().parse().ok() }
    }
}

/// A process that has been started. It ends when this is dropped.
pub(crate) struct Actor {
    pub(crate) name: String,
    child: Child,
    /// Closed, it would end the process.
    _stdin: Option<ChildStdin>,
}

impl Actor {
    pub(crate) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.with_context(|| format!("{} has ended", self.name))?, signal)?)
    }

    /// Kills the process, and waits until it has ended, as a supervisor does.
    pub(crate) async fn kill(mut self) -> anyhow::Result<()> {
        Ok(self.child.kill().await?)
    }

    /// Waits until the process has ended by itself, in good order.
    pub(crate) async fn leave(mut self) -> anyhow::Result<()> {
        let status = timeout(EVENT_TIMEOUT, self.child.wait()).await;
        let status = status.with_context(|| format!("{} did not end within {EVENT_TIMEOUT:?}", self.name))??;
        ensure!(status.success(), "{} ended with {status}", self.name);
        Ok(())
    }
}

/// Waits until `holds` does.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !holds().await? {
        ensure!(begun.elapsed() < EVENT_TIMEOUT, "waited {EVENT_TIMEOUT:?} in vain until {what}");
        sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}
