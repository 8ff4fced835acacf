//! A worker: a process with one session, which locks, campaigns and observes until it is told to finish.
//!
//! It writes each event as a line on standard output. If its standard input ends, the worker ends at once. A line on
//! standard input asks it to finish its work and to close the session.

use std::io::{BufRead, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tenure::etcd_client::{Client, KvClient};
use tenure::{Guard, Session};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;

use crate::check::NAMESPACE;
use crate::history::{Event, Hold, Nanos, Process, What, now};
use crate::together::SHELVES;
use crate::{datagrams, leaders, long, requests, secured, shares, steady, together, work};

/// The environment variable that makes a process a worker.
pub(crate) const VARIABLE: &str = "TENURE_CHAOS_WORKER";

/// How long a question of the worker's own to etcd may take.
pub(crate) const ASK: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) process: Process,
    pub(crate) seed: u64,
    pub(crate) endpoints: Vec<String>,
    /// The endpoints for the session that connects by itself.
    pub(crate) ways: Vec<String>,
    /// Whether the endpoints lead to etcd's `grpc-proxy`.
    pub(crate) is_proxied: bool,
    pub(crate) workload: Workload,
    pub(crate) ttl: Duration,
    /// The set in a file.
    pub(crate) file: PathBuf,
    pub(crate) lease_dir: Option<PathBuf>,
}

/// What the workers and the commands do in a run. Both at once would be too much for two cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Workload {
    /// They use every kind of lock, in short queues.
    Mixed,
    /// They all wait for one mutex.
    LongQueue,
}

/// Where events go.
#[derive(Debug)]
pub(crate) struct Log {
    process: Process,
}

impl Log {
    pub(crate) fn say(&self, what: What) {
        self.say_at(now(), what);
    }

    pub(crate) fn say_at(&self, at: Nanos, what: What) {
        let event = Event { at, by: self.process, what };
        let mut line = serde_json::to_vec(&event).expect("events are plain data");
        line.push(b'\n');
        // One write: a line is in the pipe as a whole or not at all.
        if std::io::stdout().lock().write_all(&line).is_err() {
            std::process::exit(0);
        }
    }
}

/// What the workloads share.
pub(crate) struct Worker {
    pub(crate) config: Config,
    pub(crate) log: Log,
    pub(crate) session: Session,
    pub(crate) kv: KvClient,
    pub(crate) finish: CancellationToken,
    /// Fires when this worker does not want the desk any more.
    pub(crate) desk_closed: CancellationToken,
    asks: AtomicU64,
    elements: AtomicU64,
}

impl Worker {
    pub(crate) fn next_ask(&self) -> u64 {
        self.asks.fetch_add(1, Ordering::Relaxed)
    }

    /// Says whether a request succeeded that is not for a hold.
    pub(crate) fn tried(&self, what: &str, succeeded: bool) {
        self.log.say(What::Tried { what: what.to_owned(), succeeded });
    }

