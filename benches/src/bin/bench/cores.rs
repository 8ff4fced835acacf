//! Limits etcd's CPU without privileges: etcd gets one core, and shares it with busy threads.

use std::process::{self, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::{fs, hint};

use anyhow::{Context, Result, ensure};

/// One member gets about a sixth of the core beside them, and three members get three eighths.
const BUSY_THREADS: usize = 5;

/// While this value lives, this process and the processes that it starts run on one busy core.
///
/// The whole process moves, so that a member which starts again is limited from its first instruction on. The load
/// consists of threads, so it cannot outlive the benchmark.
pub struct BusyCore {
    /// The cores that this process had before, as a list for `taskset`.
    allowed: String,
    other_core: String,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl BusyCore {
    pub fn enter() -> Result<Self> {
        let status = fs::read_to_string("/proc/self/status")?;
        let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        let allowed = allowed.context("/proc/self/status names no cores")?.trim();
        let mut cores = allowed.split([',', '-']);
        let (core, other_core) = cores.next().zip(cores.next()).context("etcd and the fleet need a core each")?;
        move_to(core)?;
        let stop = Arc::new(AtomicBool::new(false));
        let threads = (0..BUSY_THREADS).map(|_| spin_until(stop.clone())).collect();
        Ok(Self { allowed: allowed.into(), other_core: other_core.into(), stop, threads })
    }

    /// Returns a command that runs its arguments on another core.
    pub fn on_other_core(&self) -> Command {
        let mut command = Command::new("taskset");
        command.args(["--cpu-list", &self.other_core]);
        command
    }
}

impl Drop for BusyCore {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("a busy thread does not panic");
        }
        // Otherwise all later measurements would run on one core.
        move_to(&self.allowed).expect("a process may return to its cores");
    }
}

fn spin_until(stop: Arc<AtomicBool>) -> JoinHandle<()> {
    thread::spawn(move || {
        while !stop.load(Ordering::Relaxed) {
            // With `spin_loop`, a hypervisor may take the whole core away.
            hint::black_box(());
        }
    })
}

/// Moves all threads of this process.
fn move_to(cores: &str) -> Result<()> {
    let pid = process::id().to_string();
    let output = Command::new("taskset").args(["--all-tasks", "--cpu-list", "--pid", cores, &pid]).output();
    let output = output.context("cannot run taskset")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
