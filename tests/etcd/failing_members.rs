//! What a client does and says when its member fails, and that it stays if moving does not help.
//! `timing/half_working.rs` has the table of all that can fail.

use std::assert_matches;
use std::time::Duration;

use crate::common::backend::Backend;
use crate::common::log::Log;
use crate::common::mesh::{Fate, KINDS, Mesh, Requests, Says, Sickness, Symptom};
use crate::common::proxy::Mode;
use crate::common::{Detour, LONG, TestResult, World, enable_auth, secured, soon, until};
use tenure::etcd_client::{Client, ConnectOptions, Txn, TxnOp, WatchStream};
use tenure::testing::Etcd;
use tenure::{Observation, SessionBuilder, Viewer};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;

/// Returns two ways, and what `connect` makes of them while only the first one works.
async fn on_the_first_of_two<T>(
    etcd: &Backend,
    connect: impl AsyncFn([&str; 2]) -> TestResult<T>,
) -> TestResult<(Mesh, Mesh, T)> {
    let (first, second) = (Mesh::start(&etcd.endpoints()[0]).await?, Mesh::start(&etcd.endpoints()[0]).await?);
    second.suffer(Sickness { kinds: vec![Requests::Reads], symptom: Symptom::Silence });
    let connected = connect([&first.endpoint, &second.endpoint]).await?;
    second.suffer(Sickness::default());
    Ok((first, second, connected))
}

#[tokio::test]
async fn an_observer_moves_from_a_member_whose_watches_are_silent() -> TestResult {
    let etcd = World::start().await?.etcd;
    let observe = async |endpoints: [&str; 2]| {
        let session = secured::builder(endpoints).ttl(Duration::from_secs(3)).patience(LONG).open().await?;
        let mut seen = session.election("name").observe().await?;
        seen.next().await.ok_or("nobody leads")??;
        Ok(seen)
    };
    let (first, _second, mut seen) = on_the_first_of_two(&etcd, observe).await?;
    first.suffer(Sickness { kinds: vec![Requests::Watches], symptom: Symptom::Silence });
    let _term = etcd.session(LONG).await?.election("name").campaign("").await?;
    assert_matches!(soon("the leader is seen", seen.next()).await, Some(Ok(Observation::Leader(_))));
    Ok(())
}

/// The first way goes on renewing. The second one refuses once, as a member does that has forgotten a token.
#[tokio::test]
async fn the_renewals_follow_a_move_without_a_failure() -> TestResult {
    let etcd = World::start().await?.etcd;
    let open = async |endpoints: [&str; 2]| {
        let session = secured::builder(endpoints).ttl(LONG).patience(LONG).open().await?;
        session.mutex("name").lock().await?.unlock().await?;
        Ok(session)
    };
    let (first, second, session) = on_the_first_of_two(&etcd, open).await?;
    let log = Log::default();
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).with_writer(log.clone());
    let _logging = tracing::subscriber::set_default(subscriber.finish());
    let (opening, mut opened) = tokio::sync::watch::channel(0);
    second.follow(move |path| {
        path.strip_suffix("LeaseKeepAlive")?;
        opening.send_modify(|streams| *streams += 1);
        let refusal = Says::Status(tonic::Code::Unauthenticated, "etcdserver: invalid auth token");
        (*opening.borrow() == 1).then_some((refusal, Fate::Dropped))
    });

    first.suffer(Sickness { kinds: vec![Requests::Writes], symptom: Symptom::TimedOut });
    let _guard = soon("it moves", session.mutex("name").lock()).await?;
    soon("a second renewal stream comes", opened.wait_for(|streams| *streams >= 2)).await?;
    assert_eq!(lines(&log, "renewal failed"), [""; 0]);
    Ok(())
}

