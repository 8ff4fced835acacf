//! A function that holds a lock calls another function that locks it again.
//!
//! `take` locks the stock, and can be called alone. `order` locks the stock while it takes several things, so that no
//! other order comes in between. When `order` calls `take`, the second lock succeeds at once. With a plain mutex,
//! `take` would wait for its own caller for ever.
//!
//! ```text
//! cargo run --example reentrant
//! ```

mod common;

use anyhow::{Context, ensure};
use tenure::etcd_client::{Client, Txn, TxnOp};
use tenure::{ReentrantMutex, Session};

const THINGS: [&str; 2] = ["nuts", "bolts"];

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let session = Session::connect(&etcd.endpoints).await?;
    let mut client = session.client();
    for thing in THINGS {
        client.put(key(thing), "100", None).await?;
    }

    // The owner is this value. A second call of `reentrant()` would create another owner.
    let mut owner = session.mutex("examples/reentrant").reentrant();
    take(&mut owner, &mut client, "nuts", 10).await?;
    order(&mut owner, &mut client, 30).await?;

    let left = [stock(&mut client, "nuts").await?, stock(&mut client, "bolts").await?];
    for thing in THINGS {
        client.delete(key(thing), None).await?;
    }
    session.close().await?;
    ensure!(left == [60, 70], "{left:?} are left");
    Ok(())
}

async fn order(owner: &mut ReentrantMutex, client: &mut Client, count: u32) -> anyhow::Result<()> {
    let guard = owner.lock().await?;
    println!("order holds with token {}", guard.token());
    for thing in THINGS {
        take(owner, client, thing, count).await?;
    }
    // The last guard releases.
    guard.unlock().await?;
    Ok(())
}

async fn take(owner: &mut ReentrantMutex, client: &mut Client, thing: &str, count: u32) -> anyhow::Result<()> {
    let guard = owner.lock().await?;
    let left = stock(client, thing).await?.checked_sub(count).context("there is too little")?;
    println!("take holds with token {}, and leaves {left} {thing}", guard.token());
    // etcd refuses the write if the lock is not held any more.
    guard.txn(Txn::new().and_then([TxnOp::put(key(thing), left.to_string(), None)])).await?;
    guard.unlock().await?;
    Ok(())
}

async fn stock(client: &mut Client, thing: &str) -> anyhow::Result<u32> {
    let found = client.get(key(thing), None).await?;
    let stock = found.kvs().first().context("there is no such thing")?;
    Ok(stock.value_str()?.parse()?)
}

fn key(thing: &str) -> String {
    format!("examples/stock/{thing}")
}
