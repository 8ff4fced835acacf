//! Simulates the whole library, with tonic and h2, against one or three members of etcd, on tokio's paused clock.
//!
//! Each test is a [family](families) of faults, and a seed chooses the details. Each seed has a process of its own, so
//! that no static carries anything over, in Tenure or in tokio. `--nocapture` shows the figures.
//!
//! Each seed has to keep the bounds of its plan. A family also fails if too many of its seeds break a
//! [usual bound](Plan::with_bad_luck).
//!
//! | variable | meaning |
//! |---|---|
//! | `TENURE_RUNS` | how many seeds each family gets: 1. The families `fleet_*` and `busy_*` get a twentieth |
//! | `TENURE_SEED` | the first of them: 1 |
//! | `TENURE_REPLAY` | runs this seed of one family. It is the same run only on the same code |
//! | `TENURE_LOG` | the level of the log in a replay. `trace` shows each request |
#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod cluster;
mod expiry;
mod families;
mod figure;
mod grpc;
mod member;
mod moves;
mod net;
mod plan;
mod replica;
mod revival;
mod run;
mod steady;
mod system;
mod truth;
mod world;

use std::collections::BTreeMap;
use std::hash::Hasher as _;
use std::process::{Command, Output};
use std::sync::LazyLock;
use std::{env, fmt, panic, thread};

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::{filter::Targets, prelude::*};

use crate::figure::Figure;
use crate::plan::{Plan, Unlucky};
use crate::world::{WORLD, figures, now};

fn setting(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|value| value.parse().unwrap_or_else(|_| panic!("{variable} is no number")))
}

/// Runs the family of the present test. `draw` adds its faults and bounds to a plan.
fn simulate(draw: fn(&mut Plan)) {
    let thread = thread::current();
    let test = thread.name().expect("the thread has the name of its test");
    // With one seed for all, the short run would try only one route and one load.
    let of_family = |seed| test.bytes().fold(seed, |seed: u64, byte| seed.wrapping_mul(31).wrapping_add(byte.into()));
    match setting("TENURE_REPLAY").map(of_family) {
        // A new thread has drawn no random numbers yet.
        Some(seed) => thread::spawn(move || run_seed(draw, seed)).join().unwrap(),
        None => run_family(test),
    }
}

/// Prints the plan and the figures, and fails if a bound is broken.
fn run_seed(draw: fn(&mut Plan), seed: u64) {
    system::seed(seed);
    // Also for a panic in a task that nobody awaits.
    panic::set_hook(Box::new(|panic| {
        eprint!("{}", panic.to_string().replace('\n', " "));
        std::process::exit(1);
    }));
    if let Ok(level) = env::var("TENURE_LOG") {
        let time: fn(&mut Writer<'_>) -> fmt::Result = |out| write!(out, "{:6}", now());
        let filter: Targets = format!("tenure={level},simulation={level}").parse().unwrap();
        let lines = tracing_subscriber::fmt::layer().with_timer(time).with_target(false).with_ansi(false);
        tracing_subscriber::registry().with(lines).with(filter).init();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        // First, because a `FakeEtcd` seeds the random numbers, too.
        LazyLock::force(&WORLD);
        fastrand::seed(seed);
        let mut plan = Plan::draw();
        draw(&mut plan);
        println!("{plan:?}");
        run::run(&plan).await;
        let figures = figures();
        println!("hash: {:x}", WORLD.hash.lock().unwrap().finish());
        println!("figures: {}", serde_json::to_string(&*figures).unwrap());
        let usual =
            plan.usual_bounds.iter().map(|(name, (most, share))| (name, share, figures.get(name) <= Some(most)));
        println!("usual bounds kept: {}", serde_json::to_string(&Vec::from_iter(usual)).unwrap());
        let broken = plan.bounds.iter().filter(|(name, most)| figures.get(*name) > Some(most));
        let broken: Vec<_> =
            broken.map(|(name, most)| format!("{name:?} is {}, above {most}", figures[name])).collect();
        assert!(broken.is_empty(), "{}", broken.join("; "));
    });
}

/// Prints the mean and the largest value of each figure. Fails if a seed fails, or if too many break a usual bound.
fn run_family(test: &str) {
    let first = setting("TENURE_SEED").unwrap_or(1);
    let is_long = test.contains("::fleet_") || test.contains("::busy_");
    let runs = setting("TENURE_RUNS").unwrap_or(1).div_ceil(if is_long { 20 } else { 1 });
    let mut values = BTreeMap::<Figure, Vec<(u64, u64)>>::new();
    let mut usual_bounds = BTreeMap::<(Figure, Unlucky), Vec<(bool, u64)>>::new();
    let mut failures = String::new();
    let command = format!("cargo test --test simulation -- --exact {test} --include-ignored --nocapture");
    for seed in first..first + runs {
        let output = replay(test, seed);
        let figures: BTreeMap<Figure, u64> =
            serde_json::from_str(printed(&output, "figures: ").unwrap_or("{}")).unwrap();
        for (name, value) in figures.into_iter().filter(|(_, value)| *value > 0) {
            values.entry(name).or_default().push((value, seed));
        }
        let kept: Vec<(Figure, Unlucky, bool)> =
            serde_json::from_str(printed(&output, "usual bounds kept: ").unwrap_or("[]")).unwrap();
        for (name, share, is_kept) in kept {
            usual_bounds.entry((name, share)).or_default().push((is_kept, seed));
        }
        if !output.status.success() {
            let why = String::from_utf8_lossy(&output.stderr);
            failures += &format!("{why}\n    TENURE_REPLAY={seed} TENURE_LOG=debug {command}\n");
        }
    }
    for (name, values) in &values {
        let mean = values.iter().map(|(value, _)| *value as f64).sum::<f64>() / runs as f64;
        let (most, seed) = values.iter().max().unwrap();
        let name = format!("{name:?}");
        println!("{test:26} {name:20} mean {mean:9.2}  most {most:6}  seed {seed}");
    }
    for ((name, share), seeds) in &usual_bounds {
        let unlucky: Vec<_> = seeds.iter().filter(|(is_kept, _)| !is_kept).map(|(_, seed)| seed).collect();
        let summary = format!("{name:?} is above its usual bound in {} of {} seeds", unlucky.len(), seeds.len());
        println!("{test:26} {summary} {unlucky:?}");
        if unlucky.len() > share.most_of(seeds.len()) {
            failures += &format!("{summary}\n    TENURE_REPLAY={} TENURE_LOG=debug {command}\n", unlucky[0]);
        }
    }
    assert!(failures.is_empty(), "{failures}");
    assert!(values.contains_key(&Figure::Requests), "nothing has run");
}

fn replay(test: &str, seed: u64) -> Output {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", test, "--include-ignored", "--nocapture"]).env("TENURE_REPLAY", seed.to_string());
    command.output().unwrap()
}

fn printed<'a>(output: &'a Output, label: &str) -> Option<&'a str> {
    str::from_utf8(&output.stdout).unwrap().lines().find_map(|line| line.strip_prefix(label))
}

#[test]
fn a_seed_replays_byte_for_byte() {
    let hash = |seed| printed(&replay("families::kill", seed), "hash: ").unwrap().to_owned();
    let first = hash(1);
    assert_eq!(hash(1), first);
    assert_ne!(hash(2), first);
}
