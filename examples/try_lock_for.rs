//! Three ways to ask for a lock: get it now, within three seconds, or not at all.
//!
//! The example uses two sessions in place of two processes.
//!
//! ```text
//! cargo run --example try_lock_for
//! ```

mod common;

use std::time::{Duration, Instant};

use tenure::{Error, Session};

const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let nightly = Session::connect(&etcd.endpoints).await?;
    let hourly = Session::connect(&etcd.endpoints).await?;
    let theirs = nightly.mutex("examples/try");
    let ours = hourly.mutex("examples/try");

    // Now, or not at all. If the lock is not free, `try_lock` usually only reads.
    let guard = theirs.try_lock().await?;
    let tried = ours.try_lock().await;
    anyhow::ensure!(matches!(tried, Err(Error::NotFree { .. })), "unexpected: {tried:?}");
    println!("now:               not free, {} holds it", ours.queue().await?[0].identity());

    // `NotFree` is etcd's answer. If etcd does not answer the question, that is another error.
    let begun = Instant::now();
    let tried = ours.try_lock_for(LOCK_TIMEOUT).await;
    anyhow::ensure!(matches!(tried, Err(Error::NotFree { .. })), "unexpected: {tried:?}");
    println!("within three:      not free, for {:.2?}", begun.elapsed());

    // This time the holder releases after a second, and the waiter gets the lock at once.
    let begun = Instant::now();
    let leave = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        guard.unlock().await
    };
    let (left, got) = tokio::join!(leave, ours.try_lock_for(LOCK_TIMEOUT));
    left?;
    let guard = got?;
    println!("within three:      got after {:.2?}, with token {}", begun.elapsed(), guard.token());
    guard.unlock().await?;

    // The limit covers only the waiting. So you get a free lock even with a limit of zero.
    let free = ours.try_lock_for(Duration::ZERO).await?;
    println!("without waiting:   got");
    drop(free); // released in the background

    hourly.close().await?;
    nightly.close().await?;
    Ok(())
}
