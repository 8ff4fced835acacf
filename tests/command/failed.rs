//! The time in which the processes of a command that has failed may end by themselves. `processes.rs` has what
//! follows it.
#![cfg(target_os = "linux")]

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;

use crate::cli::output;
use crate::common::command::tenure;
use crate::common::proxy::Mode;
use crate::common::{TestResult, World, get, on_etcd, until};
use crate::fleet::forget_all;
use crate::processes::{PATIENT, Script, lives, signal};

/// Leaves a step that says which signal ends it, and prints the ids of the command and of the step.
const LEAVES_A_STEP: &str = r#"trap 'exit 7' USR1; exec 3<&0; echo $$
    sh -c 'trap "echo HUP; exit" HUP; trap "echo TERM; exit" TERM; echo $$; read word' <&3 &
    wait"#;

/// How long `lock` and `once` wait.
const WAIT: Duration = Duration::from_secs(10);
const WAITING: &str = "the command has failed; waiting up to 10s for the processes that it has left: sh";
const ENDING: &str = "the command has failed; ending the processes that it has left: sh";

fn ignoring_sigterm() -> String {
    LEAVES_A_STEP.replace(r#""echo TERM; exit""#, r#""""#)
}

/// Starts `tenure` with the words of `line`, and makes its command fail. Returns it with a time just before that.
async fn fail_under(world: &World, line: &str, script: &str) -> TestResult<(Script, Instant)> {
    let line = format!("{line} {PATIENT}");
    let mut script = Script::start(tenure(world, &line.split(' ').collect::<Vec<_>>()), script)?;
    let command = script.running.line().await?;
    script.running.line().await?;
    let failed = Instant::now();
    signal("-USR1", &command).await?;
    Ok((script, failed))
}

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
async fn a_signal_is_passed_on_during_the_wait() -> TestResult {
    on_etcd(async |world: &World| {
        let begun = Instant::now();
        let (mut script, _) = fail(world, &[], LEAVES_A_STEP).await?;
        script.running.signal("-HUP").await?;
        // `elect` waits for one second only.
        let is_in_time = begun.elapsed() < Duration::from_secs(1);
        let signal = script.running.line().await?;
        assert!(signal == "HUP" || !is_in_time, "{signal}");
        script.running.ends_with(7).await
    })
    .await
}

#[tokio::test]
async fn a_loss_kills_the_processes_during_the_wait() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut script, step) = fail(world, &["--kill-after=0"], &ignoring_sigterm()).await?;
        world.client().delete(world.keys("name/").await.pop().ok_or("it holds")?, None).await?;
        script.running.ends_with(125).await?;
        until("the step has ended", async || !lives(&step)).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_slow_alert_is_delivered_and_only_quiet_hides_the_wait() -> TestResult {
    on_etcd(async |world: &World| {
        let lines = ["lock a", "lock --quiet b", "lock --number=1 c", "once --keep=1h d monday"];
        let alerts = lines.map(async |line| -> TestResult {
            let mut command = tenure(world, &format!("{line} {PATIENT}").split(' ').collect::<Vec<_>>());
            command.args(["--", "bash", "-c", "trap '(sleep 3; echo sent) &' ERR; set -e; (exit 7)"]);
            let ended = output(command).await?;
            assert_eq!((ended.status.code(), &*ended.stdout), (Some(7), &b"sent\n"[..]), "{line}");
            let notes = String::from_utf8(ended.stderr)?;
            let is_announced = notes.contains("waiting up to 10s for the processes that it has left: bash, sleep");
            assert_eq!(is_announced, !line.contains("--quiet"), "{line}: {notes}");
            assert!(!notes.contains("ending"), "{line}: {notes}");
            Ok(())
        });
        try_join_all(alerts).await?;
        forget_all(world).await
    })
    .await
}

/// Checks that `tenure` ends the step after `seconds`, and says so in spite of `--quiet`.
async fn ends_the_step_after(world: &World, line: &str, seconds: u64) -> TestResult {
    let (mut script, failed) = fail_under(world, &format!("{line} --quiet"), LEAVES_A_STEP).await?;
    script.running.says("TERM").await?;
    let waited = failed.elapsed();
    assert!((seconds..seconds + 6).contains(&waited.as_secs()), "{line}: {waited:?}");
    let note = script.note("the command has").await?;
    assert!(note.ends_with(ENDING), "{line}: {note}");
    if line.contains("--every") {
        script.running.signal("-TERM").await?;
        return script.running.ends_with(143).await;
    }
    script.running.ends_with(7).await
}

