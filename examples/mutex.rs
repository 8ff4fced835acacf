//! Five tasks share a counter. Each reads it, adds one and writes it. Without a lock, updates would be lost.
//!
//! The tasks get the lock in the order in which they asked. They write through [`Guard::txn`](tenure::Guard::txn), so
//! etcd refuses the write if the lock was lost.
//!
//! ```text
//! cargo run --example mutex
//! ETCD_ENDPOINTS=localhost:2379 cargo run --example mutex    # with an etcd that runs already
//! ```

mod common;

use anyhow::Context;
use tenure::etcd_client::{Client, Txn, TxnOp};
use tenure::{Mutex, Session};
use tokio::task::JoinSet;

const COUNTER: &str = "examples/counter";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;

    // One session is enough for a process: a lease, renewed in the background.
    let session = Session::connect(&etcd.endpoints).await?;
    let mut client = session.client();
    client.put(COUNTER, "0", None).await?;

    let mut tasks = JoinSet::new();
    for task in 1..=5 {
        tasks.spawn(increment(task, session.mutex("examples/mutex"), client.clone()));
    }
    while let Some(finished) = tasks.join_next().await {
        finished??;
    }

    let counter = read(&mut client).await?;
    println!("the counter is at {counter}");
    client.delete(COUNTER, None).await?;
    session.close().await?;
    anyhow::ensure!(counter == 5, "updates were lost");
    Ok(())
}

async fn increment(task: u32, mutex: Mutex, mut client: Client) -> anyhow::Result<()> {
    let guard = mutex.lock().await?;

    // Nobody else holds the lock now. If it is lost, `run` drops the work.
    let counter = guard.run(read(&mut client)).await??;
    println!("task {task} holds with token {}, and finds {counter}", guard.token());

    // etcd refuses the write if the lock is not held any more.
    let put = TxnOp::put(COUNTER, (counter + 1).to_string(), None);
    guard.txn(Txn::new().and_then([put])).await?;

    // Dropping the guard also releases the lock. `unlock` waits until etcd has confirmed it.
    guard.unlock().await?;
    Ok(())
}

async fn read(client: &mut Client) -> anyhow::Result<u32> {
    let found = client.get(COUNTER, None).await?;
    let counter = found.kvs().first().context("somebody deleted the counter")?;
    Ok(counter.value_str()?.parse()?)
}
