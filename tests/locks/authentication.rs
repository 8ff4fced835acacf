//! Wrong credentials and missing permissions fail at once. An expired token costs neither a hold nor a place.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use crate::common::log::Log;
use crate::common::{
    ByHand, Detour, LONG, Progress, TestResult, World, disable_auth, enable_auth, equals, on, on_etcd, opened, soon,
    until,
};
use futures_util::future::try_join_all;
use tenure::etcd_client::{
    self, Client, ConnectOptions, GetOptions, Permission, PermissionType, RoleRevokePermissionOptions, Txn, TxnOp,
};
use tenure::testing::Etcd;
use tenure::{Error, Guard, Loss, Role, Session, SessionBuilder};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

/// gRPC's codes.
const PERMISSION_DENIED: i32 = 7;

async fn client_as(world: &World, user: &str, password: &str) -> Result<Client, etcd_client::Error> {
    let options = tenure::connect_options().with_user(user, password);
    Client::connect(world.etcd.endpoints(), Some(options)).await
}

pub(super) async fn session_as(world: &World, user: &str) -> TestResult<Session> {
    let options = tenure::connect_options().with_user(user, user);
    Ok(SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(LONG).open().await?)
}

/// A session of `user` over a link that can be cut.
async fn session_over(detour: &Detour) -> TestResult<Session> {
    let options = tenure::connect_options().with_user("user", "user");
    let client = Client::connect([&detour.endpoint], Some(options)).await?;
    Ok(Session::builder(client).ttl(LONG).open().await?)
}

/// Leaves `role` with this permission below `prefix`.
async fn permit(world: &World, permission: PermissionType, prefix: &str) -> TestResult {
    let mut client = client_as(world, "root", "root").await?;
    let permission = Permission::new(permission, prefix).with_prefix();
    client.role_grant_permission("role", permission).await?;
    Ok(())
}

/// One who waits for what another holds.
async fn wait_behind(holding: &Session, waiting: &Session, name: &str) -> TestResult<(Guard, Waiting)> {
    let (guard, mutex) = (holding.mutex(name).lock().await?, waiting.mutex(name));
    let next = tokio::spawn(async move { mutex.lock().await });
    until("it queues", async || holding.mutex(name).queue().await.is_ok_and(|queue| queue.len() == 2)).await;
    Ok((guard, next))
}

type Waiting = JoinHandle<tenure::Result<Guard>>;

#[tokio::test]
async fn wrong_credentials_are_an_error_at_once() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        for (user, password) in [("user", "wrong"), ("nobody", "nobody")] {
            let error = soon("an answer", client_as(world, user, password)).await.err().expect("it is refused");
            assert!(error.to_string().contains("authentication failed"), "{error}");
        }
        // Right when it connected, and then no more.
        let client = client_as(world, "user", "user").await?;
        client_as(world, "root", "root").await?.user_change_password("user", "new").await?;
        let error = soon("an answer", Session::open(client)).await.unwrap_err();
        assert_matches!(error, Error::Etcd { .. });
        disable_auth(world).await
    })
    .await
}

#[tokio::test]
async fn a_session_without_credentials_is_refused_where_they_are_needed() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let error = soon("an answer", Session::connect(world.etcd.endpoints())).await.unwrap_err();
        assert_matches!(error, Error::Etcd { .. });
        assert!(error.to_string().contains("user name is empty"), "{error}");
        disable_auth(world).await
    })
    .await
}

/// Such a role is enough for `etcdctl lock`.
#[tokio::test]
async fn a_role_for_the_own_prefix_is_told_both_ways_out() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let prefix = RoleRevokePermissionOptions::new().with_prefix();
        client_as(world, "root", "root").await?.role_revoke_permission("role", "~session/", Some(prefix)).await?;
        let client = client_as(world, "user", "user").await?;
        let error = soon("an answer", Session::open(client.clone())).await.unwrap_err();
        assert_matches!(error, Error::Etcd { code: PERMISSION_DENIED, .. } if !error.is_transient());
        for part in
            ["permission denied (asked for \"~session/", "`readwrite` on the prefix \"~session/\"", "`namespace`"]
        {
            assert!(error.to_string().contains(part), "{error}");
        }

        let error = soon("an answer", Session::builder(client.clone()).namespace("theirs/").open()).await.unwrap_err();
        let text = error.to_string();
        assert!(text.contains("`readwrite` on the prefix \"theirs/\"") && !text.contains("`namespace`"), "{text}");
        let causes = format!("{:#}", anyhow::Error::from(error));
        assert!(!causes.contains("Status {"), "a cause is dumped: {causes}");

        let session = Session::builder(client).namespace("ours/").open().await?;
        session.mutex("name").lock().await?.unlock().await?;
        session.close().await?;
        disable_auth(world).await
    })
    .await
}

