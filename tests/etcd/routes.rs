//! A proxy without a route is an outage if etcd has answered before, and otherwise a wrong address.

use std::future::pending;

use super::settings::tenure;
use crate::common::log::Log;
use crate::common::mesh::{Fate, Mesh, NO_ROUTE, Says};
use crate::common::{LONG, TestResult, World, secured, soon, until};
use tenure::etcd_client;
use tenure::{Error, Observation, Viewer};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

fn lose_route(proxy: &Mesh, says: Says) {
    proxy.follow(move |_| Some((says, Fate::Dropped)));
}

#[tokio::test]
async fn calls_wait_until_the_route_is_back() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let world = World::start().await?;
    let wait = async |says: Says, name: &str| -> TestResult {
        let proxy = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let session = secured::builder(&proxy.endpoint).ttl(LONG).patience(LONG).open().await?;
        let mutex = session.mutex(format!("{name}/lock"));
        let mut seen = session.election(name).observe().await?;
        lose_route(&proxy, says);

        let error = soon("a call with one try", Viewer::new(session.client()).leader(name)).await.unwrap_err();
        assert!(error.is_transient() && error.to_string().contains("no route"), "{error}");
        let shutdown = CancellationToken::new();
        let calls = async {
            let led = async {
                while !matches!(seen.next().await.expect("it goes on")?, Observation::Leader(_)) {}
                shutdown.cancel();
                Ok(())
            };
            let work = session.election(name).run("value", shutdown.clone(), |term| async move {
                term.ending().cancelled().await;
            });
            tokio::try_join!(work, led, async { mutex.lock().await?.unlock().await })
        };
        let mend = async {
            let is_warning = |line: &str| line.contains(&proxy.endpoint) && line.contains("it has no route");
            until("a warning", async || log.written().lines().any(is_warning)).await;
            proxy.follow(|_| None);
            pending().await
        };
        tokio::select! {
            outcome = soon("all calls succeed", calls) => outcome?,
            never = mend => never,
        };
        Ok(session.close().await?)
    };
    tokio::try_join!(wait(NO_ROUTE[0], "page"), wait(NO_ROUTE[1], "status"))?;
    Ok(())
}

#[tokio::test]
async fn a_session_moves_to_an_endpoint_with_a_route() -> TestResult {
    let world = World::start().await?;
    let member = &world.etcd.endpoints()[0];
    for says in NO_ROUTE {
        let (first, second) = (Mesh::start(member).await?, Mesh::start(member).await?);
        lose_route(&second, says);
        let session = secured::builder([&first.endpoint, &second.endpoint]).ttl(LONG).patience(LONG).open().await?;
        second.follow(|_| None);
        lose_route(&first, says);
        soon("the lock", session.mutex("name").lock()).await?.unlock().await?;
        session.close().await?;
    }
    Ok(())
}

#[tokio::test]
async fn no_route_at_the_start_is_a_wrong_address() -> TestResult {
    let world = World::start().await?;
    let proxy = Mesh::start(&world.etcd.endpoints()[0]).await?;
    for says in NO_ROUTE {
        lose_route(&proxy, says);
        let patient = secured::builder(&proxy.endpoint).patience(LONG).open();
        let error = soon("it does not wait", patient).await.unwrap_err();
        assert!(!error.is_transient() && error.to_string().contains("an etcd was expected there"), "{error}");
    }
    Ok(())
}

#[test]
fn no_error_has_an_empty_reason() {
    for code in (1..=16).map(Code::from) {
        let error = Error::from(etcd_client::Error::GRpcStatus(Status::new(code, "")));
        assert!(error.to_string().contains(&format!("status {code:?} without a message")), "{error}");
    }
}

#[tokio::test]
async fn the_command_says_why_its_release_waits() -> TestResult {
    let world = World::start().await?;
    let proxy = Mesh::start(&world.etcd.endpoints()[0]).await?;
    proxy.follow(|path| path.ends_with("/DeleteRange").then_some((NO_ROUTE[0], Fate::Dropped)));
    let mut lock = tenure(&proxy.endpoint, &["lock", "my-lock", "--dial-timeout=60s", "--", "true"]).spawn()?;
    let mut said = BufReader::new(lock.stderr.take().unwrap()).lines();
    let is_warning =
        |line: String| ["a release has been failing", "my-lock", "no route"].iter().all(|part| line.contains(part));
    while !is_warning(soon("the warning", said.next_line()).await?.ok_or("it has ended")?) {}
    proxy.follow(|_| None);
    assert!(soon("it ends", lock.wait()).await?.success());
    Ok(())
}
