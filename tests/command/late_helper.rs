//! The command starts only when its kill helper is ready, and only if the hold still stands then.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use crate::cli::json_of;
use crate::common::command::{Running, tenure};
use crate::common::proxy::Mode;
use crate::common::{TestResult, World, exists, on_etcd, until};
use crate::fleet::forget_all;

/// A library that stops the helper before its `main`. glibc gives a constructor the arguments.
const STOP_HELPER: &str = r#"
    #include <signal.h>
    #include <string.h>
    __attribute__((constructor)) void stop(int count, char **args) {
        if (count > 1 && !strcmp(args[1], "__guard-group")) raise(SIGSTOP);
    }
"#;

/// A library that sends one SIGTERM to the helper, and one to `tenure` just after it has noticed the helper's end.
const SIGNAL_BOTH: &str = r#"
    #include <signal.h>
    #include <string.h>
    #include <sys/syscall.h>
    #include <unistd.h>
    __attribute__((constructor)) void end(int count, char **args) {
        if (count > 1 && !strcmp(args[1], "__guard-group")) raise(SIGTERM);
    }
    int kill(pid_t process, int signal) {
        if (signal == SIGKILL) raise(SIGTERM);
        return syscall(SYS_kill, process, signal);
    }
"#;

/// Builds a library for `LD_PRELOAD`, and returns its path.
pub(crate) async fn library(world: &World, source: &str) -> TestResult<PathBuf> {
    let dir = world.etcd.dir();
    fs::write(dir.join("hook.c"), source)?;
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o", "hook.so", "hook.c"]).current_dir(dir).status();
    assert!(built.await?.success());
    Ok(dir.join("hook.so"))
}

/// Starts a `tenure` that loads the library with this `source`.
async fn with_library(world: &World, source: &str, hold: &[&str]) -> TestResult<Running> {
    let mut lock = tenure(world, hold);
    lock.args(["--dial-timeout=60s", "--", "touch", "ran"]);
    lock.env("LD_PRELOAD", library(world, source).await?).current_dir(world.etcd.dir());
    Running::start(lock)
}

/// Returns a `tenure` that holds, and its stopped helper.
async fn with_stopped_helper(world: &World, hold: &[&str]) -> TestResult<(Running, Pid)> {
    let running = with_library(world, STOP_HELPER, hold).await?;
    let stopped_child = format!(") T {} ", running.child.id().ok_or("it runs")?);
    let find = || {
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let mut stats = processes.filter_map(|process| fs::read_to_string(process.path().join("stat")).ok());
        Pid::from_raw(stats.find(|stat| stat.contains(&stopped_child))?.split(' ').next()?.parse().ok()?)
    };
    until("the helper has stopped", async || find().is_some() || has_run(world)).await;
    assert!(!has_run(world), "the command has not waited");
    Ok((running, find().ok_or("the helper has ended")?))
}

fn has_run(world: &World) -> bool {
    world.etcd.dir().join("ran").exists()
}

async fn next_renewal(world: &World) {
    let renewals = async || world.metric("etcd_debugging_lease_renewed_total", "").await;
    let before = renewals().await;
    until("a renewal", async || renewals().await > before || has_run(world)).await;
}

#[tokio::test]
async fn the_command_waits_for_its_helper_while_the_lease_is_renewed() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut running, helper) = with_stopped_helper(world, &["lock", "name"]).await?;
        next_renewal(world).await;
        assert!(!has_run(world));
        kill_process(helper, Signal::CONT)?;
        running.ends_with(0).await?;
        assert!(has_run(world));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_command_does_not_start_if_the_hold_was_lost_meanwhile() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut running, helper) = with_stopped_helper(world, &["lock", "name"]).await?;
        world.client().lease_revoke(world.leases().await[0]).await?;
        until("the session has its next lease", async || !world.leases().await.is_empty()).await;
        kill_process(helper, Signal::CONT)?;
        running.ends_with(125).await?;
        assert!(!has_run(world));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_signal_or_the_end_of_the_helper_ends_the_wait() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut running, helper) = with_stopped_helper(world, &["lock", "name"]).await?;
        running.signal("-TERM").await?;
        running.ends_with(143).await?;
        assert!(!exists(&helper.as_raw_nonzero().to_string()));

        let (mut running, helper) = with_stopped_helper(world, &["once", "--keep=7d", "job", "monday"]).await?;
        kill_process(helper, Signal::KILL)?;
        running.ends_with(1).await?;
        assert!(!has_run(world));
        assert_eq!(json_of(world, &["--json", "ls"]).await?[0]["job"]["state"], "failed");
        forget_all(world).await
    })
    .await
}

/// Only a second signal may end the close. The slow answers give the first one the time to be taken for that.
#[tokio::test]
async fn one_signal_for_the_group_lets_the_session_close() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        detour.link.set(Mode::LateAnswers(Duration::from_millis(50)));
        for hold in [&["lock", "name"][..], &["elect", "name", "value"], &["once", "--every=1h", "job"]] {
            let hold = [hold, &["--ttl=10m", "--endpoints", &detour.endpoint]].concat();
            with_library(world, SIGNAL_BOTH, &hold).await?.ends_with(143).await?;
            let keys = world.keys("").await;
            let is_record = |key: &String| key.starts_with("~session/job/") || key.starts_with("~session/try/");
            assert!(!has_run(world) && keys.iter().all(is_record), "{hold:?}: {keys:?}");
        }
        forget_all(world).await
    })
    .await
}

#[tokio::test]
#[ignore = "waits for 10 s"]
async fn the_wait_for_the_helper_has_a_bound() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut running, helper) = with_stopped_helper(world, &["lock", "name"]).await?;
        running.ends_with(1).await?;
        assert!(!has_run(world) && !exists(&helper.as_raw_nonzero().to_string()));
        Ok(())
    })
    .await
}