/// Waiting cannot mend a missing permission.
#[tokio::test]
async fn a_name_without_permission_is_an_error_at_once() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let session = Session::open(client_as(world, "user", "user").await?).await?;
        let ours = session.mutex("ours/name").lock().await?;
        let theirs = session.mutex("theirs/name");
        let observed = async { session.election("theirs/name").observe().await?.next().await.transpose() };
        let errors = [
            soon("an answer", theirs.lock()).await.unwrap_err(),
            soon("an answer", theirs.try_lock()).await.unwrap_err(),
            soon("an answer", theirs.try_lock_for(LONG)).await.unwrap_err(),
            soon("an answer", theirs.enqueue()).await.unwrap_err(),
            soon("an answer", theirs.queue()).await.unwrap_err(),
            soon("an answer", observed).await.unwrap_err(),
            soon("an answer", session.register("theirs/name/key", "")).await.unwrap_err(),
        ];
        assert!(errors[0].to_string().ends_with("for at least one of them"), "{}", errors[0]);
        for error in errors {
            assert!(
                error.to_string().contains("\"theirs/name/") && !error.to_string().contains("namespace"),
                "{error}"
            );
            assert_matches!(error, Error::Etcd { code: PERMISSION_DENIED, .. });
        }
        assert!(ours.is_valid());
        ours.unlock().await?;
        drop((theirs, session));
        disable_auth(world).await
    })
    .await
}

/// A renewal touches all keys of the lease. Newer versions of etcd renew only for a user who may write all of them.
#[tokio::test]
async fn a_lock_that_is_lost_for_want_of_a_permission_says_so() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        permit(world, PermissionType::Readwrite, "theirs/").await?;
        let session =
            Session::builder(client_as(world, "user", "user").await?).ttl(Duration::from_secs(3)).open().await?;
        let (ours, theirs) = (session.mutex("ours/name").lock().await?, session.mutex("theirs/name").lock().await?);
        let mut root = client_as(world, "root", "root").await?;
        let below = RoleRevokePermissionOptions::new().with_prefix();
        root.role_revoke_permission("role", "theirs/", Some(below)).await?;
        // By now, the last renewal from before has passed its deadline.
        let lost = timeout(Duration::from_secs(6), ours.lost()).await;
        let (version, since) = (root.status().await?.version().to_owned(), [[3, 4, 42], [3, 5, 28], [3, 6, 9]]);
        let version: Vec<u32> = version.split('.').filter_map(|part| part.parse().ok()).collect();
        let refuses =
            since.iter().find(|since| since[..2] == version[..2]).is_none_or(|since| version[..] >= since[..]);
        assert_eq!(lost.ok(), refuses.then_some(Loss::Refused), "etcd {version:?}");
        permit(world, PermissionType::Readwrite, "theirs/").await?;
        drop((ours, theirs, session));
        disable_auth(world).await
    })
    .await
}

