//! While etcd's database is full, holds go on, and whatever ends leaves no key behind.

use std::assert_matches;
use std::time::Duration;

use crate::common::proxy::Mode;
use crate::common::{ByHand, Drops, IfFree as _, Progress, TestResult, World, equals, on, on_etcd, soon, until};
use tenure::etcd_client::{AlarmAction, AlarmType};
use tenure::testing::Etcd;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// An operator makes space, and nobody has to start anything again.
#[tokio::test]
async fn members_and_leaders_wait_out_a_full_database() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let (group, term) = (session.group("group"), session.election("office").campaign("old").await?);
        let space = async |action| world.client().alarm(action, AlarmType::Nospace, None).await;
        space(AlarmAction::Activate).await?;
        let (mut joining, mut proclaiming) = (ByHand::new(group.join("")), ByHand::new(term.proclaim("new")));
        assert_matches!(joining.poll_until_quiet().await, Progress::Quiet);
        assert_matches!(proclaiming.poll_until_quiet().await, Progress::Quiet);
        space(AlarmAction::Deactivate).await?;
        joining.end().await?.leave().await?;
        proclaiming.end().await?;
        term.resign().await?;
        Ok(())
    })
    .await
}

/// A write may still be on its way then, and to void it needs space.
#[tokio::test]
async fn a_registration_is_withdrawn_from_a_full_database() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let session = detour.session().await?;
        let session_key = world.keys("~session/").await.remove(0);
        let revision = async || {
            let found = world.client().get(session_key.as_str(), None).await.expect("etcd answers");
            found.kvs()[0].mod_revision()
        };
        let registration = session.register("service/1", "old").await?;
        detour.link.set(Mode::FreezeAnswers);
        let mut updating = ByHand::new(registration.update("new"));
        assert_matches!(updating.poll_until_quiet().await, Progress::Quiet);
        detour.link.reset().await;
        updating.end().await?;
        world.client().alarm(AlarmAction::Activate, AlarmType::Nospace, None).await?;
        soon("it is withdrawn", registration.withdraw()).await?;
        assert!(world.keys("service/").await.is_empty());
        let before = revision().await;
        world.client().alarm(AlarmAction::Deactivate, AlarmType::Nospace, None).await?;
        until("the late write is void", async || revision().await > before).await;
        Ok(())
    })
    .await
}

/// etcd refuses the requests that exceed its quota, and carries them out all the same (etcd #16659).
#[tokio::test]
#[ignore = "long"]
async fn nothing_stays_of_a_lock_that_was_refused_for_lack_of_space() -> TestResult {
    // It knows its size after each request.
    let etcd = Etcd::start_with(&["--quota-backend-bytes=8388608", "--backend-batch-limit=1"]);
    on(etcd, async |world: &World| {
        let session = world.session().await?;
        let mut tasks = JoinSet::new();
        for n in 0..64 {
            let mutex = session.mutex(format!("name/{n}"));
            tasks.spawn(async move {
                while let Ok(Some(guard)) = mutex.try_lock().await.if_free() {
                    guard.unlock().await.ok();
                }
            });
        }
        for _ in 0..32 {
            let mut client = world.client();
            tasks.spawn(async move { while client.put("large", vec![0; 20_000], None).await.is_ok() {} });
        }
        while let Some(task) = soon("it is refused", tasks.join_next()).await {
            task?;
        }
        equals("keys", 0, async || world.keys("name/").await.len()).await;
        world.client().delete("large", None).await?;
        Ok(())
    })
    .await
}

/// To rewrite the session key, one has to wait for space. The other holds of the session live on meanwhile.
#[tokio::test]
async fn a_place_that_cannot_void_costs_no_other_hold() -> TestResult {
    on_etcd(async |world: &World| {
        const TTL: Duration = Duration::from_secs(2);
        let detour = world.detour()?;
        let session = detour.builder().ttl(TTL).open().await?;
        let kept = session.mutex("kept").lock().await?;
        equals("watches", 2.0, async || world.watches().await).await;
        detour.link.set(Mode::FreezeAnswers);
        let mutex = session.mutex("name");
        let locking = tokio::spawn(async move { mutex.lock().await });
        equals("keys", 1, async || world.keys("name/").await.len()).await;
        detour.link.reset().await;
        let guard = soon("the lock", locking).await??;
        world.client().alarm(AlarmAction::Activate, AlarmType::Nospace, None).await?;
        drop(guard);
        equals("keys", 0, async || world.keys("name/").await.len()).await;
        let lost = timeout(3 * TTL, kept.lost()).await;
        assert!(lost.is_err(), "{lost:?}");
        world.client().alarm(AlarmAction::Deactivate, AlarmType::Nospace, None).await?;
        kept.unlock().await?;
        Ok(())
    })
    .await
}

/// The end of the session voids what may still be on its way, as a rewrite of the session key would.
#[tokio::test]
async fn a_place_that_cannot_void_does_not_keep_its_session() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let session = detour.session().await?;
        let mutex = session.mutex("name");
        mutex.lock().await?.unlock().await?;
        detour.link.set(Mode::FreezeAnswers);
        let locking = tokio::spawn(async move { mutex.lock().await });
        equals("keys", 1, async || world.keys("name/").await.len()).await;
        detour.link.reset().await;
        let guard = soon("the lock", locking).await??;
        world.client().alarm(AlarmAction::Activate, AlarmType::Nospace, None).await?;
        drop((guard, session));
        equals("keys", 0, async || world.keys("").await.len()).await;
        world.client().alarm(AlarmAction::Deactivate, AlarmType::Nospace, None).await?;
        Ok(())
    })
    .await
}

/// Where there is no space the key goes at once. A request that may still be on its way is voided when there is some
/// again, though its place left together with others of its queue.
#[tokio::test]
async fn a_place_that_could_not_void_voids_later() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let session = detour.session().await?;
        let mutex = session.mutex("name");
        let session_key = world.keys("~session/").await.remove(0);
        let revision = async || {
            let found = world.client().get(session_key.as_str(), None).await.expect("etcd answers");
            found.kvs()[0].mod_revision()
        };
        let space = async |action| world.client().alarm(action, AlarmType::Nospace, None).await;
        let mut polls = 1;
        loop {
            equals("watches", 1.0, async || world.watches().await).await;
            // An enter that is not heard of at first.
            detour.link.set(Mode::FreezeAnswers);
            let locking = mutex.clone();
            let locking = tokio::spawn(async move { locking.lock().await });
            let wrote = equals("keys", 1, async || world.keys("name/").await.len());
            let has_written = timeout(Duration::from_secs(2), wrote).await.is_ok();
            detour.link.reset().await;
            let guard = soon("the lock", locking).await??;
            if !has_written {
                // The connection was only being made, or the session key had just changed: nothing can arrive late.
                guard.unlock().await?;
                continue;
            }
            let ticket = mutex.enqueue().await?;
            let before = revision().await;
            space(AlarmAction::Activate).await?;
            let mut unlocking = ByHand::new(guard.unlock());
            let progress = unlocking.poll(polls, Drops::AtOnce).await;
            drop((unlocking, ticket));
            equals("keys", 0, async || world.keys("name/").await.len()).await;
            assert_eq!(revision().await, before, "there was space");
            space(AlarmAction::Deactivate).await?;
            until("the rewrite", async || revision().await > before).await;
            if let Progress::Ready(unlocked) = progress {
                unlocked?;
                break;
            }
            polls += 1;
        }
        Ok(())
    })
    .await
}
