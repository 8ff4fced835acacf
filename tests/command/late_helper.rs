//! The command starts only when its kill helper is ready, and only if the hold still stands then.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::fs;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use crate::cli::json_of;
use crate::common::command::{Running, tenure};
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

/// Returns a `tenure` that holds, and its stopped helper.
async fn with_stopped_helper(world: &World, hold: &[&str]) -> TestResult<(Running, Pid)> {
    let dir = world.etcd.dir();
    fs::write(dir.join("stop.c"), STOP_HELPER)?;
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o", "stop.so", "stop.c"]).current_dir(dir).status();
    assert!(built.await?.success());
    let mut lock = tenure(world, hold);
    lock.args(["--dial-timeout=60s", "--", "touch", "ran"]);
    lock.env("LD_PRELOAD", dir.join("stop.so")).current_dir(dir);
    let running = Running::start(lock)?;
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

        let (mut running, helper) = with_stopped_helper(world, &["once", "job", "monday"]).await?;
        kill_process(helper, Signal::KILL)?;
        running.ends_with(1).await?;
        assert!(!has_run(world));
        assert_eq!(json_of(world, &["--json", "ls"]).await?[0]["job"]["state"], "failed");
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
