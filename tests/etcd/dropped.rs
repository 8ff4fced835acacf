//! Futures that are dropped by the thousand do not harm the connection. HTTP/2 ends one after 1,024 frames for requests
//! that were given up.

use crate::common::proxy::Mode;
use crate::common::{Detour, LONG, TestResult, World, until};
use futures_util::future::join_all;
use tenure::etcd_client::{Txn, TxnOp};
use tenure::testing::Etcd;
use tenure::{Session, SessionBuilder};

/// Drops 1,500 futures while their answers are on the way. The watch stream shows whether the connection has lasted.
async fn survives<F: Future>(world: &World, detour: &Detour, session: &Session, call: impl Fn() -> F) -> TestResult {
    let streams = async || world.metric("grpc_server_started_total", "grpc_method=\"Watch\"").await;
    let answered = async || world.requests().await.all();
    for _ in 0..15 {
        let before = answered().await;
        detour.link.set(Mode::FreezeAnswers);
        tokio::select! {
            _ = join_all((0..100).map(|_| call())) => return Err("no answer can have come".into()),
            () = until("etcd has answered", async || answered().await >= before + 100) => {}
        }
        detour.link.set(Mode::Pass);
        session.client().put("data", "", None).await?;
    }
    assert_eq!(streams().await, 1.0);
    Ok(session.clone().close().await?)
}

#[tokio::test]
async fn dropped_reads_leave_the_connection_of_any_client_alone() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let detour = world.detour()?;
    let session = detour.session().await?;
    let election = session.election("name");
    survives(&world, &detour, &session, || election.leader()).await
}

#[tokio::test]
async fn dropped_writes_leave_the_connection_of_a_session_alone() -> TestResult {
    let world = World::on(Etcd::start().await?).await?;
    let detour = world.detour()?;
    let session = SessionBuilder::connect(&detour.endpoint).ttl(LONG).open().await?;
    let guard = session.mutex("name").lock().await?;
    survives(&world, &detour, &session, || guard.txn(Txn::new().and_then([TxnOp::put("data", "", None)]))).await
}
