//! Groups: who is here, and who sees it.

use std::assert_matches;
use std::time::Duration;

use crate::common::proxy::Mode;
use crate::common::{ByHand, Drops, Progress, TestResult, World, equals, on_both, on_etcd, soon, until};
use tenure::testing::FakeEtcd;
use tenure::{Error, Group, MemberInfo};
use tokio_stream::StreamExt as _;

const TTL: Duration = Duration::from_secs(10);

fn values(members: &[MemberInfo]) -> Vec<String> {
    members.iter().map(|member| String::from_utf8_lossy(member.value()).into_owned()).collect()
}

async fn here(group: &Group) -> Vec<String> {
    values(&group.members().await.expect("etcd answers"))
}

#[tokio::test]
async fn members_are_listed_in_the_order_of_joining() -> TestResult {
    on_etcd(async |world: &World| {
        let first = world.builder().identity("api-1").open().await?;
        let second = world.session().await?;
        let group = first.group("prod/workers");
        assert!(group.members().await?.is_empty());
        let a = group.join("a\nwith a second line").await?;
        let b = second.group("prod/workers").join([0, 159, 146, 150]).await?;
        // Two members of one session are two members.
        let c = group.join("").await?;
        let members = group.members().await?;
        let said: Vec<&[u8]> = members.iter().map(MemberInfo::value).collect();
        assert_eq!(said, [&b"a\nwith a second line"[..], &[0, 159, 146, 150], b""]);
        assert!(members.array_windows().all(|[older, newer]| older.joined() < newer.joined()));
        assert_eq!((members[0].identity(), members[0].lease()), ("api-1", first.lease_id()));
        assert_eq!(world.keys("prod/workers/").await.len(), 3);
        assert!(members.iter().all(|member| member.key().starts_with("prod/workers/")));
        // An update keeps the place.
        a.update("a2").await?;
        assert_eq!(group.members().await?[0].value(), b"a2");
        assert_eq!(group.members().await?[0].joined(), members[0].joined());
        b.leave().await?;
        assert_eq!(here(&group).await, ["a2", ""]);
        drop(a);
        equals("those who stay", vec![String::new()], async || here(&group).await).await;
        c.leave().await?;
        // A nested name is another group, and a lock beside it is nobody's member.
        let (nested, _guard) =
            (first.group("prod/workers/eu").join("x").await?, first.mutex("prod/workers").lock().await?);
        assert!(group.members().await?.is_empty());
        drop(nested);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn no_lock_is_taken_under_the_name_of_a_group() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let member = session.group("workers").join("a").await?;
        let refused = soon("an answer", session.mutex("workers").lock()).await;
        assert_matches!(refused, Err(Error::KindMismatch { stored: "group", asked: "mutex", .. }));
        member.leave().await?;
        soon("it is free", session.mutex("workers").lock()).await?.unlock().await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_member_comes_back_after_a_lost_lease_and_a_deleted_key() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let group = other.group("workers");
        let member = session.group("workers").join("a").await?;
        member.update("b").await?;
        let first = group.members().await?.remove(0);
        world.client().delete(first.key(), None).await?;
        until("it is back", async || here(&group).await == ["b"]).await;
        let last = session.lease_id();
        world.client().lease_client().revoke(last).await?;
        until("it is back", async || group.members().await.is_ok_and(|all| all.iter().any(|one| one.lease() != last)))
            .await;
        assert_eq!(here(&group).await, ["b"]);
        member.update("c").await?;
        assert_eq!(here(&group).await, ["c"]);
        // Twice, because the end of the old key can cause one more write.
        for _ in 0..2 {
            world.client().delete(group.members().await?[0].key(), None).await?;
            until("the new key is back", async || here(&group).await == ["c"]).await;
        }
        // A process that ends without leaving is gone with its lease.
        session.close().await?;
        assert!(group.members().await?.is_empty());
        assert_matches!(member.update("d").await, Err(Error::Closed));
        Ok(())
    })
    .await
}

