//! A proxy that answers by itself proves nothing: etcd may have got the request, or may still get it.

use std::assert_matches;
use std::collections::HashSet;

use crate::common::mesh::{ENVOY, Fate, Mesh, Says};
use crate::common::{LONG, TestResult, World, equals, soon};
use tenure::etcd_client::{Client, Txn, TxnOp};
use tenure::testing::Etcd;
use tenure::{Error, Session, SessionBuilder};
use tokio::sync::oneshot;
use tonic::Code;

/// Each of these would mean "not applied" if only its code or a part of its text counted.
const ANSWERS: [Says; 13] = [
    ENVOY,
    Says::Status(Code::Unavailable, "tcp connect error"),
    Says::Status(Code::Unavailable, "the pool has no leader"),
    Says::Status(Code::ResourceExhausted, "too many requests"),
    Says::Status(Code::ResourceExhausted, "grpc: received message larger than max (3000008 vs. 2097152)"),
    Says::Status(Code::Unauthenticated, "Jwt is expired"),
    Says::Status(Code::PermissionDenied, "RBAC: access denied"),
    Says::Status(Code::NotFound, "lease not found in the cache"),
    Says::Status(Code::Unimplemented, ""),
    Says::Page(502),
    Says::Page(404),
    Says::Nothing,
    Says::Reset,
];

/// Runs `test` for each answer, with a session that connects by itself and with one on a client of etcd-client.
async fn behind_a_mesh(test: impl AsyncFn(&World, &Mesh, &Session, Says) -> TestResult) -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    for says in ANSWERS {
        println!("the proxy says {says:?}");
        let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let client = Client::connect([&mesh.endpoint], Some(tenure::connect_options())).await?;
        for builder in [SessionBuilder::connect(&mesh.endpoint), Session::builder(client)] {
            let session = builder.ttl(LONG).open().await?;
            test(&world, &mesh, &session, says).await?;
            session.close().await?;
        }
    }
    Ok(())
}

/// How often the key was written. Deletes it.
async fn take_writes(world: &World, key: &str) -> TestResult<i64> {
    let found = world.client().get(key, None).await?;
    world.client().delete(key, None).await?;
    Ok(found.kvs().first().map_or(0, |found| found.version()))
}

fn write() -> Txn {
    Txn::new().and_then([TxnOp::put("data", "", None)])
}

#[tokio::test]
async fn a_fenced_write_is_applied_once_and_its_outcome_is_unknown() -> TestResult {
    behind_a_mesh(async |world, mesh, session, says| {
        let guard = session.mutex("name").lock().await?;
        mesh.answer_next_txn(says, Fate::Passed);
        let outcome = guard.txn(write()).await;
        assert_eq!(take_writes(world, "data").await?, 1);
        assert_matches!(outcome, Err(Error::Unknown));
        Ok(guard.unlock().await?)
    })
    .await
}

/// With a user, etcd-client logs in and repeats every request that fails with `UNAUTHENTICATED`.
#[tokio::test]
async fn a_proxy_that_asks_for_a_login_causes_no_second_write() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let options = tenure::connect_options().with_user("user", "password");
    let session = SessionBuilder::connect_with(&mesh.endpoint, options).ttl(LONG).open().await?;
    for says in [Says::Status(Code::Unauthenticated, "Jwt is expired"), Says::Page(401)] {
        let guard = session.mutex("name").lock().await?;
        mesh.answer_next_txn(says, Fate::Passed);
        assert_matches!(guard.txn(write()).await, Err(Error::Unknown));
        assert_eq!(take_writes(&world, "data").await?, 1);
    }
    Ok(session.close().await?)
}

#[tokio::test]
async fn an_empty_answer_ends_no_login_and_no_wait() -> TestResult {
    let world = World::start().await?;
    let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let mut seen = HashSet::new();
    mesh.follow(move |path| seen.insert(path.to_owned()).then_some((Says::Nothing, Fate::Dropped)));
    let options = tenure::connect_options().with_user("user", "password");
    let session = SessionBuilder::connect_with(&mesh.endpoint, options).ttl(LONG).patience(LONG).open().await?;
    mesh.answer_next_txn(Says::Nothing, Fate::Passed);
    soon("the lock", session.mutex("name").lock()).await?.unlock().await?;
    Ok(session.close().await?)
}