/// The first way serves a read long before the second one does.
#[tokio::test]
async fn a_member_that_has_just_failed_is_not_chosen_again_for_a_read() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let first = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let second = world.detour()?;
    second.link.set(Mode::Freeze);
    let endpoints = [&first.endpoint, &second.endpoint];
    let mut client = tenure::connect_client(endpoints, || Ok(secured::options())).await?;
    client.get("key", None).await?;
    second.link.set(Mode::LateAnswers(Duration::from_millis(400)));
    first.suffer(Sickness { kinds: vec![Requests::Writes], symptom: Symptom::TimedOut });
    until("it has moved", async || client.clone().put("key", "", None).await.is_ok()).await;

    let connections = second.connections();
    second.link.reset().await;
    second.link.set(Mode::LateAnswers(Duration::from_millis(400)));
    until("it has connected again", async || client.clone().get("key", None).await.is_ok()).await;
    assert!(second.connections() > connections);
    client.put("key", "", None).await?;
    Ok(())
}

/// Returns the lines of the log that contain `text`.
fn lines(log: &Log, text: &str) -> Vec<String> {
    let log = String::from_utf8_lossy(&log.0.lock().unwrap()).into_owned();
    log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

#[tokio::test]
#[ignore = "long"]
async fn a_session_without_a_working_way_warns_once_and_keeps_its_lease() -> TestResult {
    let log = Log::default();
    let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.clone()).finish());
    let etcd = World::start().await?.etcd;
    let way = Mesh::start(&etcd.endpoints()[0]).await?;
    let session = secured::builder(&way.endpoint).open().await?;
    let kept = session.mutex("kept").lock().await?;
    let released = session.mutex("released").lock().await?;
    way.suffer(Sickness { kinds: vec![Requests::Writes], symptom: Symptom::TimedOut });
    drop(released);
    let deadline = kept.deadline();
    until("it warns", async || !lines(&log, "WARN").is_empty()).await;
    until("the lease would have ended", async || deadline.has_passed()).await;
    until("it warns of the release", async || lines(&log, "a release has been failing").len() == 1).await;
    assert!(kept.is_valid());

    way.suffer(Sickness::default());
    soon("the release", session.mutex("released").lock()).await?.unlock().await?;
    let warnings = lines(&log, "WARN");
    let said = format!("writes fail at {} (etcdserver: request timed out)", way.endpoint);
    assert!(warnings.len() == 2 && lines(&log, &said).len() == 1, "{warnings:#?}");
    assert_eq!(lines(&log, "etcd answers again").len(), 1);
    Ok(())
}

#[tokio::test]
async fn an_observer_without_a_way_says_that_it_is_cut_off() -> TestResult {
    let log = Log::default();
    let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.clone()).finish());
    let etcd = World::start().await?.etcd;
    let viewer = Viewer::new(tenure::connect_client(etcd.endpoints(), || Ok(secured::options())).await?);
    let mut seen = viewer.observe("name").await?;
    seen.next().await.ok_or("nobody leads")??;
    etcd.kill(0)?;
    let said = format!("cut off from etcd: reads fail at {}", etcd.endpoints()[0]);
    until("it says so", async || !lines(&log, &said).is_empty()).await;
    etcd.restart(0).await?;
    until("it is back", async || !lines(&log, "etcd answers again").is_empty()).await;
    assert_eq!(lines(&log, "WARN").len(), 1);
    Ok(())
}

/// A connection is pinged after 5 s of silence, as after a restart of etcd. If it ended, all answers on their way would
/// be lost.
#[tokio::test]
#[ignore = "long"]
async fn a_slow_answer_to_a_ping_ends_no_connection() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let way = world.detour()?;
    let mut watch = way.client().await?.watch("key", None).await?;
    watch.message().await?;
    way.link.set(Mode::LateAnswers(Duration::from_secs(3)));
    let news = timeout(Duration::from_secs(9), watch.message()).await;
    assert!(news.is_err(), "{news:?}");
    Ok(())
}

/// hyper sends no ping while somebody reads. With a password, the crate itself waits for the answers to pings.
#[tokio::test]
#[ignore = "long"]
async fn a_watch_that_is_read_slowly_stays_until_its_member_freezes() -> TestResult {
    let world = World::start().await?;
    enable_auth(&world).await?;
    let options = || Ok(secured::options().with_user("root", "root"));
    let mut client = tenure::connect_client(world.etcd.endpoints(), options).await?;
    let mut watch = client.watch("key", None).await?;
    watch.message().await?;
    let changes = 30;
    for _ in 0..changes {
        client.put("key", "", None).await?;
    }
    let mut seen = 0;
    while seen < changes {
        seen += watch.message().await?.ok_or("the watch has ended")?.events().len();
        sleep(Duration::from_millis(500)).await;
    }
    client.put("key", "", None).await?;
    assert!(soon("the next change", watch.message()).await?.is_some());

    world.etcd.pause(0)?;
    soon("the watch breaks", watch.message()).await.unwrap_err();
    Ok(())
}

