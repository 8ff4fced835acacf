//! Users and passwords, while authentication is off, when it is switched on, when a password changes, and after a restore.

use std::assert_matches;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use crate::common::command::Running;
use crate::common::log::Log;
use crate::common::mesh::{Fate, Mesh, Requests, Says, Sickness, Symptom, TXN};
use crate::common::proxy::Mode;
use crate::common::rewind::{Cluster, Snapshot};
use crate::common::tools::{self, TENURE};
use crate::common::{self, LONG, TestResult, World, equals, on_etcd, opened, secured, soon, until};
use futures_util::future::try_join_all;
use tenure::etcd_client::UserAddOptions;
use tenure::testing::Etcd;
use tenure::{Error, Loss, Observation, Role, Session, SessionBuilder, Viewer};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio_stream::StreamExt as _;

/// Takes a lock as whoever has this password.
async fn lock(world: &World, password: &str) -> TestResult<Output> {
    let mut command = tools::command(TENURE);
    command.args(["--endpoints", &world.etcd.endpoints().join(","), "--user", "root", "--password", password]);
    Ok(soon("it ends", command.args(["lock", "by-command", "--", "true"]).output()).await?)
}

/// Operators give the password to all services first, and switch authentication on then. `etcdctl` goes on, too.
#[tokio::test]
async fn a_password_is_no_error_before_authentication_is_enabled() -> TestResult {
    on_etcd(async |world: &World| {
        if secured::is_on() {
            world.client().auth_disable().await?;
        }
        let connect = |password| {
            let options = secured::options().with_user("root", password);
            SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(LONG).open()
        };
        let session = connect("root").await?;
        let guard = session.mutex("before").lock().await?;
        let done = lock(world, "root").await?;
        assert!(done.status.success(), "{done:?}");

        common::enable_auth(world).await?;

        let (before, other) = (session.mutex("before"), connect("root").await?);
        let mut next = soon("a place", other.mutex("before").enqueue()).await?;
        soon("another lock", session.mutex("after").lock()).await?.unlock().await?;
        guard.unlock().await?;
        soon("its turn", next.granted()).await?.unlock().await?;
        soon("a lock again", before.lock()).await?.unlock().await?;
        other.close().await?;
        let done = lock(world, "root").await?;
        assert!(done.status.success(), "{done:?}");

        let refused = connect("wrong").await.unwrap_err();
        assert_matches!(refused, Error::Etcd { code: 3, .. } if !refused.is_transient());
        assert!(refused.to_string().contains("authentication failed"), "{refused}");
        let refused = lock(world, "wrong").await?;
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(1) && said.contains("authentication failed"), "{refused:?}");
        session.close().await?;
        common::disable_auth(world).await
    })
    .await
}

async fn root_session(world: &World, options: etcd_client::ConnectOptions) -> TestResult<Session> {
    common::enable_auth(world).await?;
    let options = options.with_user("root", "root");
    Ok(SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(LONG).open().await?)
}

async fn logins(world: &World) -> f64 {
    world.metric("grpc_server_started_total", "Authenticate").await
}

#[tokio::test]
async fn a_changed_password_is_tried_ever_more_rarely_and_the_new_one_at_once() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let session = root_session(&world, secured::options()).await?;
    let guard = session.mutex("name").lock().await?;
    let mut client = session.client();
    let new = Some(("root".to_owned(), "new".to_owned()));
    assert!(client.update_user(new.clone()).await.is_err(), "etcd does not have it yet");

    let before = logins(&world).await;
    let begun = Instant::now();
    client.user_change_password("root", "new").await?;
    until("four refused logins", async || {
        let refusal = guard.verify().await.unwrap_err().to_string();
        assert!(refusal.contains("password"), "{refusal}");
        logins(&world).await >= before + 4.0
    })
    .await;
    assert!(begun.elapsed() >= Duration::from_secs(2), "the pauses are 0.5, 0.5 and 1 s");
    assert!(Loss::Refused.to_string().contains("password"));

    client.update_user(new).await?;
    guard.verify().await?;
    Ok(session.close().await?)
}

#[tokio::test]
async fn a_time_limit_ends_the_wait_for_a_login_and_not_the_login() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let session = root_session(&world, secured::options().with_timeout(Duration::from_secs(2))).await?;
    let client = session.client();
    let before = logins(&world).await;
    world.etcd.pause(0)?;
    let mut kv = client.kv_client();
    let (login, read) =
        soon("both time out", async { tokio::join!(client.refresh_token(), kv.get("key", None)) }).await;
    assert!(login.is_err() && read.is_err());

    world.etcd.resume(0)?;
    until("etcd has checked the password", async || {
        world.metric("grpc_server_handled_total", "Authenticate").await > before
    })
    .await;
    until("the token", async || client.refresh_token().await.is_ok()).await;
    assert_eq!(logins(&world).await, before + 1.0);
    Ok(session.close().await?)
}