/// Drops `call` when its first transaction has reached etcd. The caller never gets its reply.
async fn give_up<T>(mesh: &Mesh, says: Says, call: impl Future<Output = T>) {
    let (passing, has_passed) = oneshot::channel();
    mesh.answer_next_txn(says, Fate::Announced(passing));
    tokio::select! {
        biased;
        _ = has_passed => {}
        _ = call => {}
    }
}

/// Waits until a key below `prefix` was created and deleted.
async fn comes_and_goes(world: &World, prefix: &str, before: i64) {
    equals("two writes", true, async || world.revision().await >= before + 2).await;
    equals("keys", Vec::<String>::new(), async || world.keys(prefix).await).await;
}

#[tokio::test]
async fn a_dropped_lock_leaves_no_key() -> TestResult {
    behind_a_mesh(async |world, mesh, session, says| {
        let before = world.revision().await;
        give_up(mesh, says, session.mutex("name").lock()).await;
        comes_and_goes(world, "name/", before).await;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_dropped_registration_leaves_no_key() -> TestResult {
    behind_a_mesh(async |world, mesh, session, says| {
        let before = world.revision().await;
        give_up(mesh, says, session.register("services/one", "")).await;
        comes_and_goes(world, "services/", before).await;
        Ok(())
    })
    .await
}

/// The call either fails, or repeats its request and succeeds. Either way the first request must be void afterwards.
#[tokio::test]
async fn a_request_that_the_proxy_passes_on_late_creates_no_key() -> TestResult {
    behind_a_mesh(async |world, mesh, session, says| {
        for is_lock in [true, false] {
            let session_key = format!("~session/{:x}", session.lease_id());
            let rewrites =
                async || world.client().get(&*session_key, None).await.expect("etcd answers").kvs()[0].version();
            let before = rewrites().await;
            let (release, released) = oneshot::channel();
            mesh.answer_next_txn(says, Fate::Delayed(released));
            if is_lock {
                drop(soon("the lock", session.mutex("name").lock()).await);
            } else {
                drop(soon("the registration", session.register("name/one", "")).await);
            }
            equals("the session key is rewritten", true, async || rewrites().await > before).await;
            let (passing, has_passed) = oneshot::channel();
            release.send(passing).expect("the request waits");
            let _ = has_passed.await;
            assert_eq!(world.keys("name/").await, [""; 0]);
        }
        Ok(())
    })
    .await
}

/// The first size is above etcd's own limit, the second one above that of its gRPC server.
#[tokio::test]
async fn a_write_that_is_too_large_is_refused_for_certain() -> TestResult {
    let etcd = Etcd::start().await?;
    let session = etcd.session(LONG).await?;
    let guard = session.mutex("name").lock().await?;
    for size in [1_600_000, 3_000_000] {
        let outcome = guard.txn(Txn::new().and_then([TxnOp::put("data", vec![0; size], None)])).await;
        assert_matches!(&outcome, Err(Error::Etcd { message, .. }) if message.contains("too large"));
    }
    Ok(session.close().await?)
}

/// etcd applies a write that fills its database, and answers as it does to one that it has refused.
#[tokio::test]
async fn the_outcome_of_a_write_to_a_full_database_is_unknown() -> TestResult {
    let etcd = Etcd::start_with(&["--quota-backend-bytes=1000000"]).await?;
    let session = etcd.session(LONG).await?;
    let guard = session.mutex("name").lock().await?;
    let error = loop {
        if let Err(error) = guard.txn(Txn::new().and_then([TxnOp::put("data", [0; 20_000], None)])).await {
            break error;
        }
        if session.client().status().await?.db_size() > 2_000_000 {
            crate::common::skip("this etcd does not count nested transactions against its quota");
            return Ok(session.close().await?);
        }
    };
    assert_matches!(error, Error::Unknown);
    Ok(session.close().await?)
}
