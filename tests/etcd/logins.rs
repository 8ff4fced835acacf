//! Users and passwords, while authentication is off, when it is switched on, and when a password changes.

use std::process::Output;
use std::time::{Duration, Instant};

use crate::common::tools::{self, TENURE};
use crate::common::{self, LONG, TestResult, World, on_etcd, soon, until};
use tenure::testing::Etcd;
use tenure::{Error, Loss, Session, SessionBuilder};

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
        let connect = |password| {
            let options = tenure::connect_options().with_user("root", password);
            SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(LONG).open()
        };
        let session = connect("root").await?;
        let guard = session.mutex("before").lock().await?;
        let done = lock(world, "root").await?;
        assert!(done.status.success(), "{done:?}");

        let mut client = world.client();
        client.user_add("root", "root", None).await?;
        client.role_add("root").await?;
        client.user_grant_role("root", "root").await?;
        client.auth_enable().await?;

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
        assert!(matches!(refused, Error::Etcd { code: 3, .. }) && !refused.is_transient(), "{refused:?}");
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
    let session = root_session(&world, tenure::connect_options()).await?;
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
    let session = root_session(&world, tenure::connect_options().with_timeout(Duration::from_secs(2))).await?;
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