#[tokio::test]
async fn an_election_and_a_short_period_wait_less() -> TestResult {
    on_etcd(async |world: &World| {
        let waits = [
            ("elect a value", 1),
            ("elect --priority=1 b value", 1),
            ("once --every=2s c", 1),
            ("once --every=30s d", 3),
        ];
        try_join_all(waits.map(|(line, seconds)| ends_the_step_after(world, line, seconds))).await?;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
#[ignore = "waits for 10 s"]
async fn the_wait_ends_after_ten_seconds() -> TestResult {
    on_etcd(async |world: &World| {
        let lines = ["lock a", "once --keep=1h b monday", "once --every=50years c"];
        try_join_all(lines.map(|line| ends_the_step_after(world, line, WAIT.as_secs()))).await?;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_command_that_leaves_nothing_costs_no_time() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut script, failed) =
            fail_under(world, "lock name", "trap 'exit 7' USR1; echo $$; echo; read word").await?;
        script.running.ends_with(7).await?;
        assert!(failed.elapsed() < WAIT / 2);
        assert_eq!(script.last_notes().await?, "");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_signal_ends_the_wait_and_starts_kill_after() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut script, failed) = fail_under(world, "lock --kill-after=100ms name", &ignoring_sigterm()).await?;
        script.note(WAITING).await?;
        script.running.signal("-TERM").await?;
        script.note(ENDING).await?;
        script.note("sent SIGKILL").await?;
        assert!(failed.elapsed() < WAIT);
        script.running.ends_with(7).await
    })
    .await
}

#[tokio::test]
async fn a_signal_after_the_failure_has_not_cut_the_command_off() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut script, _) = fail_under(world, "once --at-most-once --keep=1h name monday", LEAVES_A_STEP).await?;
        script.note(WAITING).await?;
        script.running.signal("-TERM").await?;
        script.running.says("TERM").await?;
        script.running.ends_with(7).await?;
        let notes = script.last_notes().await?;
        assert!(!notes.contains("cut off"), "{notes}");
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_revocation_ends_the_wait() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let (mut script, failed) = fail_under(world, "lock --on-revocation=term name", LEAVES_A_STEP).await?;
        script.note(WAITING).await?;
        session.mutex("name").request_revocation("test").await?;
        script.note("asks you to release it").await?;
        script.note(ENDING).await?;
        script.running.says("TERM").await?;
        assert!(failed.elapsed() < WAIT);
        script.running.ends_with(7).await
    })
    .await
}

#[tokio::test]
async fn a_loss_ends_the_wait() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut script, failed) = fail_under(world, "lock name", &ignoring_sigterm()).await?;
        script.note(WAITING).await?;
        world.client().delete(world.keys("name/").await.pop().ok_or("it holds")?, None).await?;
        assert!(script.last_notes().await?.contains("killed the processes that it has left"));
        assert!(failed.elapsed() < WAIT);
        script.running.ends_with(125).await
    })
    .await
}

/// The watchdog ends the step with SIGTERM, or with SIGKILL.
#[tokio::test]
async fn the_exit_code_stays_if_renewals_fail_during_the_wait() -> TestResult {
    on_etcd(async |world: &World| {
        let outages = ["term", "ignore"].map(async |policy| -> TestResult {
            let detour = world.detour()?;
            let line = format!("lock {policy} --on-jeopardy={policy} --ttl=5s --endpoints={}", detour.endpoint);
            let (mut script, _) = fail_under(world, &line, LEAVES_A_STEP).await?;
            script.note(WAITING).await?;
            detour.link.set(Mode::Freeze);
            script.note(if policy == "term" { "SIGTERM to the processes" } else { "killed the processes" }).await?;
            detour.link.set(Mode::Pass);
            script.running.ends_with(7).await
        });
        try_join_all(outages).await?;
        forget_all(world).await
    })
    .await
}