/// Nor can it mend a password that was changed.
#[tokio::test]
async fn a_lease_that_is_refused_for_good_is_an_error_at_once() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        // A lease that it can no longer revoke expires before the test ends.
        let builder = Session::builder(client_as(world, "user", "user").await?);
        let session = builder.ttl(Duration::from_secs(10)).open().await?;
        let mut root = client_as(world, "root", "root").await?;
        root.user_change_password("user", "new").await?;
        root.lease_client().revoke(session.lease_id()).await?;
        until("it is lost", async || !session.health().get().is_safe()).await;
        let error = soon("an answer", session.mutex("ours/name").lock()).await.unwrap_err();
        assert!(error.to_string().contains("authentication failed"), "{error:?}");
        root.user_change_password("user", "user").await?;
        soon("the lock", async {
            while let Err(error) = session.mutex("ours/name").lock().await {
                assert!(error.to_string().contains("authentication failed"), "{error:?}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
        drop(session);
        disable_auth(world).await
    })
    .await
}

/// etcd checks a password slowly on purpose.
#[tokio::test]
async fn many_calls_with_an_expired_token_fetch_few_new_ones() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let options = ConnectOptions::new().with_user("user", "user");
        let client = Client::connect(world.etcd.endpoints(), Some(options)).await?;
        let session = Session::builder(client).ttl(LONG).open().await?;
        let logins = async || world.metric("grpc_server_handled_total", "grpc_method=\"Authenticate\"").await;
        // The session may still be opening its streams, and then logs in at once. So the count begins first.
        let before = logins().await;
        expire_tokens(world).await?;
        let mut locking = JoinSet::new();
        for n in 0..40 {
            let mutex = session.mutex(format!("ours/{n}"));
            locking.spawn(async move { mutex.lock().await?.unlock().await });
        }
        while let Some(unlocked) = soon("an answer", locking.join_next()).await {
            unlocked??;
        }
        let by_root = 1.0;
        let logins = logins().await - before - by_root;
        assert!((1.0..=4.0).contains(&logins), "{logins}");
        drop(session);
        disable_auth(world).await
    })
    .await
}

/// A `select!` can leave a call in the middle of its login, and then wait for another call of the same session.
#[tokio::test]
async fn a_call_does_not_wait_for_the_login_of_one_that_nobody_polls() -> TestResult {
    on(Etcd::start_with(&["--bcrypt-cost=10"]), async |world: &World| {
        enable_auth(world).await?;
        let options = ConnectOptions::new().with_user("user", "user");
        let client = Client::connect(world.etcd.endpoints(), Some(options)).await?;
        let session = Session::builder(client).ttl(LONG).open().await?;
        // With this cost, a login takes about 60 ms. One of these calls at least is left during its own.
        for after in [5, 10, 20, 30, 40, 50] {
            expire_tokens(world).await?;
            let left = session.mutex(format!("ours/left/{after}"));
            let mut left = pin!(left.lock());
            let got = timeout(Duration::from_millis(after), left.as_mut()).await;
            soon("another call gets the lock", session.mutex("ours/other").lock()).await?.unlock().await?;
            drop(got);
        }
        drop(session);
        disable_auth(world).await
    })
    .await
}

/// Tokens expire, on streams as well as between requests. Nobody who holds or waits should know.
#[tokio::test]
async fn an_expired_token_costs_neither_a_hold_nor_a_place() -> TestResult {
    on(Etcd::start_with(&["--auth-token-ttl=1"]), async |world: &World| {
        enable_auth(world).await?;
        let open = async || -> TestResult<Session> {
            let client = client_as(world, "user", "user").await?;
            Ok(Session::builder(client).ttl(Duration::from_secs(4)).open().await?)
        };
        let (one, other) = (open().await?, open().await?);
        let guard = one.mutex("ours/name").lock().await?;
        let mut ticket = other.mutex("ours/name").enqueue().await?;
        let lease = other.lease_id();
        for _ in 0..3 {
            let (first, second) = (one.deadline(), other.deadline());
            until("both are renewed", async || one.deadline() > first && other.deadline() > second).await;
        }
        assert!(guard.is_valid());
        assert_eq!(ticket.position().await?, 1);
        assert_eq!(other.lease_id(), lease);
        guard.unlock().await?;
        let guard = soon("it is its turn", ticket.granted()).await?;
        guard.unlock().await?;
        let guard = one.mutex("ours/other").try_lock().await?;
        guard.unlock().await?;
        drop((one, other, ticket));
        disable_auth(world).await
    })
    .await
}

/// Takes every token of `user` away, as if all had expired.
async fn expire_tokens(world: &World) -> TestResult {
    client_as(world, "root", "root").await?.user_change_password("user", "user").await?;
    Ok(())
}

/// A stream lives longer than the token with which it was opened. (Some versions of etcd call what is asked on it
/// from then on a missing permission.)
#[tokio::test]
async fn a_wait_begun_on_a_stream_whose_token_has_expired_is_granted() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let (holding, waiting) = (session_as(world, "root").await?, session_as(world, "user").await?);
        until("the streams stand", async || world.watches().await == 2.0).await;
        expire_tokens(world).await?;
        let (guard, next) = wait_behind(&holding, &waiting, "ours/name").await?;
        guard.unlock().await?;
        soon("it is granted", next).await??.unlock().await?;
        drop((holding, waiting));
        disable_auth(world).await
    })
    .await
}

