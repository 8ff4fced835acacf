//! The least that etcd has to do for many waiters of one session: a write for each key, and deletions in batches.

use anyhow::Result;
use clap::Args;
use tenure::etcd_client::{PutOptions, Txn, TxnOp};
use tokio::task::JoinSet;

use crate::bench::{self, Bench, Settings};
use crate::clock::{millis, now};

/// So many tasks put keys, and so many delete them.
const WRITERS: usize = 128;
const DELETERS: usize = 2;
const BATCH: usize = 100;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    settings: Settings,
    /// Keys.
    #[arg(long, default_value_t = 10_000)]
    n: usize,
}

pub async fn run(Options { settings, n }: Options) -> Result<()> {
    let mut bench = Bench::open(settings, "keys").await?;
    let session = bench.session().await?;
    let lease = session.lease_id();
    let keys: Vec<_> = (0..n).map(|number| bench.name(&format!("keys/{lease:x}-{number:x}"))).collect();

    let begun = now();
    let mut tasks = JoinSet::new();
    for keys in keys.chunks(n.div_ceil(WRITERS)).map(<[_]>::to_vec) {
        let mut client = bench.client(0);
        tasks.spawn(async move {
            for key in keys {
                client.put(key, "", Some(PutOptions::new().with_lease(lease))).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;

    let stored = now();
    let mut tasks = JoinSet::new();
    for keys in keys.chunks(n.div_ceil(DELETERS)).map(<[_]>::to_vec) {
        let mut client = bench.client(0);
        tasks.spawn(async move {
            for batch in keys.chunks(BATCH) {
                let deletes: Vec<_> = batch.iter().map(|key| TxnOp::delete(key.as_str(), None)).collect();
                client.txn(Txn::new().and_then(deletes)).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;

    let emptied = now();
    bench.set("bare_puts_ms", millis(stored - begun));
    bench.set("bare_deletes_ms", millis(emptied - stored));
    bench.set("keys_s", n as f64 / ((emptied - begun) as f64 / 1e9));
    bench.print();
    bench::close(vec![session]).await
}
