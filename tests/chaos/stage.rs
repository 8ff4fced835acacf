//! Starts the cluster and the workers, with proxies between all of them, and records the history.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};
use tenure::testing::Etcd;

use crate::gateway::Gateway;
use crate::grpc_proxy::GrpcProxy;
use crate::history::{DIRECTOR, Event, Process, What, now};
use crate::mesh::Mesh;
use crate::proxy::{self, Link, Mode};
use crate::secured;
use crate::tools::{self, TENURE};
use crate::worker::{Config, VARIABLE, Workload};

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) const MEMBERS: usize = 3;

/// How many workers there are at a time.
pub(crate) const SLOTS: usize = 4;

/// The slot whose workers reach the cluster through etcd's own `grpc-proxy`. In a secured run they do not: with
/// authentication, that proxy renews no lease.
pub(crate) const PROXIED: usize = SLOTS - 1;

/// The slot whose workers reach it through etcd's own `gateway`.
pub(crate) const GATED: usize = SLOTS - 2;

/// The slot whose workers reach each member through a proxy that can answer by itself.
pub(crate) const MESHED: usize = SLOTS - 3;

/// The slots whose workers have a lease directory, in which `tenure reap --follow` ends the leases of those that were
/// killed.
const REAPED: [usize; 2] = [0, GATED];

pub(crate) struct Stage {
    pub(crate) etcd: Arc<Etcd>,
    pub(crate) ttl: Duration,
    pub(crate) workload: Workload,
    /// From a member to a member.
    pub(crate) between: Vec<Vec<Link>>,
    /// From the workers of a slot to a member.
    pub(crate) clients: Vec<Vec<Link>>,
    endpoints: Vec<Vec<String>>,
    proxy: tokio::sync::Mutex<GrpcProxy>,
    pub(crate) gateway: Gateway,
    /// One for each member.
    pub(crate) meshes: Vec<Mesh>,
    /// One for each member, for the sessions that connect by themselves.
    pub(crate) ways: Vec<Mesh>,
    /// This program, built with an older version of the crate.
    older: Option<PathBuf>,
    workers: Mutex<Vec<Worker>>,
    _reapers: Vec<tokio::process::Child>,
    history: Arc<Mutex<Vec<Event>>>,
    readers: Mutex<Vec<JoinHandle<()>>>,
    dir: tempfile::TempDir,
    seeds: Mutex<fastrand::Rng>,
}

struct Worker {
    process: Process,
    child: Child,
    lifeline: Option<ChildStdin>,
}

impl Stage {
    pub(crate) async fn build(seed: u64, ttl: Duration, workload: Workload) -> Result<Self> {
        let (etcd, between) = proxy::cluster(MEMBERS).await?;
        // In memory if possible: the workers write on their runtimes, which a busy disk would stop for a second.
        let memory = Path::new("/dev/shm");
        let base = if memory.is_dir() { memory.into() } else { std::env::temp_dir() };
        let dir = tempfile::Builder::new().prefix("tenure-chaos-").tempdir_in(base)?;
        let proxy = GrpcProxy::start(&etcd.endpoints(), dir.path()).await?;
        let gateway = Gateway::start(&secured::endpoints(&etcd), dir.path()).await?;
        let mut meshes = Vec::new();
        let mut ways = Vec::new();
        for member in secured::endpoints(&etcd) {
            meshes.push(Mesh::start(&member).await?);
            ways.push(Mesh::start(&member).await?);
        }
        let mut clients = Vec::new();
        let mut endpoints = Vec::new();
        for slot in 0..SLOTS {
            let (mut links, mut addresses) = (Vec::new(), Vec::new());
            for (member, mesh) in secured::endpoints(&etcd).into_iter().zip(&meshes) {
                let (link, (listener, address)) = (Link::new(), proxy::listen()?);
                links.push(link.clone());
                addresses.push(address.to_string());
                let target = match slot {
                    PROXIED if !secured::is_on() => &proxy.endpoint,
                    GATED => &gateway.endpoint,
                    MESHED => &mesh.endpoint,
                    _ => &member,
                };
                tokio::spawn(proxy::serve(listener, target.parse()?, move |_| std::future::ready(link.clone())));
            }
            clients.push(links);
            endpoints.push(addresses);
        }
        let reapers = REAPED.map(|slot| reaper(&lease_dir(dir.path(), slot), &endpoints[slot]));
        Ok(Self {
            etcd,
            ttl,
            workload,
            between,
            clients,
            endpoints,
            proxy: proxy.into(),
            gateway,
            meshes,
            ways,
            older: std::env::var_os("TENURE_CHAOS_OLDER").map(PathBuf::from),
            workers: Mutex::default(),
            _reapers: reapers.into_iter().collect::<Result<_>>()?,
            history: Arc::default(),
            readers: Mutex::default(),
            dir,
            seeds: Mutex::new(fastrand::Rng::with_seed(seed)),
        })
    }

