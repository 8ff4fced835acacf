//! The second in which the processes of a command that has failed may end by themselves. `processes.rs` has what
//! follows it.
#![cfg(target_os = "linux")]

use std::time::{Duration, Instant};

use crate::cli::output;
use crate::common::command::tenure;
use crate::common::{TestResult, World, on_etcd, until};
use crate::processes::{Script, lives};

/// Leaves a step that says which signal ends it, and prints the ids of the command and of the step.
const LEAVES_A_STEP: &str = r#"trap 'exit 7' USR1; exec 3<&0; echo $$
    sh -c 'trap "echo HUP; exit" HUP; trap "echo TERM; exit" TERM; echo $$; read word' <&3 &
    wait"#;

/// Returns the id of the step, when the command has just failed.
async fn fail(script: &mut Script) -> TestResult<String> {
    let (command, step) = (script.running.line().await?, script.running.line().await?);
    assert!(tokio::process::Command::new("kill").args(["-USR1", &command]).status().await?.success());
    until("the command has ended", async || !lives(&command)).await;
    Ok(step)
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
        let mut script = Script::start(tenure(world, &["lock", "name"]), LEAVES_A_STEP)?;
        let begun = Instant::now();
        fail(&mut script).await?;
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
        let mut script = Script::start(tenure(world, &["lock", "--kill-after=0", "name"]), &script)?;
        let step = fail(&mut script).await?;
        world.client().delete(world.keys("name/").await.pop().ok_or("it holds")?, None).await?;
        script.running.ends_with(125).await?;
        until("the step has ended", async || !lives(&step)).await;
        Ok(())
    })
    .await
}
