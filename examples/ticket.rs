//! A place in the queue that you keep in a `select!` loop.
//!
//! A `select!` loop that calls `lock()` drops it whenever another branch comes first, and then starts again at the back
//! of the queue. A ticket keeps the place: you can stop waiting and continue later.
//!
//! ```text
//! cargo run --example ticket
//! ```

mod common;

use std::time::Duration;

use anyhow::ensure;
use tenure::Session;
use tokio::time::{interval, sleep};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let session = Session::connect(&etcd.endpoints).await?;
    let mutex = session.mutex("examples/ticket");

    // One task holds the lock, we wait for it, and another one waits behind us.
    let holder = mutex.lock().await?;
    let mut ticket = mutex.enqueue().await?;
    let behind = mutex.enqueue().await?;
    tokio::spawn(async move {
        sleep(Duration::from_secs(1)).await;
        holder.unlock().await
    });

    // The heartbeat interrupts the waiting every 200 ms. We keep our place.
    let mut heartbeat = interval(Duration::from_millis(200));
    let guard = loop {
        tokio::select! {
            guard = ticket.granted() => break guard?,
            // No `?` here: `position` fails in an outage, and a return would drop the ticket.
            _ = heartbeat.tick() => match ticket.position().await {
                Ok(ahead) => println!("heartbeat: {ahead} ahead of us"),
                Err(error) => println!("heartbeat: still waiting: {error}"),
            },
        }
    };
    println!("granted with token {}", guard.token());

    // The last in the queue is the one behind us.
    let queue = mutex.queue().await?;
    ensure!(queue.iter().rev().nth(1).is_some_and(|we| we.key() == guard.key()), "somebody was let in before us");

    // Dropping a ticket gives up its place.
    drop(behind);
    guard.unlock().await?;
    session.close().await?;
    Ok(())
}
