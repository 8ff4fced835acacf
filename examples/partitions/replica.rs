//! One replica of the indexer.

use std::sync::Arc;
use std::time::Duration;

use tenure::etcd_client::{Txn, TxnOp};
use tenure::{Partition, SessionBuilder};
use tokio::time::sleep;

use super::common;

pub(crate) const NAME: &str = "examples/indexer";
pub(crate) const COUNT: u32 = 12;
/// Where a replica says how far it is.
pub(crate) const INDEXED: &str = "examples/indexed/";
pub(crate) const TTL: Duration = Duration::from_secs(2);

pub(crate) async fn run(name: &str) -> anyhow::Result<()> {
    common::end_with_parent()?;
    let shutdown = common::shutdown()?;
    let etcd = common::etcd().await?;
    let session = SessionBuilder::connect(&etcd.endpoints).identity(name).ttl(TTL).open().await?;
    // When a partition moves to another replica, `ending` fires, and the work has half a second to finish.
    let partitions = session.partitions(NAME, COUNT).grace(Duration::from_millis(500));
    let ran = partitions.run(name, shutdown, |partition| index(partition, name)).await;
    let closed = session.close().await;
    Ok(ran.and(closed)?)
}

/// The work on one partition.
async fn index(partition: Arc<Partition>, name: &str) {
    let ending = partition.ending();
    let key = format!("{INDEXED}{}", partition.index());
    for document in 1.. {
        // Applied only while this replica has the partition.
        let progress = format!("{name} document {document} token {}", partition.token());
        let write = Txn::new().and_then([TxnOp::put(key.as_str(), progress, None)]);
        if let Err(error) = partition.txn(write).await {
            println!("    {name}: a write for partition {} has failed: {error}", partition.index());
            return;
        }
        tokio::select! {
            () = ending.cancelled() => return,
            () = sleep(Duration::from_millis(100)) => {}
        }
    }
}
