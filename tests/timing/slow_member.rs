//! A session leaves a real member that answers late. The families `late_*` of the simulation have what must not happen.

use std::time::Duration;

use tenure::testing::Etcd;

use crate::common::proxy::Mode;
use crate::common::{LONG, TestResult, World, secured, soon};
use crate::whole_machine;

#[tokio::test]
#[ignore = "measures time"]
async fn a_session_leaves_a_slow_member_and_the_users_watch_goes_on_there() -> TestResult {
    let _machine = whole_machine().await;
    let world = World::on(Etcd::cluster(3).await?).await?;
    let (slow, other) = (world.detour_to(0)?, world.detour_to(1)?);
    other.link.set(Mode::Cut);
    let session = secured::builder([&slow.endpoint, &other.endpoint]).patience(LONG).open().await?;
    let mut watch = session.client().watch("key", None).await?;
    let created = watch.message().await?.ok_or("the watch has ended")?;
    let first = created.header().ok_or("no header")?.member_id();
    let guard = session.mutex("name").lock().await?;

    other.link.set(Mode::Pass);
    slow.link.set(Mode::LateAnswers(Duration::from_millis(400)));
    let mut members = Vec::new();
    for _ in 0..6 {
        let put = session.client().put("key", "", None).await?;
        members.push(put.header().ok_or("no header")?.member_id());
        let event = soon("the event", watch.message()).await?.ok_or("the watch has ended")?;
        assert_eq!(event.header().ok_or("no header")?.member_id(), first);
    }
    assert!(members[..2] == [first; 2] && members[5] != first, "{members:?}");
    Ok(guard.unlock().await?)
}

#[tokio::test]
#[ignore = "measures time"]
async fn a_session_does_not_leave_a_slow_member_for_another_cluster() -> TestResult {
    let _machine = whole_machine().await;
    let (ours, theirs) = (World::start().await?, World::start().await?);
    let (slow, foreign) = (ours.detour()?, theirs.detour()?);
    foreign.link.set(Mode::Cut);
    let session = secured::builder([&slow.endpoint, &foreign.endpoint]).patience(LONG).open().await?;
    let guard = session.mutex("name").lock().await?;
    let connections = foreign.connections();

    foreign.link.set(Mode::Pass);
    slow.link.set(Mode::LateAnswers(Duration::from_millis(300)));
    for _ in 0..6 {
        session.client().put("key", "", None).await?;
    }
    assert!(foreign.connections() > connections, "the session has not compared");
    assert_eq!(theirs.keys("").await, [""; 0]);
    Ok(guard.unlock().await?)
}
