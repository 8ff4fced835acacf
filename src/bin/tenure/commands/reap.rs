//! `tenure reap`: revokes the leases of processes that have ended. Only [`evidence`] decides which these are.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;
use serde_json::json;
use tenure::etcd_client::{Client, Error};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::session::interruptible;
use crate::args::{Common, Reap};
use crate::connect;
use crate::denied::is_denied;
use crate::evidence::{self, DeadLease, Finding, MISMATCH, RECHECK_DELAYS};
use crate::failure::{Exit, Failure, OTHER, UNREACHABLE, USAGE};
use crate::output::Output;
use crate::process::signals::{ENDING, Signals};

/// How often `--follow` looks for new files, and how soon it tries again after a failure.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How often `--follow` uses its login. By default, etcd forgets one after five idle minutes.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// How long `--follow` may go on after SIGTERM. The kubelet gives a sidecar 2 s.
const LAST_PASS_TIMEOUT: Duration = Duration::from_millis(1_800);

/// For so many files a thread waits. Further ones are polled.
const MAX_WAITING_THREADS: usize = 256;

pub(crate) async fn reap(common: &Common, Reap { dir, follow }: Reap, output: Output) -> Result<Exit, Failure> {
    let mut signals = Signals::listen(&ENDING)?;
    evidence::list(&dir).map_err(|error| Failure::new(USAGE, format_args!("{}: {error}", dir.display())))?;
    let mut reaper = Reaper { common, dir: &dir, output, client: None, settled: BTreeSet::new() };
    let work = async { if follow { reaper.follow().await } else { reaper.once().await } };
    let exit = interruptible(&mut signals, work).await?;
    // When the grace period of a pod is over, its service is killed at about this moment.
    if follow && exit == Exit::by(Signal::TERM) {
        reaper.settled.clear();
        if let Ok(Err(failure)) = timeout(LAST_PASS_TIMEOUT, interruptible(&mut signals, reaper.once())).await {
            output.failure(&failure);
        }
    }
    Ok(exit)
}

struct Reaper<'a> {
    common: &'a Common,
    dir: &'a Path,
    output: Output,
    client: Option<Client>,
    /// Files that need not be examined: a thread waits for their lock, or their lease is gone and they cannot be
    /// removed.
    settled: BTreeSet<PathBuf>,
}

