//! Keys of the caller's choice that a session keeps on its lease.

use std::any::Any;
use std::assert_matches;
use std::time::Duration;

use crate::common::proxy::Mode;
use crate::common::{ByHand, Drops, TestResult, World, equals, on_etcd, soon, until};
use tenure::etcd_client::{GetOptions, PutOptions};
use tenure::testing::FakeEtcd;
use tenure::{Error, Health};
use tonic::Code;

async fn value(world: &World, key: &str) -> Option<(String, i64)> {
    let found = world.client().get(key, None).await.expect("etcd answers");
    found.kvs().first().map(|kv| (kv.value_str().expect("tests use text").to_owned(), kv.lease()))
}

#[tokio::test]
async fn a_key_stands_on_the_lease_until_it_is_withdrawn() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.builder().namespace("prod/").open().await?;
        let registration = session.register("/services/search/a", "one").await?;
        assert_eq!(registration.key(), "prod//services/search/a");
        let standing = |text: &str| Some((text.to_owned(), session.lease_id()));
        assert_eq!(value(world, registration.key()).await, standing("one"));
        registration.update("two").await?;
        assert_eq!(value(world, registration.key()).await, standing("two"));
        registration.withdraw().await?;
        assert_eq!(value(world, "prod//services/search/a").await, None);
        // Dropping it does the same, in the background; the same key can be had again at once.
        let mut registration = session.register("a", "three").await?;
        for text in ["four", "four"] {
            registration = session.register("a", text).await?;
            let written = value(world, registration.key()).await;
            assert_eq!(written, standing(text));
            session.register("b", "").await?.withdraw().await?;
        }
        drop(registration);
        until("the key goes", async || value(world, "prod/a").await.is_none()).await;
        Ok(())
    })
    .await
}

/// GreptimeDB's candidates are gone for good once their lease was lost.
#[tokio::test]
async fn the_key_is_written_again_under_the_next_lease_and_after_it_was_deleted() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let registration = session.register("candidates/a", "one").await?;
        registration.update("two").await?;
        for _ in 0..3 {
            world.client().delete("candidates/a", None).await?;
            let standing = Some(("two".to_owned(), session.lease_id()));
            equals("the key is back", standing, async || value(world, "candidates/a").await).await;
        }
        let last = session.lease_id();
        world.client().lease_client().revoke(last).await?;
        until("the key is back", async || value(world, "candidates/a").await.is_some_and(|(_, lease)| lease != last))
            .await;
        assert_eq!(value(world, "candidates/a").await, Some(("two".to_owned(), session.lease_id())));
        registration.update("three").await?;
        assert_eq!(value(world, "candidates/a").await, Some(("three".to_owned(), session.lease_id())));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_key_of_somebody_else_is_an_error_that_says_whose_it_is() -> TestResult {
    on_etcd(async |world: &World| {
        let (session, client) = (world.session().await?, world.client());
        let other = world.builder().identity("api-7").open().await?;
        let theirs = other.register("a", "theirs").await?;
        let refused = session.register("a", "mine").await.unwrap_err();
        assert_eq!(refused.to_string(), format!("key \"a\" is taken by \"api-7\", lease {:x}", other.lease_id()));
        assert_matches!(refused, Error::KeyTaken { identity: Some(identity), .. } if identity == "api-7");
        assert_eq!(value(world, "a").await, Some(("theirs".to_owned(), other.lease_id())));

        client.kv_client().put("b", "an operator's", None).await?;
        assert_matches!(session.register("b", "mine").await, Err(Error::KeyTaken { lease: 0, identity: None, .. }));
        let lease = client.lease_client().grant(60, None).await?.id();
        client.kv_client().put("b", "a Go client's", Some(PutOptions::new().with_lease(lease))).await?;
        let refused = session.register("b", "mine").await;
        assert_matches!(refused, Err(Error::KeyTaken { lease: on, identity: None, .. }) if on == lease);

        // Nor is it taken away with an older registration, which comes back once the key is free.
        theirs.update("theirs still").await?;
        client.kv_client().put("a", "another's", Some(PutOptions::new().with_lease(lease))).await?;
        assert_matches!(theirs.update("too late").await, Err(Error::KeyTaken { .. }));
        assert_eq!(value(world, "a").await, Some(("another's".to_owned(), lease)));
        client.lease_client().revoke(lease).await?;
        let back = Some(("theirs still".to_owned(), other.lease_id()));
        equals("the key is back", back, async || value(world, "a").await).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_key_that_cannot_be_one_is_refused() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        for bad in ["", "a/", "~session/1f"] {
            assert_matches!(session.register(bad, "").await, Err(Error::InvalidName { .. }), "{bad}");
        }
        session.close().await?;
        assert_matches!(session.register("a", "").await, Err(Error::Closed));
        Ok(())
    })
    .await
}