    pub(crate) fn note(&self, what: What) {
        self.add(Event { at: now(), by: DIRECTOR, what });
    }

    pub(crate) fn add(&self, event: Event) {
        lock(&self.history).push(event);
    }

    /// What happened so far, in order of hearing.
    pub(crate) fn history(&self) -> MutexGuard<'_, Vec<Event>> {
        lock(&self.history)
    }

    /// The set in a file.
    pub(crate) fn file(&self) -> PathBuf {
        self.dir.path().join("set")
    }

    /// The processes that there are, by slot.
    pub(crate) fn processes(&self) -> Vec<Process> {
        lock(&self.workers).iter().map(|worker| worker.process).collect()
    }

    /// Starts a worker in a slot, the first one or the next one after the last was killed.
    pub(crate) fn start(&self, slot: usize) -> Result {
        let mut workers = lock(&self.workers);
        let newest = workers.iter().map(|worker| worker.process).max().unwrap_or(DIRECTOR);
        let config = Config {
            process: newest + 1,
            seed: lock(&self.seeds).u64(..),
            endpoints: self.endpoints[slot].clone(),
            ways: self.ways.iter().map(|way| way.endpoint.clone()).collect(),
            is_proxied: slot == PROXIED && !secured::is_on(),
            workload: self.workload,
            ttl: self.ttl,
            file: self.file(),
            lease_dir: REAPED.contains(&slot).then(|| lease_dir(self.dir.path(), slot)),
        };
        let program = match &self.older {
            // In pairs, because even and odd workers have different settings.
            Some(older) if config.process % 4 >= 2 => {
                self.note(What::Older { process: config.process });
                older.clone()
            }
            _ => std::env::current_exe()?,
        };
        let (worker, reader) = Worker::spawn(&program, &config, self.history.clone())?;
        lock(&self.readers).push(reader);
        match workers.get_mut(slot) {
            Some(last) => *last = worker,
            None => workers.push(worker),
        }
        Ok(())
    }

    /// Kills the proxy of one slot, and starts it again after `pause`.
    pub(crate) async fn restart_proxy(&self, pause: Duration) -> Result {
        Ok(self.proxy.lock().await.restart(&self.etcd.endpoints(), self.dir.path(), pause).await?)
    }

    pub(crate) async fn proxy_endpoint(&self) -> String {
        self.proxy.lock().await.endpoint.clone()
    }

    pub(crate) fn stop(&self, slot: usize) -> Result {
        let workers = lock(&self.workers);
        self.note(What::Stopping { process: workers[slot].process });
        let pid = Pid::from_child(&workers[slot].child);
        rustix::process::kill_process(pid, Signal::STOP)?;
        rustix::process::waitid(
            WaitId::Pid(pid),
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )?;
        Ok(())
    }

    pub(crate) fn wake(&self, slot: usize) -> Result {
        let workers = lock(&self.workers);
        rustix::process::kill_process(Pid::from_child(&workers[slot].child), Signal::CONT)?;
        self.note(What::Woken { process: workers[slot].process });
        Ok(())
    }

    /// Kills the worker of a slot, whose place the next takes.
    pub(crate) fn kill(&self, slot: usize) -> Result {
        let mut workers = lock(&self.workers);
        let Worker { process, child, .. } = &mut workers[slot];
        // The next holder may begin before this thread runs again.
        let at = now();
        child.kill()?;
        child.wait()?;
        self.add(Event { at, by: DIRECTOR, what: What::Killed { process: *process } });
        Ok(())
    }

    /// Asks all workers to finish what they wait for.
    pub(crate) fn finish(&self) {
        for worker in lock(&self.workers).iter_mut() {
            if let Some(lifeline) = &mut worker.lifeline {
                let _ = lifeline.write_all(b"finish\n").and_then(|()| lifeline.flush());
            }
        }
    }

    pub(crate) fn all_ended(&self) -> bool {
        lock(&self.workers).iter_mut().all(|worker| matches!(worker.child.try_wait(), Ok(Some(_))))
    }

    /// Ends all workers, and takes all that they have said.
    pub(crate) fn close(&self) -> Vec<Event> {
        lock(&self.workers).clear();
        for reader in std::mem::take(&mut *lock(&self.readers)) {
            reader.join().expect("workers write events");
        }
        std::mem::take(&mut self.history())
    }

    /// A worker that ended by itself before it was asked to.
    pub(crate) fn deserter(&self) -> Option<String> {
        let mut workers = lock(&self.workers);
        let ended = workers.iter_mut().find_map(|worker| Some((worker.process, worker.child.try_wait().ok()??)));
        ended.map(|(process, status)| format!("worker {process} ended by itself: {status}"))
    }

    /// Describes each link that does not pass everything on.
    pub(crate) fn broken_links(&self) -> Vec<String> {
        let mut broken = Vec::new();
        for (source, table) in [("member", &self.between), ("slot", &self.clients)] {
            for (from, links) in table.iter().enumerate() {
                for (to, mode) in links.iter().map(Link::mode).enumerate().filter(|(_, mode)| *mode != Mode::Pass) {
                    broken.push(format!("the link from {source} {from} to member {to} is at {mode:?}"));
                }
            }
        }
        for (member, _) in self.ways.iter().enumerate().filter(|(_, way)| way.is_sick()) {
            broken.push(format!("the proxy before member {member} fails some kinds of request"));
        }
        broken
    }

    /// The logs of the members and of the workers.
    pub(crate) fn copy_logs(&self, into: &Path) -> Result {
        for dir in [self.etcd.dir(), self.dir.path()] {
            for entry in std::fs::read_dir(dir)? {
                let path = entry?.path();
                if path.is_file() {
                    std::fs::copy(&path, into.join(path.file_name().expect("it is in a directory")))?;
                }
            }
        }
        Ok(())
    }
}

