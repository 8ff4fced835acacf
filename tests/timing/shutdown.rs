//! Work is dropped soon after a shutdown, whatever the other tasks of its runtime do.

use std::future::pending;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use crate::common::{TestResult, World, soon, until};
use tenure::Leadership;
use tokio_util::sync::CancellationToken;

/// After its last poll, the task of the work has yielded, and its worker runs another task first. Only the check of the
/// clock would wake it, which comes every 250 ms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measures time"]
async fn a_task_that_computes_does_not_delay_the_drop_of_work() -> TestResult {
    let _machine = crate::whole_machine().await;
    let world = World::start().await?;
    let election = world.session().await?.election("office");
    let mut delays = Vec::new();
    for _ in 0..9 {
        let shutdown = CancellationToken::new();
        let (computing, is_over) = mpsc::channel::<()>();
        let mut is_over = Some(is_over);
        let alive = CancellationToken::new();
        let dropped = alive.clone();
        let running = tokio::spawn(election.clone().run("", shutdown.clone(), move |term: Arc<Leadership>| {
            let (is_over, alive) = (is_over.take().expect("there is one term"), alive.clone().drop_guard());
            async move {
                let _alive = alive;
                term.ending().cancelled().await;
                tokio::spawn(async move { is_over.recv() });
                pending().await
            }
        }));
        until("it leads", async || election.term().is_some()).await;
        let begun = Instant::now();
        shutdown.cancel();
        soon("the work is dropped", dropped.cancelled()).await;
        delays.push(begun.elapsed());
        drop(computing);
        running.await??;
    }
    delays.sort();
    assert!(delays[4] < Duration::from_millis(50), "{delays:?}");
    Ok(())
}
