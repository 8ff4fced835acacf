//! Tasks that want one lock and do not wait long for it.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use serde_json::json;
use tenure::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::bench::{self, Bench, Settings};
use crate::clock::{self, Nanos, now};
use crate::distribution::Distribution;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    settings: Settings,
    /// Tasks that try again and again.
    #[arg(long, default_value_t = 64)]
    waiters: usize,
    /// The sessions over which they are spread.
    #[arg(long, default_value_t = 8)]
    sessions: usize,
    /// Each try takes a random time up to this at most.
    #[arg(long, default_value = "60ms", value_parser = clock::duration)]
    patience: Duration,
    /// For how long they try.
    #[arg(long, default_value = "3s", value_parser = clock::duration)]
    last: Duration,
}

#[derive(Default)]
struct Tries {
    count: usize,
    /// How long each wait was that ended with a hold.
    granted: Vec<Nanos>,
}

pub async fn run(Options { settings, waiters, sessions, patience, last }: Options) -> Result<()> {
    let mut bench = Bench::open(settings, "impatient").await?;
    let sessions = bench.sessions(sessions.clamp(1, waiters), 64).await?;
    let name = bench.name("impatient");
    let before = bench.probe().await?;
    let begun = now();
    let until = Instant::now() + last;
    let mut trying = JoinSet::new();
    for index in 0..waiters {
        trying.spawn(try_until(until, sessions[index % sessions.len()].mutex(&name), patience));
    }
    let mut tries = 0;
    let mut waits = Distribution::new();
    let mut grants = 0;
    while let Some(tried) = trying.join_next().await {
        let Tries { count, granted } = tried??;
        tries += count;
        grants += granted.len();
        for wait in granted {
            waits.add(wait);
        }
    }
    let seconds = (now() - begun) as f64 / 1e9;
    let after = bench.probe().await?;

    let cost = after.cost(&before, tries);
    let cpu_ms = ["client_cpu_ms", "etcd_cpu_ms"].iter().filter_map(|part| cost[part].as_f64()).sum::<f64>();
    bench.set("waiters", waiters);
    bench.set("sessions", sessions.len());
    bench.set("patience_ms", clock::millis(patience.as_nanos() as Nanos));
    bench.set("grants_s", json!((grants as f64 / seconds * 10.0).round() / 10.0));
    bench.set("tries_s", json!((tries as f64 / seconds).round()));
    // The client's and etcd's.
    bench.set("cpu_us_per_try", json!((cpu_ms * 1e3 / tries as f64).round()));
    bench.set("wait", waits.summary());
    bench.set("cost", cost);
    bench.print();
    bench::close(sessions).await
}

async fn try_until(until: Instant, mutex: Mutex, patience: Duration) -> Result<Tries> {
    let mut tries = Tries::default();
    while Instant::now() < until {
        tries.count += 1;
        let asked = now();
        if let Ok(guard) = timeout(patience.mul_f64(fastrand::f64()), mutex.lock()).await {
            tries.granted.push(now() - asked);
            guard?.unlock().await?;
        }
    }
    Ok(tries)
}