impl Reaper<'_> {
    async fn once(&mut self) -> Result<Exit, Failure> {
        let mut pauses = RECHECK_DELAYS.into_iter();
        loop {
            let mut is_locked = false;
            let notice = |_: &Path| {
                is_locked = true;
                false
            };
            let outcome = self.pass(notice).await;
            match (outcome, pauses.next()) {
                (Ok(()), Some(pause)) if is_locked => sleep(pause).await,
                (outcome, _) => return outcome.map(|()| Exit::SUCCESS),
            }
        }
    }

    async fn follow(&mut self) -> Result<Exit, Failure> {
        // A wrong address or password shows now, and not at the first crash.
        let mut reported = match self.probe().await {
            Ok(()) => None,
            Err(failure) if failure.code == UNREACHABLE => Some(self.tell(failure, None)),
            Err(failure) => return Err(failure),
        };
        let (sender, mut unlocked) = unbounded_channel();
        let mut threads = 0;
        let mut probed = Instant::now();
        loop {
            if probed.elapsed() >= PROBE_INTERVAL {
                // An outage matters only if there is a lease to revoke, and that request tells of it.
                let _ = self.probe().await;
                probed = Instant::now();
            }
            let wait = |file: &Path| {
                let waits = threads < MAX_WAITING_THREADS && wait_for_lock(file, sender.clone()).is_ok();
                threads += usize::from(waits);
                waits
            };
            reported = self.pass(wait).await.err().map(|failure| self.tell(failure, reported.take()));
            if let Ok(Some(file)) =
                timeout(if reported.is_some() { RETRY_INTERVAL } else { SCAN_INTERVAL }, unlocked.recv()).await
            {
                threads -= 1;
                self.settled.remove(&file);
            }
        }
    }

    /// Keeps the connection and the login ready for a crash. etcd checks the token of a read even if it denies the
    /// read.
    async fn probe(&mut self) -> Result<(), Failure> {
        let key = format!("{}~session/", self.common.namespace);
        let read = async |mut client: Client| match client.get(key.as_str(), None).await {
            Err(Error::GRpcStatus(status)) if is_denied(&status) => Ok(()),
            read => read.map(|_| ()),
        };
        self.ask(read).await
    }

    /// Prints a failure, unless the last one was the same. An outage is one failure, whatever its texts are.
    fn tell(&self, failure: Failure, last: Option<Failure>) -> Failure {
        let is_same = |last: Failure| {
            last.message == failure.message || (last.code == UNREACHABLE && failure.code == UNREACHABLE)
        };
        if !last.is_some_and(is_same) {
            self.output.note(format_args!("{}; trying again", failure.message));
        }
        failure
    }

    /// Examines each file once. One that fails keeps no other from being reaped. `wait` gets the files that are locked,
    /// and returns whether it waits for them.
    async fn pass(&mut self, mut wait: impl FnMut(&Path) -> bool) -> Result<(), Failure> {
        let files = evidence::list(self.dir).map_err(|error| of_file(self.dir, &error))?;
        let files = BTreeSet::from_iter(files);
        self.settled.retain(|file| files.contains(file));
        let mut outcome = Ok(());
        let mut dead = Vec::new();
        for file in &files - &self.settled {
            match evidence::examine(&file) {
                Ok(Finding::Dead(lease)) => dead.push((lease, file)),
                Ok(Finding::Locked) => {
                    let waits = wait(&file);
                    self.settled.extend(waits.then_some(file));
                }
                Ok(Finding::Mismatch) => self.output.note(format_args!("{}: {MISMATCH}", file.display())),
                Ok(Finding::Nothing) => {}
                Err(error) => outcome = outcome.and(Err(of_file(&file, &error))),
            }
        }
        for (lease, file) in dead {
            match self.revoke(&lease, file).await {
                Err(failure) if failure.code == UNREACHABLE => return Err(failure),
                revoked => outcome = outcome.and(revoked),
            }
        }
        outcome
    }

    /// If etcd refuses, the file stays for a reaper with more permissions. Once the lease has expired, etcd refuses
    /// nobody.
    async fn revoke(&mut self, DeadLease { id, identity }: &DeadLease, file: PathBuf) -> Result<(), Failure> {
        let revoke = async |mut client: Client| match client.lease_revoke(*id).await {
            Err(Error::GRpcStatus(status)) if status.message() == "etcdserver: requested lease not found" => Ok(false),
            revoked => revoked.map(|_| true),
        };
        let lease = format!("{id:x}");
        let named =
            |Failure { code, message }| Failure::new(code, format_args!("lease {lease} of {identity}: {message}"));
        let was_alive = self.ask(revoke).await.map_err(named)?;
        let removed = evidence::remove(&file).map_err(|error| of_file(&file, &error));
        self.settled.insert(file);
        if was_alive {
            let object = json!({ "event": "reaped", "lease": lease, "identity": identity });
            // Nobody reads it: no reason to leave other leases.
            let _ = self.output.event(format_args!("reaped {identity} lease {lease}"), &object).await;
        }
        removed
    }

    /// Sends a request that does no harm twice. After a failure, the next one connects and logs in anew.
    async fn ask<T>(&mut self, send: impl AsyncFn(Client) -> Result<T, Error>) -> Result<T, Failure> {
        let Common { endpoints, command_timeout, .. } = self.common;
        let client = match self.client.take() {
            Some(client) => client,
            None => connect::client(self.common).await?,
        };
        let answer = connect::answer(endpoints, *command_timeout, async || send(client.clone()).await).await?;
        self.client = Some(client);
        Ok(answer)
    }
}

/// Starts a thread that sends `path` when its file is no longer locked. That is a reason to examine it, and no proof.
fn wait_for_lock(path: &Path, unlocked: UnboundedSender<PathBuf>) -> io::Result<()> {
    let file = evidence::open(path)?;
    let path = path.to_owned();
    thread::Builder::new().name("reap".into()).spawn(move || {
        if flock(&file, FlockOperation::LockExclusive).is_err() {
            thread::sleep(SCAN_INTERVAL);
        }
        drop(file);
        let _ = unlocked.send(path);
    })?;
    Ok(())
}

fn of_file(path: &Path, error: &io::Error) -> Failure {
    Failure::new(OTHER, format_args!("{}: {error}", path.display()))
}
