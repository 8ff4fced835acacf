//! Work that fails stops its thread with its own `ending` token, and awaits it. The hold lasts until the work returns.

use std::sync::Arc;

use futures_util::FutureExt as _;
use tenure::{Error, Grant, Leadership, ScheduledSlot, Session, Ticket, Viewer};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::common::{TestResult, World, on_etcd, soon};
use crate::stage::USUAL;

/// Work with a thread, as the guide describes it. It gets no grace period, so an `ending` that fires drops it at once.
struct Work {
    /// Lets the other part of the work fail.
    failure: CancellationToken,
    steps: mpsc::UnboundedSender<Step>,
}

/// A step of the thread. It blocks until the test drops this.
struct Step {
    /// The token that the work cancels.
    stop: CancellationToken,
    /// The token of another call of `ending`.
    other: CancellationToken,
    _finish: oneshot::Sender<()>,
}

impl Work {
    async fn run(&self, ending: impl Fn() -> CancellationToken) {
        let stop = ending();
        let other = ending();
        let steps = self.steps.clone();
        let stopped = stop.clone();
        let thread = spawn_blocking(move || {
            while !stopped.is_cancelled() && !steps.is_closed() {
                let (_finish, finished) = oneshot::channel();
                let _ = steps.send(Step { stop: stopped.clone(), other: other.clone(), _finish });
                let _ = finished.blocking_recv();
            }
        });
        self.failure.cancelled().await;
        stop.cancel();
        thread.await.expect("the thread does not panic");
    }
}

/// Lets the work of a `call` of `session` fail in a step of its thread, while a waiter is in the queue. The waiter has
/// to hold after that step, and not before. Then shuts the call down, and returns its output.
async fn fail_in_a_step<T, G: Grant>(
    session: &Session,
    call: impl AsyncFnOnce(&Work, CancellationToken) -> tenure::Result<T>,
    enqueue: impl Future<Output = tenure::Result<Ticket<G>>>,
) -> TestResult<T> {
    let (steps, mut begun) = mpsc::unbounded_channel();
    let work = Work { failure: CancellationToken::new(), steps };
    let shutdown = CancellationToken::new();
    let waiting = async {
        let step = soon("the thread begins", begun.recv()).await.expect("the work has the sender");
        let mut waiter = enqueue.await?;
        work.failure.cancel();
        soon("the work cancels its token", step.stop.cancelled()).await;
        // A release would reach etcd before these requests have their answers.
        session.mutex("another").lock().await?.unlock().await?;
        assert_eq!(waiter.position().await?, 1, "the hold has ended while the thread works");
        assert!(!step.other.is_cancelled(), "the token of another call is cancelled");

        drop(step);
        let _next = soon("the waiter holds", waiter.granted()).await?;
        shutdown.cancel();
        Ok::<_, Error>(())
    };
    let (output, ()) = tokio::try_join!(call(&work, shutdown.clone()), waiting)?;
    Ok(output)
}

#[tokio::test]
async fn a_leader_that_stops_and_awaits_its_thread_leads_until_it_returns() -> TestResult {
    on_etcd(async |world| {
        let session = world.session().await?;
        let call = async |work: &Work, shutdown| {
            session.election("e").run("first", shutdown, |term| work.run(move || term.ending())).await
        };
        let theirs = world.session().await?.election("e");
        fail_in_a_step(&session, call, theirs.enqueue("next")).await
    })
    .await
}

/// If the crate had fired `ending`, `try_run` would call the work again after an `Ok`.
#[tokio::test]
async fn try_run_returns_the_result_of_work_that_has_cancelled_its_own_token() -> TestResult {
    on_etcd(async |world| {
        let session = world.session().await?;
        let theirs = world.session().await?.election("e");
        for result in [Err("failed"), Ok(())] {
            let call = async |work: &Work, _| {
                let work = |term: Arc<Leadership>| work.run(move || term.ending()).map(|()| result);
                // Only the work can end this call.
                session.election("e").try_run("first", CancellationToken::new(), work).await
            };
            assert_eq!(soon("it returns", fail_in_a_step(&session, call, theirs.enqueue("next"))).await?, result);
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn work_that_stops_and_awaits_its_thread_keeps_its_partition_until_it_returns() -> TestResult {
    on_etcd(async |world| {
        let session = world.session().await?;
        let call = async |work: &Work, shutdown| {
            session.partitions("p", 1).run("first", shutdown, |partition| work.run(move || partition.ending())).await
        };
        // Another replica would wait for this lock only if the partition had to move, which fires `ending`.
        let theirs = world.session().await?.mutex("p/0");
        fail_in_a_step(&session, call, theirs.enqueue()).await
    })
    .await
}

/// The record of a job outlives its session, so this test does not check that etcd is empty afterwards.
#[tokio::test]
async fn work_that_stops_and_awaits_its_thread_keeps_its_slot_and_is_done_unless_it_fails() -> TestResult {
    let world = World::start().await?;
    let session = world.session().await?;
    for (name, result) in [("failed", Err("failed")), ("done", Ok(()))] {
        let call = async |work: &Work, shutdown| {
            let work = |slot: Arc<ScheduledSlot>| work.run(move || slot.ending()).map(|()| result);
            session.once(name).claim_every(USUAL.period)?.run(shutdown, work).await
        };
        let theirs = world.session().await?.mutex(name);
        fail_in_a_step(&session, call, theirs.enqueue()).await?;
        let status = Viewer::new(world.client()).job(name).await?.ok_or("the job has no status")?;
        assert_eq!(status.done().is_some(), result.is_ok(), "{status:?}");
    }
    Ok(())
}
