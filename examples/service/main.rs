//! A web service with one leader among its replicas, and two endpoints for the systems around it.
//!
//! - `/ready` returns 200 while the session's lease is safe. Use it for a load balancer or a readiness probe.
//! - `/leader` returns who leads, and for how long this is certain. Only the leader itself can be certain, until its
//!   deadline. The other replicas return the leader that they see, or 503 while their lease is not safe.
//!
//! ```text
//! cargo run --example service -- --replicas 3                  # three of them, on an etcd of their own
//! ETCDCTL_ENDPOINTS=localhost:2379 cargo run --example service -- --listen 127.0.0.1:8080
//! ```
//!
//! `--advertise` is the address at which others reach this replica, if it is not the one on which it listens.
//! With a lease directory in `TENURE_LEASE_DIR`, a crash costs milliseconds instead of the TTL.
//!
//! After SIGTERM or Ctrl-C, the work ends first, then the leadership, then the session.

#[path = "../common/mod.rs"]
mod common;
mod connect;
#[path = "../common/log.rs"]
mod log;
mod replicas;

use std::env;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};
use tenure::etcd_client::{PutOptions, Txn, TxnOp};
use tenure::{Election, Health, Latest, Leadership, Role};
use tokio::net::TcpListener;

const USAGE: &str = "usage: service --listen HOST:PORT [--advertise HOST:PORT] | --replicas N [--port FIRST]";

/// The default. With less, a restart of etcd would end the term and make all replicas unready.
const TTL: Duration = Duration::from_secs(10);

/// For `--replicas`, where somebody kills a replica and waits for the failover.
const DEMO_TTL: Duration = Duration::from_secs(5);

fn main() -> anyhow::Result<()> {
    let _log = log::init_log();
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let args: Vec<String> = env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--listen", address] => serve(address, None, TTL).await,
        ["--listen", address, "--advertise", advertised] => serve(address, Some(advertised), TTL).await,
        ["--listen", address, replicas::CHILD] => {
            common::end_with_parent()?;
            serve(address, None, DEMO_TTL).await
        }
        ["--replicas", count] => replicas::run(count.parse().context(USAGE)?, 8081).await,
        ["--replicas", count, "--port", first] => {
            replicas::run(count.parse().context(USAGE)?, first.parse().context(USAGE)?).await
        }
        _ => bail!(USAGE),
    }
}

/// What the endpoints know.
#[derive(Clone)]
struct Replica {
    address: String,
    health: Latest<Health>,
    election: Election,
    role: Latest<Role>,
}

async fn serve(address: &str, advertised: Option<&str>, ttl: Duration) -> anyhow::Result<()> {
    let shutdown = common::shutdown()?;
    let listener = TcpListener::bind(address).await.with_context(|| format!("listening on {address}"))?;
    let listens_on = listener.local_addr()?.to_string();
    let address = advertised.map_or(listens_on.clone(), str::to_owned);
    let session = connect::session()?.identity(&address).ttl(ttl).open().await?;

    let election = session.election("examples/service");
    let role = election.role();

    // Campaigns, leads and campaigns again, until `shutdown`.
    let leading = election.clone().grace(Duration::from_secs(2));
    let leading = leading.run(address.clone(), shutdown.clone(), work);
    let ends_with_it = shutdown.clone().drop_guard();
    let leading = tokio::spawn(async move {
        let _ends_with_it = ends_with_it;
        leading.await
    });

    let replica = Replica { address: address.clone(), health: session.health(), election, role };
    let routes = Router::new().route("/ready", get(ready)).route("/leader", get(leader)).with_state(replica);
    tracing::info!("listening on http://{listens_on}");
    axum::serve(listener, routes).with_graceful_shutdown(shutdown.cancelled_owned()).await?;

    let led = leading.await;
    let closed = session.close().await;
    led??;
    closed?;
    tracing::info!("{address} has left");
    Ok(())
}

async fn ready(State(replica): State<Replica>) -> (StatusCode, Json<Value>) {
    match replica.health.get() {
        Health::Safe => (StatusCode::OK, Json(json!({ "ready": true }))),
        Health::Jeopardy(deadline) => {
            let left = deadline.remaining().as_secs_f64();
            (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "ready": false, "lease_ends_in_seconds": left })))
        }
        Health::Lost(loss) => {
            (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "ready": false, "why": loss.to_string() })))
        }
    }
}

/// Needs no state of the work. A handler that does must answer 503 until that state has the token of `term`, because a
/// term begins before its work has loaded anything. The guide's page on elections has such a handler.
async fn leader(State(replica): State<Replica>) -> (StatusCode, Json<Value>) {
    // Only `term()` checks the clock. After a freeze, `role` can still say `Leading`.
    if let Some(term) = replica.election.term() {
        let token = term.token().to_string();
        let certain = term.deadline().remaining().as_secs_f64();
        let leader = json!({ "leader": replica.address, "token": token, "certain_for_seconds": certain });
        return (StatusCode::OK, Json(leader));
    }
    match replica.role.get() {
        Role::Following(Some(leader)) => {
            let address = String::from_utf8_lossy(leader.value());
            let token = leader.token().to_string();
            let leader = json!({ "leader": address, "token": token, "certain_for_seconds": 0 });
            (StatusCode::OK, Json(leader))
        }
        _ => (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "leader": null }))),
    }
}

/// Cleans up after a term. After a loss the work is dropped at an `await`, so its last line would never run.
struct Leading;

impl Drop for Leading {
    fn drop(&mut self) {
        tracing::info!("no longer leading");
    }
}

/// The leader's work: it writes a report through its term, so that etcd refuses it if another one leads. The report is
/// attached to the lease of the term, and etcd deletes it with the lease.
async fn work(term: Arc<Leadership>) {
    let _leading = Leading;
    tracing::info!("leading with token {}", term.token());
    let ending = term.ending();
    let mut rounds = tokio::time::interval(Duration::from_secs(1));
    while ending.run_until_cancelled(rounds.tick()).await.is_some() {
        let report = format!("{} works", term.token());
        let report = TxnOp::put("examples/service-report", report, Some(PutOptions::new().with_lease(term.lease())));
        if let Err(error) = term.txn(Txn::new().and_then([report])).await {
            tracing::warn!("the report failed: {error}");
        }
    }
}
