//! Many calls at once are answered within their time limits although a member or a connection hangs.

use std::time::Duration;

use crate::common::proxy::Mode;
use crate::common::{
    IfFree as _, LONG, TestResult, World, disable_auth, enable_auth, on, on_etcd, sessions, soon, until,
};
use futures_util::future::join_all;
use tenure::etcd_client::Client;
use tenure::testing::Etcd;
use tenure::{Error, Health, Session, SessionBuilder};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// Services start beside a member that hangs, too.
#[tokio::test]
#[ignore = "measures time"]
async fn sessions_open_with_one_of_three_members_frozen() -> TestResult {
    let _machine = crate::half_of_the_machine().await;
    on(Etcd::cluster(3), async |world: &World| {
        let frozen = (world.etcd.leader().await? + 1) % 3;
        world.etcd.pause(frozen)?;
        let mut opening = JoinSet::new();
        for _ in 0..30 {
            // What the frozen member does of what it was asked expires.
            opening.spawn(Session::builder(world.etcd.client().await?).ttl(Duration::from_secs(10)).open());
        }
        let opened = soon("all are answered", opening.join_all()).await;
        world.etcd.resume(frozen)?;
        let failed: Vec<_> = opened.iter().filter_map(|opened| opened.as_ref().err()).collect();
        assert!(failed.is_empty(), "{failed:?}");
        Ok(())
    })
    .await
}

/// A member that hangs does not use up the time of a call that has a limit: others are asked. Every third session has
/// chosen this one. Each is asked more than it sends at once.
#[tokio::test]
#[ignore = "measures time"]
async fn tries_and_lists_are_answered_with_one_of_three_members_frozen() -> TestResult {
    let _machine = crate::half_of_the_machine().await;
    on(Etcd::cluster(3), async |world: &World| {
        let sessions = [sessions(world).await?, sessions(world).await?].concat();
        let frozen = (world.etcd.leader().await? + 1) % 3;
        world.etcd.pause(frozen)?;
        let mut asked = JoinSet::new();
        for n in 0..360 {
            let mutex = sessions[n % sessions.len()].mutex(format!("name/{n}"));
            asked.spawn(async move {
                let guard = mutex.try_lock().await?;
                assert_eq!(mutex.queue().await?.len(), 1);
                drop(guard);
                Ok::<_, Error>(())
            });
        }
        let answers = soon("all are answered", asked.join_all()).await;
        world.etcd.resume(frozen)?;
        let failed: Vec<_> = answers.iter().filter_map(|answer| answer.as_ref().err()).collect();
        assert!(failed.len() < 36, "{failed:?}");
        Ok(())
    })
    .await
}

/// The followers pass the waiting grants on to their leader, which stays frozen. etcd reports that only after 7 s.
#[tokio::test]
#[ignore = "measures time"]
async fn sessions_get_new_leases_if_only_the_followers_return_from_a_stall() -> TestResult {
    let _machine = crate::half_of_the_machine().await;
    on(Etcd::cluster(3), async |world: &World| {
        let leader = world.etcd.leader().await?;
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        let client = world.etcd.member_client(followers[0]).await?;
        let mut sessions = Vec::new();
        for follower in followers {
            let builder = SessionBuilder::connect([&world.etcd.endpoints()[follower]]);
            sessions.push(builder.ttl(Duration::from_secs(4)).patience(LONG).open().await?);
        }

        (0..3).try_for_each(|member| world.etcd.pause(member))?;
        for session in &sessions {
            soon("the lease is lost", session.health().wait_for(|health| matches!(health, Health::Lost(_)))).await?;
        }
        // The late answer to a read makes the member of this session look busy.
        assert!(sessions[0].election("name").leader().await.is_err());
        followers.into_iter().try_for_each(|follower| world.etcd.resume(follower))?;
        let writes = async || timeout(Duration::from_millis(500), client.kv_client().delete("key", None)).await;
        until("etcd has a new leader", async || matches!(writes().await, Ok(Ok(_)))).await;

        let serves = Instant::now();
        for session in &sessions {
            soon("a new lease", session.health().wait_for(Health::is_safe)).await?;
        }
        let took = serves.elapsed();
        world.etcd.resume(leader)?;
        assert!(took < Duration::from_secs(2), "it has taken {took:?}");
        Ok(())
    })
    .await
}

/// To log in is the first thing that a session asks of etcd. A third of them ask the frozen member first.
#[tokio::test]
#[ignore = "measures time"]
async fn sessions_log_in_with_one_of_three_members_frozen() -> TestResult {
    let _machine = crate::half_of_the_machine().await;
    on(Etcd::cluster(3), async |world: &World| {
        enable_auth(world).await?;
        let frozen = (world.etcd.leader().await? + 1) % 3;
        world.etcd.pause(frozen)?;
        let mut opening = JoinSet::new();
        for _ in 0..30 {
            let options = tenure::connect_options().with_user("user", "user");
            let session = SessionBuilder::connect_with(world.etcd.endpoints(), options);
            // What the frozen member does of what it was asked expires.
            opening.spawn(session.ttl(Duration::from_secs(5)).open());
        }
        let opened = soon("all are answered", opening.join_all()).await;
        world.etcd.resume(frozen)?;
        let failed: Vec<_> = opened.iter().filter_map(|opened| opened.as_ref().err()).collect();
        assert!(failed.is_empty(), "{failed:?}");
        drop(opened);
        disable_auth(world).await
    })
    .await
}

/// A session sends many tries bit by bit. They are answered, although no request over one connection ever ends.
#[tokio::test]
#[ignore = "measures time"]
async fn a_crowd_of_tries_is_answered_where_one_of_two_connections_hangs() -> TestResult {
    let _machine = crate::half_of_the_machine().await;
    on_etcd(async |world: &World| {
        let (hanging, working) = (world.detour()?, world.detour()?);
        let client = Client::connect([&hanging.endpoint, &working.endpoint], None).await?;
        let session = Session::builder(client.clone()).ttl(LONG).open().await?;
        until("both are in use", async || {
            let _ = client.kv_client().get("name", None).await;
            hanging.connections() > 0 && working.connections() > 0
        })
        .await;
        hanging.link.set(Mode::Freeze);
        let tries = (0..120).map(|n| {
            let mutex = session.mutex(format!("name/{n}"));
            async move { mutex.try_lock().await.if_free().map(|guard| drop(guard.expect("it is free"))) }
        });
        let answers = soon("all are answered", join_all(tries)).await;
        hanging.link.set(Mode::Pass);
        let failed: Vec<_> = answers.iter().filter_map(|answer| answer.as_ref().err()).collect();
        assert!(failed.len() < 12, "{failed:?}");
        Ok(())
    })
    .await
}
