//! A replica of a service in which one replica at a time does the work.
//!
//! Start three of them in three terminals. Then stop or kill the one that leads:
//!
//! ```text
//! export ETCD_ENDPOINTS=localhost:2379
//! cargo run --example leader api-1
//! cargo run --example leader api-2
//! cargo run --example leader api-3
//! ```
//!
//! After Ctrl-C or SIGTERM, the next one leads within milliseconds. After a crash, it leads when the lease has expired.
//! Without `ETCD_ENDPOINTS`, the example starts an etcd of its own and leads alone.

mod common;
#[path = "common/log.rs"]
mod log;

use std::env;
use std::sync::Arc;
use std::time::Duration;

use tenure::etcd_client::{PutOptions, Txn, TxnOp};
use tenure::{Leadership, SessionBuilder};

fn main() -> anyhow::Result<()> {
    let _log = log::init_log();
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let shutdown = common::shutdown()?;
    let etcd = common::etcd().await?;
    let name = env::args().nth(1).unwrap_or_else(|| format!("api-{}", std::process::id()));
    let session = SessionBuilder::connect(&etcd.endpoints).identity(&name).ttl(Duration::from_secs(5)).open().await?;

    // `run` campaigns, leads, and campaigns again, until Ctrl-C or SIGTERM. When a term is about to end, `ending`
    // fires. The work then has two seconds to finish, and only after that the next replica leads. `run` drops work
    // that takes longer. Threads and tasks that the work has spawned would go on.
    tracing::info!("{name} is a candidate; Ctrl-C to stop");
    let election = session.election("examples/leader").grace(Duration::from_secs(2));
    let ran = election.run(name.as_str(), shutdown, lead).await;

    let closed = session.close().await;
    tracing::info!("{name} has left");
    Ok(ran.and(closed)?)
}

/// Cleans up after a term. After a loss the work is dropped at an `await`, so its last line would never run.
struct Leading;

impl Drop for Leading {
    fn drop(&mut self) {
        tracing::info!("no longer leading");
    }
}

/// The work of one term.
async fn lead(term: Arc<Leadership>) {
    let _leading = Leading;
    tracing::info!("leading with token {}", term.token());
    let ending = term.ending();
    let mut rounds = tokio::time::interval(Duration::from_secs(1));
    for round in 1.. {
        tokio::select! {
            () = ending.cancelled() => break,
            _ = rounds.tick() => {}
        }
        // The leader writes through its term, so etcd refuses the write if another one leads. The report is attached to
        // the session's lease, so it outlasts the term: etcd deletes it with that lease.
        let with_lease = PutOptions::new().with_lease(term.lease());
        let report = TxnOp::put("examples/report", format!("{} in round {round}", term.token()), Some(with_lease));
        match term.txn(Txn::new().and_then([report])).await {
            Ok(_) => tracing::info!("round {round}"),
            Err(error) => tracing::warn!("round {round} failed: {error}"),
        }
    }
}