    /// Never the same in any process.
    pub(crate) fn next_element(&self) -> u64 {
        u64::from(self.config.process) << 32 | self.elements.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn hold(guard: &Guard) -> Hold {
        Hold { name: guard.name().to_owned(), token: guard.token().into() }
    }

    /// Says that the guard is valid, if it is, and until when. The instant is one before it is asked.
    pub(crate) fn say_validity(&self, guard: &Guard) -> Option<Nanos> {
        let at = now();
        let deadline = deadline(guard);
        if !guard.is_valid() {
            return None;
        }
        self.log.say_at(at, What::Valid { hold: Self::hold(guard), deadline });
        Some(deadline)
    }
}

/// The guard's deadline on the common clock, or a little less.
pub(crate) fn deadline(guard: &Guard) -> Nanos {
    let at = now();
    at + u64::try_from(guard.deadline().remaining().as_nanos()).expect("a TTL is seconds")
}

/// Writes the troubles of the sessions to standard error, on the clock of the history. A run that fails keeps them.
fn log_troubles() {
    let clock: fn(&mut Writer<'_>) -> std::fmt::Result = |writer| write!(writer, "{}", now());
    // Each target includes those below it, such as `tenure::session::refused`.
    let targets = ["tenure::check", "tenure::client", "tenure::session", "tenure::transport"];
    let troubles = targets.map(|target| (target, Level::DEBUG));
    let lines = tracing_subscriber::fmt::layer().with_timer(clock).with_ansi(false).with_writer(std::io::stderr);
    tracing_subscriber::registry().with(Targets::new().with_targets(troubles)).with(lines).init();
}

pub(crate) fn main(config: &str) {
    log_troubles();
    let config: Config = serde_json::from_str(config).expect("the director knows what a worker needs");
    let finish = CancellationToken::new();
    let told = finish.clone();
    std::thread::spawn(move || {
        for _ in std::io::stdin().lock().lines().map_while(Result::ok) {
            told.cancel();
        }
        std::process::exit(0);
    });
    // Both flavors, since tasks meet otherwise in them.
    let mut runtime = if config.process.is_multiple_of(2) {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    let runtime = runtime.worker_threads(2).enable_all().build().expect("a runtime");
    runtime.block_on(run(config, finish));
    std::process::exit(0);
}

async fn run(config: Config, finish: CancellationToken) {
    let log = Log { process: config.process };
    let Some((client, session)) = finish.run_until_cancelled(open(&config, config.ttl)).await else {
        return log.say(What::Finished);
    };
    let kv = client.kv_client();
    let (asks, elements) = (AtomicU64::new(0), AtomicU64::new(0));
    let desk_closed = CancellationToken::new();
    let worker = Arc::new(Worker { config, log, session, kv, finish, desk_closed, asks, elements });
    let seeds = fastrand::Rng::with_seed(worker.config.seed);
    match worker.config.workload {
        Workload::Mixed => mixed(&worker, seeds).await,
        Workload::LongQueue => long::sessions(worker.clone(), client, seeds).await,
    }
    let _ = worker.session.close().await;
    worker.log.say(What::Finished);
}

async fn mixed(worker: &Arc<Worker>, mut seeds: fastrand::Rng) {
    let mut tasks = JoinSet::new();
    let names = ["jobs", "jobs", "queue", "queue", "pages", "pages", "permits", "permits", SHELVES[0]];
    for (task, name) in names.into_iter().enumerate() {
        tasks.spawn(work::locks(worker.clone(), task, name, seeds.fork()));
    }
    tasks.spawn(steady::hold(worker.clone()));
    tasks.spawn(work::file(worker.clone(), seeds.fork()));
    tasks.spawn(work::fenced(worker.clone(), seeds.fork()));
    tasks.spawn(work::lead(worker.clone(), seeds.fork()));
    for _ in 0..2 {
        tasks.spawn(together::together(worker.clone(), seeds.fork()));
        tasks.spawn(leaders::hand_over(worker.clone(), seeds.fork()));
        tasks.spawn(leaders::deputy(worker.clone(), seeds.fork()));
    }
    tasks.spawn(leaders::preferred(worker.clone(), seeds.fork()));
    tasks.spawn(crate::numbers::numbers(worker.clone(), seeds.fork()));
    tasks.spawn(crate::duty::stand(worker.clone(), seeds.fork()));
    tasks.spawn(shares::shares(worker.clone(), seeds.fork()));
    tasks.spawn(requests::desk(worker.clone(), seeds.fork()));
    tasks.spawn(requests::requests(worker.clone(), seeds.fork()));
    for election in ["leader", leaders::OFFICE, leaders::RANKED, &leaders::deputies(worker.config.process)] {
        tasks.spawn(work::observe(worker.clone(), election.to_owned()));
    }
    while let Some(done) = tasks.join_next().await {
        done.expect("no workload panics");
    }
}

pub(crate) async fn open(config: &Config, ttl: Duration) -> (Client, Session) {
    loop {
        let builder = if config.process % 4 == 1 {
            // With a password, this logs in.
            let Ok(own) = Client::connect(&config.endpoints, Some(secured::options())).await else {
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            Session::builder(own)
        } else {
            secured::builder(&config.endpoints)
        };
        let mut builder = builder.ttl(ttl).namespace(NAMESPACE);
        if config.process.is_multiple_of(3) {
            builder = builder.isolated(&config.endpoints, secured::options());
        }
        if config.process.is_multiple_of(2)
            && let Ok(direct) = datagrams::behind_a_bad_network(config.seed)
        {
            builder = builder.direct(direct);
        }
        if let Some(dir) = &config.lease_dir {
            builder = builder.lease_dir(dir);
        }
        if let Ok(session) = builder.identity(format!("worker-{}", config.process)).open().await {
            return (session.client(), session);
        }
        sleep(Duration::from_millis(100)).await;
    }
}