/// A client that does not renew its token by itself is served like any other.
#[tokio::test]
async fn a_hold_is_verified_and_used_with_an_expired_token() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let options = ConnectOptions::new().with_user("user", "user");
        let client = Client::connect(world.etcd.endpoints(), Some(options)).await?;
        let session = Session::builder(client).ttl(LONG).open().await?;
        let guard = session.mutex("ours/name").lock().await?;
        expire_tokens(world).await?;
        guard.verify().await?;
        expire_tokens(world).await?;
        guard.txn(Txn::new().and_then([TxnOp::put("ours/value", "value", None)])).await?;
        expire_tokens(world).await?;
        let found = client_as(world, "root", "root").await?.get("ours/value", None).await?;
        assert_eq!(found.kvs()[0].version(), 1, "it was applied more than once");
        guard.txn(Txn::new().and_then([TxnOp::delete("ours/value", None)])).await?;
        guard.unlock().await?;
        drop(session);
        disable_auth(world).await
    })
    .await
}

/// The session's own watch, of its session key, is a convenience: those who wait do without it.
#[tokio::test]
async fn a_session_key_that_may_not_be_read_any_more_costs_no_wait() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let (detour, holding) = (world.detour()?, session_as(world, "root").await?);
        let waiting = session_over(&detour).await?;
        let (guard, next) = wait_behind(&holding, &waiting, "ours/name").await?;
        permit(world, PermissionType::Write, "~session/").await?;
        // All watches are asked for again.
        detour.link.reset().await;
        guard.unlock().await?;
        soon("it is granted", next).await??.unlock().await?;
        drop((holding, waiting));
        disable_auth(world).await
    })
    .await
}

/// Whoever may not read a queue any more is told so, and nobody else of the session is.
#[tokio::test]
async fn a_wait_that_may_not_be_watched_any_more_costs_no_other() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        permit(world, PermissionType::Readwrite, "theirs/").await?;
        let (detour, holding) = (world.detour()?, session_as(world, "root").await?);
        let waiting = session_over(&detour).await?;
        let (ours, next_of_ours) = wait_behind(&holding, &waiting, "ours/name").await?;
        let theirs = holding.mutex("theirs/name").lock().await?;
        let mutex = waiting.mutex("theirs/name");
        let next_of_theirs = tokio::spawn(async move {
            // Whoever asks again at once takes over no place that nobody watches.
            for _ in 0..5 {
                let error = mutex.lock().await.unwrap_err();
                assert_matches!(error, Error::Etcd { code: PERMISSION_DENIED, .. });
            }
        });
        until("it queues", async || holding.mutex("theirs/name").queue().await.is_ok_and(|queue| queue.len() == 2))
            .await;
        permit(world, PermissionType::Write, "theirs/").await?;
        detour.link.reset().await;
        soon("all answers", next_of_theirs).await?;
        ours.unlock().await?;
        soon("it is granted", next_of_ours).await??.unlock().await?;
        theirs.unlock().await?;
        drop((holding, waiting));
        disable_auth(world).await
    })
    .await
}

/// The replica may serve meanwhile, and a probe asks for its role.
#[tokio::test]
async fn a_role_is_known_again_once_the_election_may_be_read_again() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let (detour, leading) = (world.detour()?, session_as(world, "root").await?);
        let watching = session_over(&detour).await?;
        let term = leading.election("ours/office").campaign("leader").await?;
        let role = watching.election("ours/office").role();
        let follows = |role: &Role| matches!(role, Role::Following(Some(_)));
        soon("it follows", role.wait_for(follows)).await?;
        permit(world, PermissionType::Write, "ours/").await?;
        detour.link.reset().await;
        soon("it sees nothing", role.wait_for(|role| *role == Role::Unknown)).await?;
        permit(world, PermissionType::Readwrite, "ours/").await?;
        soon("it follows again", role.wait_for(follows)).await?;
        term.resign().await?;
        drop((role, leading, watching));
        disable_auth(world).await
    })
    .await
}

