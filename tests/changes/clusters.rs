//! etcd moves to other machines, or is restored from a snapshot.

use std::time::Duration;

use tenure::etcd_client::MemberAddOptions;
use tenure::{Loss, Session};
use tokio::time::sleep;

use crate::common::member::{Member, Ports};
use crate::common::rewind::{Cluster, Snapshot};
use crate::common::{IfFree as _, TestResult, World, opened, skip, soon, tools, until};
use crate::jobs::{INVOICE, REPORT};
use crate::versions::{Replica, TTL, Version};
use crate::witness::Witness;

/// Such a session trusts no advertised address until its client has seen a member join.
async fn on_shared_client(endpoints: &[String]) -> tenure::Result<Session> {
    let client = tenure::connect_client(endpoints, || Ok(tenure::connect_options())).await?;
    opened(|| Session::builder(client.clone())).await
}

#[tokio::test]
#[ignore = "long"]
async fn a_session_keeps_its_lock_while_all_members_that_it_knew_are_replaced() -> TestResult {
    let old = Member::first().await?;
    let session = opened(|| tenure::SessionBuilder::connect(&old.address)).await?;
    let guard = session.mutex("name").lock().await?;
    old.has_told(1).await;

    let ports = Ports::reserve()?;
    let configured = [old.address.clone(), ports.for_clients.address.to_string()];
    let early = on_shared_client(&configured).await?;
    let early_guard = early.mutex("early").lock().await?;

    let mut operator = old.client(tenure::connect_options()).await?;
    let new = Member::join_at(ports, &mut operator, &[&old], MemberAddOptions::new().with_is_learner()).await?;
    let members = operator.member_list().await?;
    let learner = members.members().iter().find(|member| member.is_learner()).ok_or("no learner")?.id();
    until("it is promoted", async || operator.member_promote(learner).await.is_ok()).await;
    let mut operator = new.client(tenure::connect_options()).await?;
    until("it serves", async || operator.put("ready", "", None).await.is_ok()).await;
    // These two start after the last member has joined. The control lacks the page's first step.
    let late = on_shared_client(&configured).await?;
    let late_guard = late.mutex("late").lock().await?;
    let control = on_shared_client(std::slice::from_ref(&old.address)).await?;
    let control_guard = control.mutex("control").lock().await?;
    // The page claims that this time is enough.
    sleep(Duration::from_secs(61)).await;
    control_guard.verify().await?;
    old.leave(&operator).await?;

    assert_eq!(soon("the control loses its lock", control_guard.lost()).await, Loss::Expired);
    let rival = Session::connect(&new.address).await?;
    soon("the control's lock", rival.mutex("control").with(async |_| ())).await?;
    for (session, guard) in [(session, guard), (early, early_guard), (late, late_guard)] {
        guard.verify().await?;
        soon("another lock", session.mutex("other").with(async |_| ())).await?;
        assert!(rival.mutex(guard.name()).try_lock().await.if_free()?.is_none());
    }
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum Precaution {
    StopTheService,
    WaitForItsTtl,
    None,
}

#[tokio::test]
#[ignore = "long"]
async fn a_restore_at_a_new_address_needs_a_stop_or_a_ttl_to_keep_holders_apart() -> TestResult {
    for (precaution, most) in [(Precaution::StopTheService, 1), (Precaution::WaitForItsTtl, 1), (Precaution::None, 2)] {
        let (old, new) = (World::start().await?, World::start().await?);
        // Nobody uses the new cluster yet. The time of its start must not serve as the wait.
        Snapshot::save(&old.etcd).await?.moved_to(&new.etcd).await?.restore(&new.etcd, Cluster::Other).await?;
        let next = new.session().await?.mutex("name");
        let witness = Witness::default();
        let replica = Replica::start(Version::Mutex("name"), || old.builder(), None, witness.of("old")).await?;
        until("it works", async || witness.works("old")).await;

        if let Precaution::StopTheService = precaution {
            replica.stop().await?;
        }
        old.etcd.kill(0)?;
        if let Precaution::WaitForItsTtl = precaution {
            // The page claims that this time is enough.
            sleep(TTL).await;
        }
        soon("the next holder", next.with(async |_| drop(witness.begin(0)))).await?;
        assert_eq!(witness.most(), most, "{precaution:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn a_slot_that_ran_after_the_snapshot_runs_again_unless_it_is_recorded() -> TestResult {
    let world = &World::start().await?;
    let snapshot = Snapshot::save(&world.etcd).await?;
    for job in [REPORT, INVOICE] {
        assert_eq!(job.run(world).await?.len(), 1);
    }
    for is_recorded in [false, true] {
        snapshot.restore(&world.etcd, Cluster::Other).await?;
        assert_eq!(world.keys("").await, [""; 0]);
        for job in [REPORT, INVOICE] {
            if is_recorded {
                job.record(world).await?;
            }
            assert_eq!(job.run(world).await?.is_empty(), is_recorded, "{job:?}");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn tokens_grow_only_if_each_restore_has_a_larger_bump() -> TestResult {
    let help = tools::command(tools::etcdutl()).args(["snapshot", "restore", "--help"]).output().await?;
    if !String::from_utf8(help.stdout)?.contains("--bump-revision") {
        skip("this version of etcd cannot bump the revision");
        return Ok(());
    }
    let world = World::start().await?;
    let snapshot = Snapshot::save(&world.etcd).await?;
    let token = async || {
        let session = world.session().await?;
        let token = session.mutex("name").with(async |guard| guard.token()).await?;
        session.close().await.map(|()| token)
    };
    for (bump, grows) in [("1000000000", true), ("1000000000", false), ("2000000000", true)] {
        let before = token().await?;
        snapshot.restore_with(&world.etcd, Cluster::Other, &["--bump-revision", bump, "--mark-compacted"]).await?;
        assert_eq!(token().await? > before, grows, "{bump}");
    }
    Ok(())
}
