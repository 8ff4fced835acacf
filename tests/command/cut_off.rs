//! The warning about a slot that `--at-most-once` has used up, and whose command could not run to its end.
#![cfg(target_os = "linux")]

use crate::common::command::tenure;
use crate::common::{TestResult, World, on_etcd};
use crate::fleet::forget_all;
use crate::processes::Script;

/// Starts a job that ends well at SIGTERM. Returns it with its slot.
async fn start(world: &World, line: &str) -> TestResult<(Script, String)> {
    let once: Vec<_> = ["once", "--quiet", "--ttl=120s"].into_iter().chain(line.split(' ')).collect();
    let mut script = Script::start(tenure(world, &once), "trap 'exit 0' TERM; echo $TENURE_SLOT; read word")?;
    let slot = script.running.line().await?;
    Ok((script, slot))
}

fn warning(slot: &str) -> String {
    format!("slot {slot} was cut off, and because of --at-most-once no machine will run it again")
}

#[tokio::test]
async fn a_signal_that_cuts_a_slot_off_for_good_is_a_warning() -> TestResult {
    on_etcd(async |world: &World| {
        for (line, warnings) in [
            ("--at-most-once --keep=1h first monday", 1),
            ("--at-most-once --every=50years second", 1),
            ("--keep=1h third monday", 0),
            ("--every=50years fourth", 0),
        ] {
            let (mut script, slot) = start(world, line).await?;
            script.running.signal("-TERM").await?;
            script.running.ends_with(143).await?;
            let notes = script.last_notes().await?;
            assert_eq!(notes.matches(&warning(&slot)).count(), warnings, "{line}: {notes}");
        }
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_loss_that_cuts_a_slot_off_for_good_is_a_warning() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut script, slot) = start(world, "--at-most-once --keep=1h name monday").await?;
        world.client().delete(world.keys("name/").await.pop().ok_or("it holds")?, None).await?;
        script.running.ends_with(125).await?;
        assert!(script.last_notes().await?.contains(&warning(&slot)));
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_command_that_ends_by_itself_is_not_cut_off() -> TestResult {
    on_etcd(async |world: &World| {
        for code in [0, 7] {
            let once = tenure(world, &["once", "--quiet", "--at-most-once", "--keep=1h", "name", &code.to_string()]);
            let mut script = Script::start(once, &format!("exit {code}"))?;
            script.running.ends_with(code).await?;
            assert_eq!(script.last_notes().await?, "");
        }
        forget_all(world).await
    })
    .await
}