/// etcd waits for the Raft index in an old token, which its new log does not reach. The proxy keeps its connections,
/// and answers as if one of five members were down.
#[tokio::test]
async fn clients_log_in_again_after_a_restore() -> TestResult {
    let world = World::start().await?;
    secured::age(&world.client()).await?;
    common::enable_auth(&world).await?;
    let endpoints = world.etcd.endpoints();
    let mesh = Mesh::start(&endpoints[0]).await?;
    let options = || secured::options().with_user("root", "root");
    let builder = |endpoint: &str| SessionBuilder::connect_with(endpoint, options()).ttl(LONG).patience(LONG);
    let root = tenure::connect_client(&endpoints, move || Ok(options())).await?;
    let snapshot = Snapshot::save_by(root.clone(), &world.etcd).await?;
    let mut sessions = Vec::new();
    for builder in [builder(&endpoints[0]), builder(&endpoints[0]).isolated_thread(), builder(&mesh.endpoint)] {
        sessions.push(builder.open().await?);
    }
    let mut seen = Viewer::new(root).observe("0").await?;

    let mut fails = [true, false, false, false, false].into_iter().cycle();
    mesh.follow(move |path| (path == TXN && fails.next()?).then_some((Says::BadGateway, Fate::Dropped)));
    soon("the proxy has shown itself", sessions[2].mutex("name").lock()).await?.unlock().await?;

    snapshot.restore(&world.etcd, Cluster::Same).await?;
    let campaigns = (0..).zip(&sessions).map(async |(n, session)| session.election(format!("{n}")).campaign("").await);
    let _terms = soon("all lead", try_join_all(campaigns)).await?;
    assert!(soon("it is seen", seen.any(|seen| matches!(seen, Ok(Observation::Leader(_))))).await);
    let index = world.metric("etcd_server_proposals_applied_total", "").await;
    assert!(index < 1_000.0, "etcd itself may have refused the tokens, at index {index}");
    Ok(())
}

/// Requests are overdue, so the token is checked. The check has ended before the third answer comes.
#[tokio::test]
async fn slow_answers_cause_no_login() -> TestResult {
    let world = World::start().await?;
    common::enable_auth(&world).await?;
    let way = world.detour()?;
    let options = secured::options().with_user("root", "root");
    let session = SessionBuilder::connect_with(&way.endpoint, options).ttl(LONG).patience(LONG).open().await?;
    let before = logins(&world).await;
    way.link.set(Mode::LateAnswers(Duration::from_millis(1_200)));
    for _ in 0..3 {
        until("an answer", async || session.election("name").leader().await.is_ok()).await;
    }
    assert_eq!(logins(&world).await, before);
    Ok(())
}

/// As during a defragmentation. The check of the token has ended before the call times out.
#[tokio::test]
async fn a_database_that_stalls_causes_no_login() -> TestResult {
    let world = World::start().await?;
    common::enable_auth(&world).await?;
    let member = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let options = secured::options().with_user("root", "root");
    let session = SessionBuilder::connect_with(&member.endpoint, options).ttl(LONG).patience(LONG).open().await?;
    let read = async || session.client().get("key", None).await.is_ok();
    let before = logins(&world).await;
    member.suffer(Sickness { kinds: vec![Requests::Reads, Requests::Writes], symptom: Symptom::LockedDatabase });
    assert!(!soon("it times out", read()).await);
    member.suffer(Sickness::default());
    until("an answer", read).await;
    assert_eq!(logins(&world).await, before);
    Ok(())
}

const REFUSED: &str = "the session is refused";

async fn change_password(session: &Session, password: &str) -> TestResult {
    session.client().user_change_password("user", password).await?;
    Ok(())
}

async fn restart(world: &World) -> TestResult {
    world.etcd.kill(0)?;
    Ok(world.etcd.restart(0).await?)
}

#[tokio::test]
async fn whatever_follows_etcd_tells_of_a_refused_login() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let warnings =
        async || log.written().lines().filter(|line| line.contains(REFUSED) && line.contains("password")).count();
    let world = World::start().await?;
    let root = root_session(&world, secured::options()).await?;
    let options = secured::options().with_user("user", "user");
    let session = SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(LONG).patience(LONG).open().await?;
    let give = async |password: &str| session.client().update_user(Some(("user".into(), password.into()))).await;
    // An observer ends after one TTL, which for a viewer is 10 s.
    let mut leaders = Viewer::new(session.client()).observe("ours/e").await?;
    let role = session.election("ours/e").role();
    let mut members = session.group("ours/g").observe().await?;
    soon("nobody leads", leaders.next()).await.unwrap()?;
    soon("no members", members.next()).await.unwrap()?;

    // An ordinary restart ends nothing.
    restart(&world).await?;
    let _term = root.election("ours/e").campaign("").await?;
    soon("a leader", leaders.next()).await.unwrap()?;
    soon("it follows", role.wait_for(|role| matches!(role, Role::Following(Some(_))))).await?;
    assert!(!log.written().contains(REFUSED), "{}", log.written());

    change_password(&root, "second").await?;
    restart(&world).await?;
    let refusal = soon("the observer ends", leaders.next()).await.unwrap().unwrap_err();
    assert!(refusal.to_string().contains("password") && leaders.next().await.is_none(), "{refusal}");
    soon("no role", role.wait_for(|role| *role == Role::Unknown)).await?;
    equals("warnings", 1, warnings).await;
    let member = root.group("ours/g").join("").await?;
    give("second").await?;
    soon("it follows again", role.wait_for(|role| matches!(role, Role::Following(Some(_))))).await?;
    assert_eq!(soon("a member", members.next()).await.unwrap()?.len(), 1);

    // Without a restart, the watch goes on, and the read after its event fails.
    change_password(&root, "third").await?;
    member.leave().await?;
    let mend = async {
        equals("warnings", 2, warnings).await;
        give("third").await
    };
    let (left, mended) = tokio::join!(soon("no members", members.next()), mend);
    mended?;
    assert!(left.unwrap()?.is_empty());
    assert_eq!(warnings().await, 2);
    Ok(())
}

