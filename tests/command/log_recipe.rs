//! The guide's subscriber stops no leader and no exit, whatever becomes of stdout. It changes the whole process, so each
//! test starts this program again as a service.
#![cfg(target_os = "linux")]

use std::fs::File;
use std::io;
use std::process::{self, Stdio};
use std::{env, thread};

use block_macro::block;
use tenure::Session;
use tenure::testing::Etcd;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::common::{TestResult, soon};

block!(observability, 1);

/// Only the service has this variable.
const ENDPOINTS: &str = "SERVICE_ENDPOINTS";

/// The exit code of a service that has led. The test harness has others.
const HAS_LED: i32 = 7;

/// Logs so many lines, leads once, and ends while it holds a lock.
#[tokio::main]
async fn serve(endpoints: String, lines: usize) -> TestResult {
    for _ in 0..lines {
        tracing::info!("a line");
    }
    let session = Session::connect(endpoints).await?;
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    let work = |_| {
        let stop = stop.clone();
        async move { stop.cancel() }
    };
    session.election("name").run("", shutdown, work).await?;
    let guard = session.mutex("lock").lock().await?;
    tokio::spawn(async move { guard.run(std::future::pending::<()>()).await });
    Ok(())
}

/// Runs the service until it ends. Returns its log, if `stdout` is piped.
fn run_service(lines: usize, stdout: impl Into<Stdio>) -> TestResult<String> {
    let Ok(endpoints) = env::var(ENDPOINTS) else { return start_again(stdout.into()) };
    // The harness has needed a stdout that works.
    rustix::stdio::dup2_stdout(io::stderr())?;
    let log = init_log();
    serve(endpoints, lines)?;
    drop(log);
    process::exit(HAS_LED);
}

#[tokio::main(flavor = "current_thread")]
async fn start_again(stdout: Stdio) -> TestResult<String> {
    let etcd = Etcd::start().await?;
    let mut service = Command::new(env::current_exe()?);
    service.args(["--nocapture", "--exact", thread::current().name().ok_or("the test has no name")?]);
    service.env(ENDPOINTS, etcd.endpoints().join(",")).env_remove("RUST_LOG");
    service.stdout(Stdio::null()).stderr(stdout).kill_on_drop(true);
    let output = soon("the service leads and ends", service.spawn()?.wait_with_output()).await?;
    assert_eq!(output.status.code(), Some(HAS_LED));
    Ok(String::from_utf8(output.stderr)?)
}

/// The lines fill the pipe, and then the queue. `WorkerGuard` prints to stdout if it is dropped then.
#[test]
fn a_service_leads_and_ends_although_nobody_reads_its_log() -> TestResult {
    let (_unread, pipe) = io::pipe()?;
    run_service(150_000, pipe).map(drop)
}

#[test]
fn a_service_leads_and_ends_on_a_full_disk() -> TestResult {
    run_service(100, File::create("/dev/full")?).map(drop)
}

#[test]
fn the_last_lines_appear_at_a_normal_exit() -> TestResult {
    let log = run_service(100, Stdio::piped())?;
    assert_eq!(log.matches("a line").count(), 100);
    assert!(log.contains("elected") && log.contains("locks could not be released"), "{log}");
    Ok(())
}