/// An operator takes the permission away for a while.
#[tokio::test]
async fn a_registration_comes_back_with_its_permission_and_can_be_given_up_without() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        permit(world, PermissionType::Readwrite, "theirs/").await?;
        let root = client_as(world, "root", "root").await?;
        let stands = async || {
            let found = root.kv_client().get("theirs/key", None).await.expect("root may read it");
            found.kvs().first().map(|kv| kv.lease())
        };
        let builder = Session::builder(client_as(world, "user", "user").await?);
        let session = builder.ttl(Duration::from_secs(2)).open().await?;
        let log = Log::default();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).finish();
        let _logging = tracing::subscriber::set_default(subscriber);
        let registration = session.register("theirs/key", "").await?;
        permit(world, PermissionType::Read, "theirs/").await?;
        root.lease_client().revoke(session.lease_id()).await?;
        until("it is refused", async || {
            String::from_utf8_lossy(&log.0.lock().unwrap()).contains("cannot be written again yet")
        })
        .await;
        permit(world, PermissionType::Readwrite, "theirs/").await?;
        until("the key is back", async || stands().await == Some(session.lease_id())).await;
        permit(world, PermissionType::Read, "theirs/").await?;
        let refused = soon("an answer", registration.withdraw()).await.unwrap_err();
        // It is tried for one TTL. Newer versions of etcd refuse to renew the lease, too, which ends at about the same
        // time.
        let told = matches!(refused, Error::Etcd { code: PERMISSION_DENIED, .. } | Error::Lost(Loss::Refused));
        assert!(told, "{refused:?}");
        permit(world, PermissionType::Readwrite, "theirs/").await?;
        until("it is deleted all the same", async || stands().await.is_none()).await;
        drop(session);
        disable_auth(world).await
    })
    .await
}

/// Without a new watch, the session would write the key once in each TTL, and notice a deletion only then.
#[tokio::test]
async fn a_registration_is_watched_again_once_its_key_may_be_read_again() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let detour = world.detour()?;
        let options = tenure::connect_options().with_user("user", "user");
        // One TTL after the refusal, the session writes the key. If that were refused, too, it would drop the watch anyway.
        let builder = || SessionBuilder::connect_with(&detour.endpoint, options.clone()).ttl(Duration::from_secs(10));
        let session = opened(builder).await?;
        let registration = session.register("ours/key", "").await?;
        equals("watches of this key and the session key", 2.0, async || world.watches().await).await;
        permit(world, PermissionType::Write, "ours/").await?;
        let streams = async || world.metric("grpc_server_started_total", r#"grpc_method="Watch""#).await;
        let before = streams().await;
        detour.link.reset().await;
        // The session believes the refusal only on a second stream, after a login.
        until("a second stream", async || streams().await >= before + 2.0).await;
        world.settled_requests(1.0).await;
        permit(world, PermissionType::Readwrite, "ours/").await?;
        equals("watches in the end", 2.0, async || world.watches().await).await;
        registration.withdraw().await?;
        drop(session);
        disable_auth(world).await
    })
    .await
}

/// While nothing could be read either, its key was deleted.
#[tokio::test]
async fn a_registration_comes_back_after_a_time_without_any_permission() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        permit(world, PermissionType::Readwrite, "theirs/").await?;
        let mut root = client_as(world, "root", "root").await?;
        let builder = Session::builder(client_as(world, "user", "user").await?);
        let session = builder.ttl(Duration::from_secs(2)).open().await?;
        let registration = session.register("theirs/key", "").await?;
        until("it is watched", async || world.watches().await >= 2.0).await;
        let below = RoleRevokePermissionOptions::new().with_prefix();
        root.role_revoke_permission("role", "theirs/", Some(below)).await?;
        root.delete("theirs/key", None).await?;
        permit(world, PermissionType::Readwrite, "theirs/").await?;
        until("the key is back", async || {
            root.kv_client().get("theirs/key", None).await.is_ok_and(|found| !found.kvs().is_empty())
        })
        .await;
        registration.withdraw().await?;
        drop(session);
        disable_auth(world).await
    })
    .await
}

