//! How to open a session, and what it then says about itself.

use std::assert_matches;
use std::time::Duration;

use crate::common::{LONG, TestResult, World, equals, on_etcd, soon, until};
use tenure::etcd_client::{Client, ConnectOptions};
use tenure::testing::FakeEtcd;
use tenure::{Error, Session, SessionBuilder};
use tokio::time::{Instant, sleep, timeout};

/// Callers that write beside their holds need the client, the lease and the values of those who wait.
#[tokio::test]
async fn a_session_and_its_holds_tell_what_they_stand_on() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        assert!(session.health().get().is_safe());
        let term = session.election("opening/accessors").campaign("here").await?;
        assert_eq!(term.lease(), session.lease_id());
        let candidates = session.election("opening/accessors").candidates().await?;
        assert_eq!(candidates[0].value(), b"here");
        let found = session.client().get(term.key(), None).await?;
        assert_eq!(found.kvs()[0].value(), b"here");
        term.resign().await?;
        session.close().await?;
        assert!(!session.health().get().is_safe());
        Ok(())
    })
    .await
}

/// Most people who try the crate have one endpoint, as a string.
#[tokio::test]
async fn one_endpoint_or_several_connect() -> TestResult {
    on_etcd(async |world: &World| {
        let endpoints: Vec<String> = world.etcd.endpoints();
        let options = tenure::connect_options();
        for session in [
            Session::connect(endpoints[0].as_str()).await?,
            Session::connect(&endpoints[0]).await?,
            Session::connect(&endpoints).await?,
            Session::connect(&endpoints[..]).await?,
            Session::connect([&endpoints[0]]).await?,
            Session::connect_with(endpoints, options).await?,
        ] {
            session.close().await?;
        }
        Ok(())
    })
    .await
}

/// Options of a session need no client made by hand.
#[tokio::test]
async fn a_builder_connects_by_itself() -> TestResult {
    on_etcd(async |world: &World| {
        let builder = SessionBuilder::connect(world.etcd.endpoints());
        let session = builder.ttl(LONG).identity("api-7").namespace("prod/").open().await?;
        assert_eq!((session.identity(), session.ttl()), ("api-7", LONG));
        let guard = session.mutex("a").lock().await?;
        assert!(guard.key().starts_with("prod/a/"), "{}", guard.key());
        guard.unlock().await?;
        session.close().await?;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn an_endpoint_that_is_no_uri_is_an_invalid_option() {
    let error = Session::connect("not a uri").await.expect_err("it has spaces");
    assert_matches!(error, Error::InvalidOption { option: "endpoints", .. });
}

/// Each session has two streams on the connection. Were requests given up under that load, the client would close the
/// connection after some 1,000 late answers, and every session on it would have to recover.
#[tokio::test]
async fn hundreds_of_sessions_open_at_once_on_one_connection() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let client = detour.client().await?;
        let open = || Session::builder(client.clone()).ttl(LONG).patience(LONG).open();
        let opening: Vec<_> = (0..600).map(|_| tokio::spawn(open())).collect();
        let mut sessions = Vec::new();
        for session in opening {
            sessions.push(session.await??);
        }
        assert_eq!(detour.connections(), 1);
        let used: Vec<_> = sessions.iter().map(Session::lease_id).collect();
        let closing: Vec<_> =
            sessions.into_iter().map(|session| tokio::spawn(async move { session.close().await })).collect();
        for closed in closing {
            closed.await??;
        }

        // After a stall, a revocation can overtake a hedged grant. That lease has no keys, and expires.
        equals("keys", Vec::<String>::new(), async || world.keys("").await).await;
        for lease in world.leases().await.into_iter().filter(|lease| !used.contains(lease)) {
            // Its revocation may still come.
            let _ = world.client().lease_revoke(lease).await;
        }
        Ok(())
    })
    .await
}

/// Services are often started before their etcd. The member is stopped for longer than an opening without patience
/// waits.
#[tokio::test]
async fn a_patient_opening_waits_until_etcd_is_up() -> TestResult {
    on_etcd(async |world: &World| {
        world.etcd.kill(0)?;
        let impatient = soon("it gives up", world.builder().patience(Duration::ZERO).open()).await;
        assert_matches!(impatient, Err(Error::Etcd { .. }));
        let mut opening = tokio::spawn(world.builder().patience(LONG).open());
        assert!(timeout(Duration::from_secs(3), &mut opening).await.is_err(), "nobody was there");
        world.etcd.restart(0).await?;
        opening.await??.close().await?;
        Ok(())
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn opening_tries_until_its_limit_and_then_once() -> TestResult {
    const LIMIT: Duration = Duration::from_secs(3);
    for returns in [true, false].repeat(10) {
        let etcd = FakeEtcd::new();
        etcd.latency(Duration::from_millis(60));
        etcd.kill();
        let begun = Instant::now();
        let opening = tokio::spawn(Session::builder(etcd.client().await?).patience(LIMIT).open());
        sleep(LIMIT - Duration::from_millis(1)).await;
        if returns {
            etcd.restart();
        }
        let opened = opening.await?;
        assert_eq!(opened.is_ok(), returns, "{opened:?}");
        assert!((LIMIT..=LIMIT + Duration::from_millis(400)).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    }
    Ok(())
}

/// etcd closes a connection that is pinged while no request is under way.
#[tokio::test]
async fn an_idle_connection_is_kept() -> TestResult {
    on_etcd(async |world: &World| {
        // Other clients ping all the time.
        let options = ConnectOptions::new().with_keep_alive(Duration::from_millis(50), LONG);
        let [pinged, idle] = [world.detour()?, world.detour()?];
        let other = Client::connect([&pinged.endpoint], Some(options.clone())).await?;
        let client = tenure::connect_client(&idle.endpoint, move || Ok(options.clone())).await?;
        client.kv_client().get("key", None).await?;
        until("etcd closes the other connection", async || {
            let _ = other.kv_client().get("key", None).await;
            sleep(Duration::from_millis(500)).await;
            pinged.connections() > 1
        })
        .await;
        client.kv_client().get("key", None).await?;
        assert_eq!(idle.connections(), 1);
        Ok(())
    })
    .await
}
