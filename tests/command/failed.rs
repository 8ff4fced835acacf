//! The second in which the processes of a command that has failed may end by themselves. `processes.rs` has what
//! follows it.
#![cfg(target_os = "linux")]

use std::time::{Duration, Instant};

use crate::cli::output;
use crate::common::command::tenure;
use crate::common::{TestResult, World, get, on_etcd, until};
use crate::processes::{Script, lives, signal};

/// Leaves a step that says which signal ends it, and prints the ids of the command and of the step.
const LEAVES_A_STEP: &str = r#"trap 'exit 7' USR1; exec 3<&0; echo $$
    sh -c 'trap "echo HUP; exit" HUP; trap "echo TERM; exit" TERM; echo $$; read word' <&3 &
    wait"#;

/// Starts `tenure` with a command that fails. Returns it with the id of the step, when `tenure` has just noticed the end.
/// A signal that comes before that counts as one for the command.
async fn fail(world: &World, flags: &[&str], script: &str) -> TestResult<(Script, String)> {
    let elect = [&["elect", "--check=127.0.0.1:0", "name", "value"], flags].concat();
    let mut script = Script::start(tenure(world, &elect), script)?;
    let address = script.check_address().await?;
    let (command, step) = (script.running.line().await?, script.running.line().await?);
    assert!(get(&address, "/").await?.starts_with("HTTP/1.1 200"));
    signal("-USR1", &command).await?;
    let is_withdrawn = async || get(&address, "/").await.is_ok_and(|answer| answer.starts_with("HTTP/1.1 503"));
    until("it has noticed the end", is_withdrawn).await;
    Ok((script, step))
}

#[tokio::test]
async fn a_filter_of_the_output_writes_its_last_line() -> TestResult {
    on_etcd(async |world: &World| {
        let script = "exec > >(sleep 0.2; cat); echo last; exit 7";
        let ended = output(tenure(world, &["lock", "name", "--", "bash", "-c", script])).await?;
        assert_eq!((ended.status.code(), &*ended.stdout, &*ended.stderr), (Some(7), &b"last\n"[..], &b""[..]));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_daemon_of_the_last_line_lives_on() -> TestResult {
    on_etcd(async |world: &World| {
        let script = "exec 3<&0; setsid sh -c 'echo $$; read word' <&3 & exit 7";
        let mut script = Script::start(tenure(world, &["lock", "name"]), script)?;
        let daemon = script.running.line().await?;
        script.running.ends_with(7).await?;
        assert!(lives(&daemon));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn quiet_hides_the_announcement_of_a_daemon() -> TestResult {
    on_etcd(async |world: &World| {
        for flags in [&["lock", "name"][..], &["lock", "--quiet", "name"]] {
            // `tenure` looks for steps ten times a second.
            let script = "setsid sleep 3 >/dev/null 2>&1 & sleep 1.5; exit 7";
            let ended = output(tenure(world, &[flags, &["--", "sh", "-c", script]].concat())).await?;
            let is_announced = String::from_utf8(ended.stderr)?.contains("may be a daemon");
            assert_eq!((ended.status.code(), is_announced), (Some(7), !flags.contains(&"--quiet")));
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_signal_is_passed_on_within_that_second() -> TestResult {
    on_etcd(async |world: &World| {
        let begun = Instant::now();
        let (mut script, _) = fail(world, &[], LEAVES_A_STEP).await?;
        script.running.signal("-HUP").await?;
        let is_in_time = begun.elapsed() < Duration::from_secs(1);
        let signal = script.running.line().await?;
        assert!(signal == "HUP" || !is_in_time, "{signal}");
        script.running.ends_with(7).await
    })
    .await
}

#[tokio::test]
async fn a_loss_kills_the_processes_within_that_second() -> TestResult {
    on_etcd(async |world: &World| {
        let script = LEAVES_A_STEP.replace(r#""echo TERM; exit""#, r#""""#);
        let (mut script, step) = fail(world, &["--kill-after=0"], &script).await?;
        world.client().delete(world.keys("name/").await.pop().ok_or("it holds")?, None).await?;
        script.running.ends_with(125).await?;
        until("the step has ended", async || !lives(&step)).await;
        Ok(())
    })
    .await
}