/// A request for etcd's own lock is still open when the member ends.
#[tokio::test]
#[ignore = "long"]
async fn a_shutdown_under_open_requests_is_transient() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let mut client =
        tenure::connect_client(world.etcd.endpoints(), || Ok(secured::secure(ConnectOptions::new()))).await?;
    client.lock("name", None).await?;
    let stop = async {
        until("it waits", async || world.keys("name/").await.len() == 2).await;
        world.etcd.stop(0).await
    };
    let (open, stopped) = tokio::join!(client.lock("name", None), stop);
    stopped?;
    let error = tenure::Error::from(open.unwrap_err());
    assert!(error.is_transient(), "{error:?}");
    Ok(())
}

/// Returns a client without pings or time limits whose way has frozen, with a write unanswered. The second way is cut.
async fn frozen_client(world: &World) -> TestResult<(Client, WatchStream, [Detour; 2])> {
    let ways = [world.detour()?, world.detour()?];
    ways[1].link.set(Mode::Cut);
    let endpoints = ways.each_ref().map(|way| &*way.endpoint);
    let mut client = tenure::connect_client(endpoints, || Ok(secured::secure(ConnectOptions::new()))).await?;
    let mut watch = client.watch("key", None).await?;
    watch.message().await?;
    ways[0].link.set(Mode::Freeze);
    let mut writer = client.clone();
    tokio::spawn(async move { writer.put("other", "", None).await });
    Ok((client, watch, ways))
}

#[tokio::test]
#[ignore = "long"]
async fn a_stream_moves_to_a_member_that_returns_after_a_search_has_failed() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let (mut client, mut watch, ways) = frozen_client(&world).await?;
    let connections = ways[1].connections();
    until("a search begins", async || ways[1].connections() > connections).await;
    soon("the search ends", client.get("key", None)).await.expect_err("it finds nobody");
    ways[1].link.set(Mode::Pass);
    let error = soon("the watch breaks", watch.message()).await.unwrap_err();
    assert!(error.to_string().contains("another one takes over"), "{error}");
    Ok(())
}

/// A session opens a stream again if it breaks. A program that renews a lease of its own may not.
#[tokio::test]
async fn a_renewal_of_the_users_waits_for_the_next_member() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let lease = world.client().lease_grant(60, None).await?.id();
    let (mut client, _watch, ways) = frozen_client(&world).await?;
    let connections = ways[1].connections();
    ways[1].link.set(Mode::LateAnswers(Duration::from_millis(300)));
    until("a search begins", async || ways[1].connections() > connections).await;
    soon("the renewal", client.lease_keep_alive(lease)).await?;
    Ok(())
}