#[tokio::test]
async fn the_command_names_a_refused_login_once() -> TestResult {
    if common::skips_secured("the command has no certificate here") {
        return Ok(());
    }
    let world = World::start().await?;
    let root = root_session(&world, secured::options()).await?;
    let start = async |args: &[&str]| -> TestResult<_> {
        let mut command = common::command::tenure(&world, args);
        command.args(["--user=user:user", "--dial-timeout=60s"]).stderr(Stdio::piped());
        let mut running = Running::start(command)?;
        running.line().await?;
        Ok(running.child)
    };
    let observer = start(&["observe", "ours/e"]).await?;
    let mut holder = start(&["lock", "ours/lock", "--ttl=2m"]).await?;
    change_password(&root, "second").await?;
    restart(&world).await?;

    let ended = soon("the observer ends", observer.wait_with_output()).await?;
    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    assert_eq!(str::from_utf8(&ended.stderr)?.matches("password").count(), 1, "{ended:?}");
    let mut said = BufReader::new(holder.stderr.take().unwrap()).lines();
    while !soon("the holder tells", said.next_line()).await?.ok_or("it has ended")?.contains(REFUSED) {}
    Ok(())
}

#[tokio::test]
async fn watches_log_in_or_tell_if_etcd_comes_back_with_authentication() -> TestResult {
    if common::skips_secured("authentication is on from the start") {
        return Ok(());
    }
    let (log, _listening) = Log::of_thread();
    let world = World::start().await?;
    let options = secured::options().with_user("user", "user");
    let known = SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(LONG).patience(LONG).open().await?;
    let mut with_user = known.election("ours/e").observe().await?;
    let mut without = world.session().await?.election("ours/e").observe().await?;
    for leaders in [&mut with_user, &mut without] {
        soon("nobody leads", leaders.next()).await.unwrap()?;
    }
    let root = root_session(&world, secured::options()).await?;
    restart(&world).await?;

    let _term = root.election("ours/e").campaign("").await?;
    assert_matches!(soon("a leader", with_user.next()).await.unwrap()?, Observation::Leader(_));
    assert!(!soon("the refusal", without.next()).await.unwrap().unwrap_err().is_transient());
    until("the session warns", async || log.written().contains(REFUSED)).await;
    Ok(())
}

#[tokio::test]
async fn a_password_for_a_user_who_has_none_is_refused_for_good() -> TestResult {
    let world = World::start().await?;
    let root = root_session(&world, secured::options()).await?;
    root.client().user_add("certified", "", Some(UserAddOptions::new().with_no_pwd())).await?;

    let options = secured::options().with_user("certified", "password");
    let opening = SessionBuilder::connect_with(world.etcd.endpoints(), options).patience(LONG).open();
    let refused = soon("the refusal", opening).await.unwrap_err();
    assert_matches!(refused, Error::Etcd { code: 3, .. } if !refused.is_transient());
    Ok(())
}

/// Its checks are refused, and the watches that it has go on. A new watch would be refused, so it has all of them first.
#[tokio::test]
async fn a_changed_password_does_not_end_an_idle_standby() -> TestResult {
    const TTL: Duration = Duration::from_secs(6);
    let world = World::start().await?;
    let root = root_session(&world, secured::options()).await?;
    let options = secured::options().with_user("user", "user");
    let session = opened(|| SessionBuilder::connect_with(world.etcd.endpoints(), options.clone()).ttl(TTL)).await?;
    let leader = root.election("ours/e").campaign("").await?;
    let election = session.election("ours/e");
    let standby = tokio::spawn(async move { election.campaign("").await });
    world.settled_requests(6.0).await;
    change_password(&root, "new").await?;

    let (before, is_safe) = (world.requests().await, || session.health().get().is_safe());
    let has_checked_twice = async || world.requests().await.since(before).txns >= 2;
    until("two checks are refused", async || has_checked_twice().await || standby.is_finished() || !is_safe()).await;
    if !is_safe() {
        common::skip("this etcd ends the renewals, too");
        return Ok(());
    }
    assert!(!standby.is_finished(), "{:?}", standby.await?);
    session.client().update_user(Some(("user".into(), "new".into()))).await?;
    leader.resign().await?;
    Ok(soon("it leads", standby).await??.resign().await?)
}
