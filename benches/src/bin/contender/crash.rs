//! What a lease directory gains after a crash, and what it costs before.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use rustix::process::Signal;
use tempfile::tempdir;
use tenure::{Session, SessionBuilder};
use tokio::process::Command;
use tokio::time::sleep;

use crate::bench::{self, Bench, Settings};
use crate::clock::{Nanos, now};
use crate::distribution::Distribution;
use crate::share::Process;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    settings: Settings,
    /// Crashes of each kind.
    #[arg(long, default_value_t = 9)]
    crashes: usize,
    /// Locks and hand-offs, with a directory and without.
    #[arg(long, default_value_t = 500)]
    n: usize,
}

#[derive(Args)]
pub struct ReplicaOptions {
    #[command(flatten)]
    settings: Settings,
    #[arg(long)]
    name: String,
    #[arg(long)]
    lease_dir: PathBuf,
}

/// Who finds the file of a dead leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reaper {
    Sidecar,
    Restart,
}

/// Campaigns, says `leads`, and ends with its parent.
pub async fn replica(ReplicaOptions { settings, name, lease_dir }: ReplicaOptions) -> Result<()> {
    std::thread::spawn(|| {
        std::io::stdin().lines().next();
        std::process::exit(1)
    });
    let session = builder(&settings).lease_dir(lease_dir).open().await?;
    let _term = session.election(name).campaign("replica").await?;
    println!("leads");
    std::future::pending().await
}

pub async fn run(Options { settings, crashes, n }: Options) -> Result<()> {
    let mut bench = Bench::open(settings, "crash").await?;
    for (figure, reaper) in [("crash_sidecar", Reaper::Sidecar), ("crash_restart", Reaper::Restart)] {
        let mut times = Distribution::new();
        for index in 0..crashes {
            times.add(crash(&bench, &bench.name(&format!("{figure}-{index}")), reaper).await?);
        }
        bench.set(figure, times.summary());
    }
    cost(&mut bench, n).await?;
    bench.print();
    Ok(())
}

/// Returns the time from SIGKILL to the leader until the standby's term begins.
async fn crash(bench: &Bench, name: &str, reaper: Reaper) -> Result<Nanos> {
    let dir = tempdir()?;
    let mut arguments = ["replica", "--name", name, "--lease-dir"].map(String::from).to_vec();
    arguments.push(dir.path().display().to_string());
    arguments.extend(bench.settings.flags(1));
    let _sidecar = (reaper == Reaper::Sidecar).then(|| sidecar(&bench.settings, dir.path())).transpose()?;
    let mut leader = Process::start(&arguments)?;
    leader.expect("leads").await?;
    let standby = bench.session().await?;
    let mut ticket = standby.election(name).enqueue("standby").await?;
    // Until everybody is idle, and at no fixed moment of the sidecar's polling.
    sleep(Duration::from_millis(fastrand::u64(200..400))).await;

    let led = tokio::spawn(async move { ticket.granted().await.map(|term| (now(), term)) });
    let killed = now();
    leader.end_by(Signal::KILL).await?;
    let _restarted = (reaper == Reaper::Restart).then(|| Process::start(&arguments)).transpose()?;
    let (led, _term) = led.await??;
    ensure!(led >= killed, "led before the leader had gone");
    standby.close().await?;
    Ok(led - killed)
}

/// Starts the command that `scripts/bench` has built beside this program.
fn sidecar(settings: &Settings, dir: &Path) -> Result<tokio::process::Child> {
    let program = env::current_exe()?.with_file_name("tenure");
    let mut command = Command::new(&program);
    command.args(["reap", "--follow", "--endpoints", &settings.endpoints.join(",")]).arg(dir);
    command.stdout(Stdio::null()).kill_on_drop(true);
    command.spawn().with_context(|| format!("cannot start {}", program.display()))
}

/// Measures sessions with a directory and sessions without one in turn.
async fn cost(bench: &mut Bench, n: usize) -> Result<()> {
    let dir = tempdir()?;
    let with = || builder(&bench.settings).lease_dir(dir.path()).open();
    let without = || builder(&bench.settings).open();
    let pairs = [[with().await?, with().await?], [without().await?, without().await?]];
    let mut locks = [Distribution::new(), Distribution::new()];
    let mut handoffs = [Distribution::new(), Distribution::new()];
    for turn in 0..2 * n {
        let side = turn % 2;
        let (lock, handoff) = lock_and_hand_off(&pairs[side], &bench.name(&side.to_string())).await?;
        locks[side].add(lock);
        handoffs[side].add(handoff);
    }
    for (side, name) in ["with", "without"].into_iter().enumerate() {
        bench.set(&format!("lock_{name}"), locks[side].summary());
        bench.set(&format!("handoff_{name}"), handoffs[side].summary());
    }
    bench::close(pairs.concat()).await
}

async fn lock_and_hand_off([holder, waiter]: &[Session; 2], name: &str) -> Result<(Nanos, Nanos)> {
    let asked = now();
    let guard = holder.mutex(name).lock().await?;
    let lock = now() - asked;
    let mut ticket = waiter.mutex(name).enqueue().await?;
    // The waiter opens its watch meanwhile.
    sleep(Duration::from_millis(2)).await;
    let released = now();
    let granted = async { ticket.granted().await.map(|guard| (now(), guard)) };
    let ((), (granted, next)) = tokio::try_join!(guard.unlock(), granted)?;
    next.unlock().await?;
    Ok((lock, granted - released))
}

fn builder(settings: &Settings) -> SessionBuilder {
    SessionBuilder::connect(&settings.endpoints).ttl(Duration::from_secs(settings.ttl))
}