/// Wherever the future is dropped, nothing of it is left; `on_etcd` looks for keys and tasks.
#[tokio::test]
async fn a_registration_can_be_dropped_at_any_point() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        for polls in 0..6 {
            for drops in [Drops::AtOnce, Drops::OnceWoken] {
                let key = format!("{polls}-{drops:?}");
                let mut registering = ByHand::new(session.register(&key, "a"));
                registering.poll(polls, drops).await;
                drop(registering);
                until("the key goes", async || world.keys(&key).await.is_empty()).await;
            }
        }
        let registration = session.register("a", "0").await?;
        for round in 0..20 {
            let mut dropped = ByHand::new(registration.update(format!("old {round}")));
            dropped.poll(1, Drops::AtOnce).await;
            drop(dropped);
            registration.update(format!("{round}")).await?;
            assert_eq!(value(world, "a").await.expect("it stands").0, round.to_string());
        }
        Ok(())
    })
    .await
}

/// What could not be heard of is found out: the key has the newest value, once.
#[tokio::test]
async fn an_outage_is_waited_out() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let session = detour.session().await?;
        let registration = session.register("a", "one").await?;
        for (round, mode) in [Mode::Cut, Mode::FreezeAnswers].into_iter().enumerate() {
            detour.link.set(mode);
            let mut update = std::pin::pin!(registration.update(format!("{round}")));
            assert!(tokio::time::timeout(Duration::from_millis(100), &mut update).await.is_err());
            detour.link.set(Mode::Pass);
            soon("the update", update).await?;
            assert_eq!(value(world, "a").await.expect("it stands").0, round.to_string());
        }
        soon("it is withdrawn", registration.withdraw()).await?;
        soon("it is closed", session.close()).await?;
        Ok(())
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_key_is_withdrawn_on_its_way_to_the_next_lease() -> TestResult {
    for has_moved_before in [false, true] {
        let etcd = FakeEtcd::new();
        let session = etcd.session(Duration::from_secs(10)).await?;
        let registration = session.register("service", "here").await?;
        if has_moved_before {
            assert!(etcd.expire(session.lease_id()));
            until("the key is back", async || session.client().get("service", None).await.unwrap().count() == 1).await;
        }
        // While it exists, the session does not revoke the old lease.
        let _guard = session.mutex("name").lock().await?;
        etcd.kill();
        session.health().wait_for(|health| matches!(health, Health::Lost(_))).await?;
        etcd.latency(Duration::from_millis(50));
        etcd.restart();
        session.health().wait_for(|health| health.is_safe()).await?;
        tokio::time::sleep(Duration::from_millis(10)).await;
        registration.withdraw().await?;
        assert_eq!(etcd.client().await?.get("service", None).await?.count(), 0);
    }
    Ok(())
}

/// No event follows the refusal, so the session must not wait for its watch.
#[tokio::test(start_paused = true)]
async fn a_deleted_key_comes_back_whichever_request_is_refused() -> TestResult {
    let latency = Duration::from_millis(10);
    for moment in (0..10).map(|step| step * latency + latency / 2) {
        let etcd = FakeEtcd::new();
        let session = etcd.session(Duration::from_secs(10)).await?;
        let _registration = session.register("service", "here").await?;
        until("it is watched", async || etcd.watches() == 2).await;
        etcd.latency(latency);
        assert!(etcd.delete("service"));
        tokio::time::sleep(moment).await;
        etcd.fail_next(Code::PermissionDenied.into(), "etcdserver: permission denied");
        tokio::time::sleep(2 * session.ttl()).await;
        assert!(etcd.delete("service"), "refused after {moment:?}");
    }
    Ok(())
}

/// etcd comes back with the lost lease and its keys. To revoke that lease takes fewer requests than to move a key.
#[tokio::test(start_paused = true)]
async fn keys_and_members_move_to_the_next_lease_without_a_gap() -> TestResult {
    let ttl = Duration::from_secs(60);
    for is_member in [false, true] {
        let etcd = FakeEtcd::new();
        let session = etcd.session(ttl).await?;
        let _kept: Box<dyn Any> = match is_member {
            true => Box::new(session.group("service").join("").await?),
            false => Box::new(session.register("service", "").await?),
        };
        let before = etcd.revision();
        let lost = session.lease_id();
        etcd.kill();
        session.health().wait_for(|health| matches!(health, Health::Lost(_))).await?;
        etcd.latency(Duration::from_millis(300));
        etcd.restart();

        let mut client = etcd.client().await?;
        let is_revoked = async || client.lease_time_to_live(lost, None).await.is_ok_and(|lease| lease.ttl() < 0);
        tokio::time::timeout(ttl / 4, until("the lost lease is revoked", is_revoked)).await?;
        for revision in before..=etcd.revision() {
            let found = client.get("service", Some(GetOptions::new().with_prefix().with_revision(revision))).await?;
            assert!(!found.kvs().is_empty(), "a gap at revision {revision}");
        }
    }
    Ok(())
}

/// After a reply was lost, the deletion has another condition.
#[tokio::test(start_paused = true)]
async fn a_key_that_somebody_else_has_written_since_is_not_withdrawn() -> TestResult {
    for loses_reply in [false, true] {
        let etcd = FakeEtcd::new();
        let session = etcd.session(Duration::from_secs(60)).await?;
        if loses_reply {
            etcd.lose_next_reply();
        }
        let registration = session.register("service", "ours").await?;
        session.client().put("service", "theirs", None).await?;
        registration.withdraw().await?;
        assert_eq!(session.client().get("service", None).await?.kvs().len(), 1);
    }
    Ok(())
}
