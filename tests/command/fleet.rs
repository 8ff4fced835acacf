//! The same command line on several machines: a leader behind a load balancer, a number for each, and a schedule.

use std::process::Stdio;

use super::cli::{code, refusal};
use crate::common::command::{Running, tenure};
use crate::common::{TestResult, World, equals, get, on_etcd, soon, until};
use tokio::io::{AsyncBufReadExt as _, BufReader};

/// Starts `tenure` with `script` as its command.
fn start(world: &World, args: &[&str], script: &str) -> TestResult<Running> {
    let mut command = tenure(world, args);
    command.args(["--", "sh", "-c", script]).stderr(Stdio::piped());
    Running::start(command)
}

/// The first line on standard error.
pub(crate) async fn first_note(running: &mut Running) -> TestResult<String> {
    let mut lines = BufReader::new(running.child.stderr.as_mut().ok_or("it is piped")?).lines();
    Ok(soon("a line", lines.next_line()).await?.ok_or("it has ended")?)
}

async fn stop(mut running: Running) -> TestResult {
    running.signal("-TERM").await?;
    running.ends_with(143).await
}

#[tokio::test]
async fn the_check_passes_only_while_it_leads() -> TestResult {
    on_etcd(async |world: &World| {
        let before = world.session().await?.election("office").campaign("before").await?;
        let elect = ["elect", "--check=127.0.0.1:0", "--ttl=120s", "office", "here"];
        let mut running = start(world, &elect, "echo leads; exec sleep 100")?;
        let note = first_note(&mut running).await?;
        let address = note.split('/').nth(2).ok_or("an address")?;
        let status = async || get(address, "/any").await.ok()?.split(' ').nth(1)?.parse::<u16>().ok();
        equals("it stands", 2, async || world.keys("office/").await.len()).await;
        assert_eq!(status().await, Some(503));
        let (taken, said) = code(world, &["elect", "--check", address, "office", "there"]).await?;
        assert!(taken == Some(1) && said.contains(address), "{said}");

        before.resign().await?;
        running.says("leads").await?;
        assert_eq!(status().await, Some(200));

        // It stays until etcd has confirmed the resignation.
        world.etcd.pause(0)?;
        running.signal("-TERM").await?;
        equals("the command has ended", Some(503), status).await;
        world.etcd.resume(0)?;
        running.ends_with(143).await
    })
    .await
}

#[tokio::test]
async fn each_command_has_a_number_of_its_own() -> TestResult {
    on_etcd(async |world: &World| {
        let service = || start(world, &["lock", "--number=2", "id"], "echo $TENURE_NUMBER; exec sleep 100");
        let (mut one, mut two) = (service()?, service()?);
        let numbers = [one.line().await?, two.line().await?];
        assert!(numbers == ["0", "1"] || numbers == ["1", "0"], "{numbers:?}");
        for patience in ["--try", "--timeout=3s"] {
            let said = refusal(world, &["lock", "--number=2", patience, "id"]).await?;
            assert!(said.contains("all 2 numbers are taken"), "{said}");
        }
        let mut third = service()?;
        stop(one).await?;
        assert_eq!(third.line().await?, numbers[0]);
        stop(two).await?;
        stop(third).await
    })
    .await
}

/// Removes the records of slots and tries, which outlive the commands.
pub(crate) async fn forget_all(world: &World) -> TestResult {
    until("no lease is left", async || {
        for lease in world.leases().await {
            // The last request of a command may revoke it first.
            let _ = world.client().lease_revoke(lease).await;
        }
        world.leases().await.is_empty()
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn two_machines_share_a_schedule_until_they_are_stopped() -> TestResult {
    on_etcd(async |world: &World| {
        let machine = || start(world, &["once", "--every=500ms", "report"], "trap '' TERM; echo $TENURE_SLOT");
        let (mut one, mut two, mut slots) = (machine()?, machine()?, Vec::new());
        let sessions = async || world.keys("~session/").await.iter().filter(|key| !key.contains("report")).count();
        equals("both have started", 2, sessions).await;
        while slots.len() < 4 {
            let slot = tokio::select! { slot = one.line() => slot?, slot = two.line() => slot? };
            assert!(humantime::parse_rfc3339(&slot).is_ok() && !slots.contains(&slot), "{slot} after {slots:?}");
            slots.push(slot);
        }
        stop(one).await?;
        stop(two).await?;
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_failed_slot_is_reported_and_tried_again() -> TestResult {
    on_etcd(async |world: &World| {
        let dir = tempfile::tempdir()?;
        let script = format!("echo $TENURE_SLOT; mkdir {}/tried && exit 7; exec sleep 100", dir.path().display());
        let mut running = start(world, &["once", "--every=50years", "report"], &script)?;
        let slot = running.line().await?;
        assert_eq!(first_note(&mut running).await?, format!("tenure: report: slot {slot} has failed with exit code 7"));
        assert_eq!(running.line().await?, slot);
        stop(running).await?;
        for wrong in [&["--every=0s"][..], &["--every=1h", "monday"], &["--every=1h", "--again"], &[]] {
            assert_eq!(
                code(world, &[&["once", "report"], wrong, &["--", "true"]].concat()).await?.0,
                Some(2),
                "{wrong:?}"
            );
        }
        forget_all(world).await
    })
    .await
}

/// Otherwise a balancer would see two leaders.
#[tokio::test]
async fn the_check_of_a_sidecar_fails_after_a_loss() -> TestResult {
    on_etcd(async |world: &World| {
        let mut command = tenure(world, &["elect", "--stay", "--check=127.0.0.1:0", "office", "value"]);
        command.stderr(Stdio::piped());
        let mut sidecar = Running::start(command)?;
        let note = first_note(&mut sidecar).await?;
        let address = note.split('/').nth(2).ok_or("an address")?;
        assert!(sidecar.line().await?.starts_with("held office"));
        assert!(get(address, "/").await?.starts_with("HTTP/1.1 200"));

        let key = world.keys("office/").await.remove(0);
        let _successor = world.session().await?.election("office").enqueue("next").await?;
        world.client().delete(key, None).await?;
        assert!(sidecar.line().await?.starts_with("lost office"));
        assert!(get(address, "/").await?.starts_with("HTTP/1.1 503"));
        // A signal that comes before the term is over gives the exit code of the loss.
        equals("it campaigns again", 2, async || world.keys("office/").await.len()).await;
        stop(sidecar).await
    })
    .await
}
