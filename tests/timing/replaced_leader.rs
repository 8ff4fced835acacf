//! A leader of etcd whose disk hangs acknowledges renewals after it was replaced. Every version of etcd does so if a
//! follower forwards them whose disk hangs, too. The families `shared_*` of the simulation have what must not happen.

use std::fs;
use std::process::Stdio;

use tenure::Session;
use tenure::testing::Etcd;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::common::proxy::Mode;
use crate::common::{LONG, TestResult, World, secured, skip, soon, until};
use crate::whole_machine;

/// Blocks each write of a member to its log of Raft, until the child is dropped. Returns `None` if `strace` cannot run.
async fn stall_disk(etcd: &Etcd, member: usize) -> TestResult<Option<Child>> {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-o", "/dev/null", "-e", "trace=write", "-e", "inject=write:delay_enter=120s"]);
    strace.arg("-p").arg(etcd.pid(member).ok_or("the member has ended")?.to_string());
    for file in fs::read_dir(etcd.dir().join(format!("{member}.etcd/member/wal")))? {
        strace.arg("-P").arg(file?.path().canonicalize()?);
    }
    let Ok(mut child) = strace.stderr(Stdio::piped()).kill_on_drop(true).spawn() else { return Ok(None) };
    let mut lines = BufReader::new(child.stderr.as_mut().expect("it is piped")).lines();
    let first = soon("strace begins", lines.next_line()).await?;
    Ok(first.is_some_and(|line| line.contains("attached")).then_some(child))
}

#[tokio::test]
#[ignore = "measures time"]
async fn the_sessions_of_a_shared_client_leave_a_replaced_leader() -> TestResult {
    let _machine = whole_machine().await;
    let world = World::on(Etcd::cluster(5).await?).await?;
    let leader = world.etcd.leader().await?;
    let [follower, healthy] = [1, 2].map(|step| (leader + step) % 5);
    let (old_way, new_way) = (world.detour_to(follower)?, world.detour_to(healthy)?);
    new_way.link.set(Mode::Cut);
    // Its renewals have their own connection, and stay in the old term. That must not hide the new one from the others.
    let isolated = secured::builder([&old_way.endpoint, &new_way.endpoint]).isolated_thread();
    let isolated = isolated.patience(LONG).open().await?;
    let mut holders = Vec::new();
    for index in 0..12 {
        let session = Session::builder(isolated.client()).patience(LONG).open().await?;
        holders.push((session.mutex(format!("name-{index}")).lock().await?, session));
    }

    new_way.link.set(Mode::Pass);
    let Some(_follower_hangs) = stall_disk(&world.etcd, follower).await? else {
        skip("strace is not installed (scripts/setup --all installs it), or may not attach to etcd");
        return Ok(());
    };
    let mut client = world.etcd.member_client(healthy).await?;
    // Nobody renews this lease, so it expires just after all whose renewals do not reach the new leader.
    let witness = client.lease_grant(isolated.ttl().as_secs().cast_signed() + 1, None).await?.id();
    soon("the client moves", isolated.mutex("other").with(async |_| ())).await?;
    let _leader_hangs = stall_disk(&world.etcd, leader).await?.ok_or("strace has failed")?;
    soon("etcd elects another leader", isolated.mutex("other").with(async |_| ())).await?;
    until("the witness expires", async || {
        client.leases().await.is_ok_and(|found| found.leases().iter().all(|lease| lease.id() != witness))
    })
    .await;

    for (guard, _) in &holders {
        guard.verify().await?;
    }
    Ok(())
}
