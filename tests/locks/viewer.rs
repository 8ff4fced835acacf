//! Looking at locks and elections without a session.

use std::assert_matches;

use crate::common::{ByHand, LONG, Progress, TestResult, World, on_etcd, soon};
use tenure::etcd_client::{Client, Permission, PermissionType};
use tenure::{Error, Kind, Observation, Session, Viewer, connect_options};
use tokio_stream::StreamExt as _;

#[tokio::test]
async fn a_viewer_sees_what_a_session_sees_and_writes_nothing() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.builder().ttl(LONG).identity("api-7").namespace("prod/").open().await?;
        let viewer = Viewer::new(world.client()).namespace("prod/");
        assert!(viewer.leader("office").await?.is_none() && viewer.queue("gpu").await?.is_empty());

        let term = session.election("office").campaign("here").await?;
        let mut next = session.election("office").enqueue("there").await?;
        let gpu = session.semaphore("gpu", 2);
        let permits = [gpu.acquire().await?, gpu.acquire().await?];
        let waiting = gpu.enqueue().await?;

        let member = session.group("workers").join("10.0.0.7:80").await?;

        let revision = world.revision().await;
        let members = viewer.members("workers").await?;
        assert_eq!(members.iter().map(|one| one.value()).collect::<Vec<_>>(), [b"10.0.0.7:80"]);
        let leader = viewer.leader("office").await?.expect("there is one");
        assert_eq!((leader.value(), leader.token()), (&b"here"[..], term.token()));
        let candidates = viewer.candidates("office").await?;
        let told: Vec<_> = candidates.iter().map(|one| (one.identity(), one.value())).collect();
        assert_eq!(told, [("api-7", &b"here"[..]), ("api-7", &b"there"[..])]);
        let queue = viewer.queue("gpu").await?;
        assert_eq!((queue.len(), queue[0].kind()), (3, Some(Kind::Semaphore)));
        let holders = viewer.holders("gpu").await?;
        assert_eq!(
            holders.iter().map(|one| one.token()).collect::<Vec<_>>(),
            permits.each_ref().map(|one| one.token())
        );

        let mut seen = viewer.observe("office").await?;
        let is = |seen: Option<tenure::Result<Observation>>, value: &[u8]| match seen {
            Some(Ok(Observation::Leader(leader))) => assert_eq!(leader.value(), value),
            other => panic!("{other:?}"),
        };
        is(soon("the leader", seen.next()).await, b"here");
        assert_eq!((world.revision().await, world.leases().await.len()), (revision, 1), "it writes nothing");
        term.resign().await?;
        is(soon("the next one", seen.next()).await, b"there");
        soon("it leads", next.granted()).await?.resign().await?;
        assert_matches!(soon("nobody", seen.next()).await, Some(Ok(Observation::Vacant)));
        assert_matches!(ByHand::new(seen.next()).poll_until_quiet().await, Progress::Quiet);
        drop((waiting, permits, member));
        session.close().await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_name_and_a_namespace_are_checked_as_by_a_session() -> TestResult {
    on_etcd(async |world: &World| {
        let viewer = Viewer::new(world.client());
        let name = viewer.leader("~session").await;
        assert_matches!(name, Err(Error::InvalidName { .. }));
        let namespace = viewer.namespace("prod").queue("a").await;
        assert_matches!(namespace, Err(Error::InvalidOption { option: "namespace", .. }));
        Ok(())
    })
    .await
}

/// A dashboard may read the locks and nothing else: it could not open a session.
#[tokio::test]
async fn a_role_that_may_only_read_is_enough() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let term = session.election("locks/office").campaign("here").await?;
        let mut client = world.client();
        client.role_add("root").await?;
        client.role_add("reader").await?;
        client.role_grant_permission("reader", Permission::new(PermissionType::Read, "locks/").with_prefix()).await?;
        for (user, role) in [("root", "root"), ("dashboard", "reader")] {
            client.user_add(user, "password", None).await?;
            client.user_grant_role(user, role).await?;
        }
        client.auth_enable().await?;
        let log_in = async |user: &str| {
            let options = connect_options().with_user(user, "password");
            Client::connect(world.etcd.endpoints(), Some(options)).await
        };
        let dashboard = log_in("dashboard").await?;
        let viewer = Viewer::new(dashboard.clone()).namespace("locks/");
        let denied = Session::open(dashboard).await;
        let (leader, candidates) = (viewer.leader("office").await, viewer.candidates("office").await);
        let mut seen = viewer.observe("office").await?;
        let observed = soon("the leader", seen.next()).await;
        drop(seen);
        log_in("root").await?.auth_disable().await?;

        assert_matches!(denied, Err(Error::Etcd { .. }));
        assert_eq!(leader?.expect("there is one").value(), b"here");
        let tail = term.key().rsplit('/').next().expect("a key has parts");
        assert_eq!(candidates?[0].identity(), tail, "who it is stands where the role may not read");
        assert_matches!(observed, Some(Ok(Observation::Leader(_))));
        term.resign().await?;
        Ok(())
    })
    .await
}