#[tokio::test]
async fn the_users_streams_stay_on_a_member_that_serves_them_and_end_when_it_does_not() -> TestResult {
    let etcd = World::start().await?.etcd;
    let connect = async |endpoints: [&str; 2]| Ok(secured::builder(endpoints).ttl(LONG).open().await?);
    let (first, _second, session) = on_the_first_of_two(&etcd, connect).await?;
    let mut client = session.client();
    let lease = client.lease_grant(120, None).await?.id();
    let (_renewals, mut replies) = client.lease_keep_alive(lease).await?;
    let mut watch = client.watch("key", None).await?;
    watch.message().await?;

    first.suffer(Sickness { kinds: vec![Requests::Writes], symptom: Symptom::Silence });
    soon("the session moves", session.mutex("name").lock()).await?.unlock().await?;
    client.put("key", "", None).await?;
    assert_eq!(watch.message().await?.ok_or("the watch has ended")?.events().len(), 1);

    first.suffer(Sickness { kinds: KINDS.into(), symptom: Symptom::Silence });
    for error in
        [soon("its end", watch.message()).await.unwrap_err(), soon("its end", replies.message()).await.unwrap_err()]
    {
        assert!(error.to_string().contains("another one takes over"), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn health_checks_leave_no_denial_in_the_log_of_etcd() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    enable_auth(&world).await?;
    let connect = async |endpoints: [&str; 2]| {
        let options = secured::options().with_user("user", "user");
        Ok(SessionBuilder::connect_with(endpoints, options).ttl(LONG).open().await?)
    };
    let (first, _second, session) = on_the_first_of_two(&world.etcd, connect).await?;
    let proposals = async || world.metric("etcd_server_proposals_committed_total", "").await;
    let before = proposals().await;
    first.suffer(Sickness { kinds: vec![Requests::Writes], symptom: Symptom::Silence });
    let _guard = soon("the session moves", session.mutex("ours/name").lock()).await?;
    until("the check has taken the way of a write", async || proposals().await >= before + 2.0).await;
    let log = std::fs::read_to_string(world.etcd.dir().join("0.log"))?;
    assert!(!log.contains("permission denied") && !log.contains("failed to apply"), "{log}");
    Ok(())
}

#[tokio::test]
async fn a_slow_etcd_gets_no_copy_of_a_login_a_grant_or_a_read() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    enable_auth(&world).await?;
    let way = world.detour()?;
    way.link.set(Mode::LateAnswers(Duration::from_millis(1_200)));
    let options = secured::options().with_user("user", "user");
    let session = SessionBuilder::connect_with(&way.endpoint, options).ttl(LONG).patience(LONG).open().await?;
    // Those of health checks have no token, and so are not "OK".
    let reads = async || world.metric("grpc_server_handled_total", r#"grpc_code="OK",grpc_method="Range""#).await;
    let before = reads().await;
    session.election("ours/name").leader().await?;
    assert_eq!(reads().await - before, 1.0);
    for method in ["Authenticate", "LeaseGrant", "Put"] {
        assert_eq!(
            world.metric("grpc_server_started_total", &format!(r#"grpc_method="{method}""#)).await,
            1.0,
            "{method}"
        );
    }
    Ok(())
}

/// The search for a member that serves watches takes longer than the limit of the write.
#[tokio::test]
async fn a_fenced_write_does_not_wait_for_a_search_that_is_about_another_kind() -> TestResult {
    let etcd = World::start().await?.etcd;
    let way = Mesh::start(&etcd.endpoints()[0]).await?;
    let session = secured::builder(&way.endpoint).ttl(Duration::from_secs(6)).open().await?;
    let guard = session.mutex("name").lock().await?;
    way.suffer(Sickness { kinds: vec![Requests::Watches], symptom: Symptom::Silence });
    let mut client = session.client();
    let watching = tokio::spawn(async move { client.watch("key", None).await.map(drop) });
    let write = async || guard.txn(Txn::new().and_then([TxnOp::put("key", "", None)])).await.expect("writes work");
    until("the watch has timed out", async || write().await.succeeded() && watching.is_finished()).await;
    Ok(())
}

/// Together they would fill HTTP/2's usual window for the connection, of 5 MiB.
#[tokio::test]
async fn watches_that_the_user_does_not_read_stop_nothing_else() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let session = world.session().await?;
    let mut watches = Vec::new();
    for _ in 0..8 {
        watches.push(session.client().watch("data", None).await?);
    }
    let mut read = session.client().watch("data", None).await?;
    read.message().await?;
    for _ in 0..3 {
        world.client().put("data", vec![0; 700_000], None).await?;
        assert!(soon("an event beside the unread ones", read.message()).await?.is_some());
    }
    soon("a lock", session.mutex("name").lock()).await?.unlock().await?;
    Ok(session.close().await?)
}

#[tokio::test]
async fn a_crash_under_a_transaction_is_not_blamed_on_the_settings() -> TestResult {
    let (log, _logging) = Log::of_thread();
    let world = World::on(Etcd::start().await?).await?;
    let guard = world.session().await?.mutex("name").lock().await?;
    world.etcd.pause(0)?;
    let mut write = std::pin::pin!(guard.txn(Txn::new()));
    assert!(timeout(Duration::from_millis(100), &mut write).await.is_err());
    world.etcd.kill(0)?;
    let error = write.await.unwrap_err();
    let said = format!("{error} {}", log.written());
    assert!(!said.contains("another port"), "{said}");
    Ok(())
}