impl Worker {
    fn spawn(program: &Path, config: &Config, history: Arc<Mutex<Vec<Event>>>) -> Result<(Self, JoinHandle<()>)> {
        let log = config.file.with_file_name(format!("worker-{}.log", config.process));
        let mut command = Command::new(program);
        command.env(VARIABLE, serde_json::to_string(config)?);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(std::fs::File::create(log)?);
        #[cfg(unix)]
        {
            use std::os::unix::process::CommandExt;
            // A Ctrl-C at the terminal is the director's alone to hear: a stopped worker would not.
            command.process_group(0);
        }
        let mut child = command.spawn()?;
        let lines = BufReader::new(child.stdout.take().expect("it is piped"));
        let reader = std::thread::spawn(move || {
            for line in lines.lines().map_while(std::result::Result::ok) {
                let event = serde_json::from_str(&line).expect("workers write events");
                lock(&history).push(event);
            }
        });
        let lifeline = child.stdin.take();
        Ok((Self { process: config.process, child, lifeline }, reader))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // One that has ended was reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn lease_dir(dir: &Path, slot: usize) -> PathBuf {
    dir.join(format!("leases-{slot}"))
}

/// Creates a lease directory and starts its reaper, which reaches etcd as the workers of the slot do.
fn reaper(dir: &Path, endpoints: &[String]) -> Result<tokio::process::Child> {
    std::fs::create_dir(dir)?;
    let log = std::fs::File::create(dir.with_extension("log"))?;
    let mut command = tools::command(TENURE);
    command.args(["reap", "--follow", "--endpoints", &endpoints.join(",")]).arg(dir);
    Ok(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()?)
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