/// The runtime of a call may end while it logs in for others, too.
#[tokio::test]
async fn a_call_outlives_the_runtime_of_the_one_whose_login_it_shares() -> TestResult {
    on(Etcd::start_with(&["--bcrypt-cost=10"]), async |world: &World| {
        enable_auth(world).await?;
        let options = ConnectOptions::new().with_user("user", "user");
        let client = Client::connect(world.etcd.endpoints(), Some(options)).await?;
        let session = Session::builder(client).ttl(LONG).open().await?;
        // With this cost, a login takes about 60 ms.
        for after in [10, 20, 30, 40, 50] {
            expire_tokens(world).await?;
            let elsewhere = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            let (one, other) = (session.mutex("ours/one"), session.mutex("ours/other"));
            elsewhere.spawn(async move { one.lock().await });
            let here = tokio::spawn(async move { other.lock().await });
            tokio::time::sleep(Duration::from_millis(after)).await;
            elsewhere.shutdown_background();
            soon("it has the lock", here).await??.unlock().await?;
        }
        assert!(!session.deadline().has_passed());
        drop(session);
        disable_auth(world).await
    })
    .await
}

/// etcd does not answer for a watch that it refused and that was given up meanwhile: nobody waits for that answer.
#[tokio::test]
async fn watches_given_up_before_they_are_refused_leave_room_for_others() -> TestResult {
    on_etcd(async |world: &World| {
        enable_auth(world).await?;
        let (holding, session) = (session_as(world, "root").await?, session_as(world, "user").await?);
        let root = client_as(world, "root", "root").await?;
        let permit = async |permission| {
            let permission = Permission::new(permission, "theirs/").with_prefix();
            root.auth_client().role_grant_permission("role", permission).await
        };
        // Fewer than may be unanswered at once, so that they are given up aloud, and more.
        for count in [16, 16, 16, 16, 16, 16, 48, 48] {
            permit(PermissionType::Readwrite).await?;
            let mut locking = JoinSet::new();
            for n in 0..count {
                let mutex = session.mutex(format!("theirs/{n}").as_str());
                locking.spawn(async move { mutex.lock().await });
            }
            let guards = locking.join_all().await;
            // Before the first of them is 100 ms old, and watched.
            permit(PermissionType::Write).await?;
            world.etcd.pause(0)?;
            tokio::time::sleep(Duration::from_millis(200)).await;
            drop(guards);
            // What this thread has to do is done: all that is asked for now waits for etcd.
            tokio::time::sleep(Duration::from_millis(10)).await;
            world.etcd.resume(0)?;
            let left = GetOptions::new().with_prefix().with_count_only();
            let count = async || root.kv_client().get("theirs/", Some(left.clone())).await.map(|found| found.count());
            until("all are released", async || count().await.is_ok_and(|count| count == 0)).await;
        }
        let (guard, next) = wait_behind(&holding, &session, "ours/name").await?;
        guard.unlock().await?;
        soon("it is granted", next).await??.unlock().await?;
        drop((holding, session));
        disable_auth(world).await
    })
    .await
}

/// Some writes stand behind `auth enable` in etcd's log, and have no user there. Before 3.4.28, the sessions send no
/// token at all until then.
#[tokio::test]
async fn busy_sessions_go_on_when_authentication_is_switched_on() -> TestResult {
    let world = World::on(Etcd::start_with(&["--bcrypt-cost", "4"]).await?).await?;
    let options = tenure::connect_options().with_user("root", "root");
    let builder = || SessionBuilder::connect_with(world.etcd.endpoints(), options.clone()).ttl(LONG).patience(LONG);
    let sessions = try_join_all((0..32).map(|_| builder().open())).await?;
    let without_password = world.session().await?;

    let mut admin = world.client();
    admin.user_add("root", "root", None).await?;
    admin.role_add("root").await?;
    admin.user_grant_role("root", "root").await?;
    let mutexes: Vec<_> = sessions.iter().enumerate().map(|(n, session)| session.mutex(format!("{n}"))).collect();

    // etcd finds all requests at once.
    world.etcd.pause(0)?;
    let locks = try_join_all(mutexes.iter().map(|mutex| mutex.with(async |_| ())));
    let mut all = ByHand::new(async { tokio::join!(admin.auth_enable(), locks) });
    assert_matches!(all.poll_until_quiet().await, Progress::Quiet);
    world.etcd.resume(0)?;
    let (enabled, locked) = all.end().await;
    enabled?;
    locked?;

    let refused = soon("the refusal", without_password.mutex("name").lock()).await.unwrap_err();
    assert!(refused.to_string().contains("user name is empty"), "{refused}");
    Ok(())
}
