//! Calls that run work can be nested, also in traced functions. rustc limits the depth of a future's type, by default
//! to 128. This program leaves a quarter of that to the user.
#![recursion_limit = "96"]

use std::time::Duration;

use anyhow::Result;
use tenure::etcd_client::{Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Guard, Session};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::instrument;

const LIMIT: Duration = Duration::from_secs(30);

#[tokio::test(start_paused = true)]
async fn the_work_of_each_call_can_take_a_lock() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(LIMIT).await?;
    let work = async |shutdown: &CancellationToken| {
        lead(&session).await.expect("the lock is free");
        shutdown.cancel();
    };
    let [a, b, c, d] = std::array::from_fn(|_| CancellationToken::new());
    session.election("election").run("", a.clone(), |_| work(&a)).await?;
    session.partitions("partitions", 1).run("", b.clone(), |_| work(&b)).await?;
    session.once("every").every(LIMIT, c.clone(), async |_| lead(&session).await.map(|()| c.cancel())).await?;
    let schedule = session.once("schedule").claim_every(LIMIT)?;
    schedule.run(d.clone(), |_| async { lead(&session).await.map(|()| d.cancel()) }).await?;
    session.election("tries").try_run("", CancellationToken::new(), |_| lead(&session)).await??;
    session.once("once").keep(LIMIT).try_run("slot", || lead(&session)).await??;
    session.numbers("numbers", 1).with(async |_| lead(&session).await).await??;
    session.with_all(["one", "other"], async |_| lead(&session).await).await??;
    session.mutex("guarded").lock().await?.run(lead(&session)).await??;
    assert_eq!(session.client().get("data", None).await?.kvs()[0].version(), 9);
    Ok(())
}

#[instrument(skip_all)]
async fn lead(session: &Session) -> Result<()> {
    timeout(LIMIT, step(session)).await?
}

#[instrument(skip_all)]
async fn step(session: &Session) -> Result<()> {
    session.mutex("lock").try_with_for(LIMIT, async |guard| save(guard).await).await?
}

#[instrument(skip_all)]
async fn save(guard: &Guard) -> Result<()> {
    guard.txn(Txn::new().and_then([TxnOp::put("data", "", None)])).await?;
    Ok(())
}
