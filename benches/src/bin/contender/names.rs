//! Tasks of one session that lock a new name each time, alternately with the bare requests of those locks.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use serde_json::{Value, json};
use tenure::Session;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::bench::{self, Bench, Settings};
use crate::clock::{self, Nanos, now};
use crate::distribution::Distribution;
use crate::same::SameRequests;

const WARMUP: Duration = Duration::from_millis(100);

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    settings: Settings,
    /// Starts an etcd for this measurement alone.
    #[arg(long)]
    start_etcd: bool,
    /// Tasks that lock and unlock without a pause.
    #[arg(long, default_value_t = 256)]
    tasks: usize,
    /// Calls `try_lock` instead of `lock`.
    #[arg(long)]
    try_lock: bool,
    /// How many turns the locks have, and the bare requests too.
    #[arg(long, default_value_t = 3)]
    turns: usize,
    /// How long a turn lasts.
    #[arg(long, default_value = "500ms", value_parser = clock::duration)]
    turn: Duration,
}

pub async fn run(Options { mut settings, start_etcd, tasks, try_lock, turns, turn }: Options) -> Result<()> {
    let _etcd = if start_etcd { Some(settings.start_etcd().await?) } else { None };
    let mut bench = Bench::open(settings, "names").await?;
    let session = bench.session().await?;
    let requests = SameRequests::new(bench.client(0), &session.mutex(bench.name("model"))).await?;
    let with_requests = Way::Bare(Arc::new(requests));
    let with_locks = if try_lock { Way::TryLock(session.clone()) } else { Way::Lock(session.clone()) };

    for way in [&with_requests, &with_locks] {
        Turns::default().take(&bench, way, tasks, WARMUP).await?;
    }
    // In turn, so that both meet the machine at the same speed.
    let [mut bare, mut locks] = <[Turns; 2]>::default();
    for _ in 0..turns {
        bare.take(&bench, &with_requests, tasks, turn).await?;
        locks.take(&bench, &with_locks, tasks, turn).await?;
    }

    bench.set("tasks", tasks);
    bench.set("try_lock", try_lock);
    bench.set("ratio", (locks.rate() / bare.rate() * 100.0).round() / 100.0);
    bench.set("locks", locks.summary());
    bench.set("bare", bare.summary());
    bench.print();
    bench::close(vec![session]).await
}

/// How a name is locked.
#[derive(Clone)]
enum Way {
    Lock(Session),
    TryLock(Session),
    Bare(Arc<SameRequests>),
}

impl Way {
    /// Locks and unlocks one name after the other. Returns how long it took until each was held.
    async fn repeat(self, prefix: String, until: Instant) -> Result<Vec<Nanos>> {
        let mut waits = Vec::new();
        while Instant::now() < until {
            let name = format!("{prefix}-{}", waits.len());
            waits.push(self.cycle(&name).await?);
        }
        Ok(waits)
    }

    async fn cycle(&self, name: &str) -> Result<Nanos> {
        let asked = now();
        let guard = match self {
            Self::Lock(session) => session.mutex(name).lock().await?,
            Self::TryLock(session) => session.mutex(name).try_lock().await?,
            Self::Bare(requests) => return requests.send(name).await.map(|(stored, _)| stored),
        };
        let wait = now() - asked;
        guard.unlock().await?;
        Ok(wait)
    }
}

/// The sum of all turns of one way.
#[derive(Default)]
struct Turns {
    /// Until each lock was held.
    waits: Vec<Nanos>,
    took: Nanos,
    etcd_cpu_ms: u64,
    kv_requests: f64,
}

impl Turns {
    async fn take(&mut self, bench: &Bench, way: &Way, tasks: usize, length: Duration) -> Result<()> {
        let before = bench.probe().await?;
        let begun = now();
        let until = Instant::now() + length;
        let mut locking = JoinSet::new();
        for task in 0..tasks {
            locking.spawn(way.clone().repeat(bench.name(&format!("{begun:x}-{task}")), until));
        }
        while let Some(waits) = locking.join_next().await {
            self.waits.extend(waits??);
        }
        self.took += now() - begun;
        let after = bench.probe().await?;
        self.etcd_cpu_ms += after.etcd_cpu_ms_since(&before);
        self.kv_requests += after.kv_requests_since(&before);
        Ok(())
    }

    fn rate(&self) -> f64 {
        self.waits.len() as f64 / (self.took as f64 / 1e9)
    }

    fn summary(&self) -> Value {
        let locks = self.waits.len() as f64;
        json!({
            "locks_s": self.rate().round(),
            "etcd_cpu_us": (self.etcd_cpu_ms as f64 * 1e3 / locks).round(),
            "kv_requests": (self.kv_requests / locks * 1e3).round() / 1e3,
            "wait": Distribution::of(self.waits.iter().copied()).summary(),
        })
    }
}