/// The last thing that an observer sees is what there is, whatever happened to its connection meanwhile.
#[tokio::test]
async fn an_observer_sees_every_state_that_lasts() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let (session, watching) = (world.session().await?, detour.session().await?);
        let group = session.group("workers");
        let mut seen = watching.group("workers").observe().await?;
        let mut newest = 0;
        let mut now = async || {
            let now = values(&soon("an observation", seen.next()).await.expect("it goes on")?);
            // The rounds never go back.
            if let Some(round) = now.first().and_then(|value| value.split(' ').next()?.parse().ok()) {
                assert!(round >= newest, "{now:?} after {newest}");
                newest = round;
            }
            Ok::<_, Error>(now)
        };
        assert!(now().await?.is_empty());
        let member = group.join("0").await?;
        assert_eq!(now().await?, ["0"]);
        for round in 1..=8 {
            detour.link.set([Mode::Pass, Mode::Cut, Mode::Freeze][round % 3]);
            member.update(format!("{round} at first")).await?;
            member.update(format!("{round}")).await?;
            let revision = world.revision().await;
            world.client().compact(revision, None).await?;
            detour.link.set(Mode::Pass);
            while now().await? != [round.to_string()] {}
        }
        // Who is slow sees the newest list alone.
        for round in 10..=30 {
            member.update(format!("{round}")).await?;
        }
        let mut lists = 1;
        while now().await? != ["30"] {
            lists += 1;
        }
        assert!(lists <= 2, "{lists} lists of 21");
        member.leave().await?;
        assert!(now().await?.is_empty());
        watching.close().await?;
        assert_matches!(now().await, Err(Error::Closed));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn joining_can_be_dropped_at_any_point() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let group = session.group("workers");
        for polls in 0..6 {
            for drops in [Drops::AtOnce, Drops::OnceWoken] {
                let mut joining = ByHand::new(group.join("a"));
                joining.poll(polls, drops).await;
                drop(joining);
                until("the key goes", async || world.keys("workers/").await.is_empty()).await;
            }
        }
        assert_matches!(session.group("").join("").await, Err(Error::InvalidName { .. }));
        assert_matches!(session.group("").observe().await.map(drop), Err(Error::InvalidName { .. }));
        Ok(())
    })
    .await
}

/// What a frozen etcd did not hear of it hears later: the member is there once, under the new lease.
#[tokio::test(start_paused = true)]
async fn a_member_is_there_once_after_its_session_gave_up_a_lease() -> TestResult {
    let etcd = FakeEtcd::new();
    let (session, other) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let (group, last) = (other.group("workers"), session.lease_id());
    let member = session.group("workers").join("a").await?;
    for update in ["b", "c"] {
        etcd.freeze();
        tokio::time::sleep(3 * TTL).await;
        etcd.resume();
        member.update(update).await?;
        until("only the new one is there", async || {
            let members = group.members().await.unwrap_or_default();
            members.len() == 1 && members[0].lease() == session.lease_id() && members[0].value() == update.as_bytes()
        })
        .await;
    }
    assert_ne!(session.lease_id(), last);
    Ok(())
}

#[tokio::test]
async fn waiting_for_members_ends_when_enough_have_joined() -> TestResult {
    on_both(async |world: &World| {
        let (session, theirs) = (world.session().await?, world.session().await?.group("fleet"));
        let ours = session.group("fleet");
        assert!(ours.wait_for(0).await?.is_empty());
        let _a = ours.join("a").await?;
        let mut waiting = ByHand::new(ours.wait_for(2));
        assert_matches!(waiting.poll_until_quiet().await, Progress::Quiet);
        let _b = theirs.join("b").await?;
        assert_eq!(values(&waiting.end().await?), ["a", "b"]);
        assert_eq!(values(&ours.wait_for(1).await?), ["a", "b"]);
        session.close().await?;
        assert_matches!(ours.wait_for(3).await, Err(Error::Closed));
        Ok(())
    })
    .await
}
