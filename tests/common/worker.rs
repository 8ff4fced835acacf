//! The runtime that `#[tokio::main]` builds on a machine with one CPU, and work that blocks its only worker.

use std::sync::{Arc, mpsc};

use tenure::{Leadership, Session};
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use super::soon;

/// A runtime with one worker. A task of another runtime may drop it.
pub(crate) struct OneWorker(Option<Runtime>);

/// A leader whose work blocks the worker until this is dropped.
pub(crate) struct BlockedLeader {
    pub(crate) term: Arc<Leadership>,
    pub(crate) ending: CancellationToken,
    _unblock: mpsc::Sender<()>,
}

impl OneWorker {
    pub(crate) fn start() -> Self {
        let mut builder = Builder::new_multi_thread();
        // With a size of its own, it starts whatever `RUST_MIN_STACK` says.
        builder.worker_threads(1).thread_stack_size(4 << 20);
        Self(Some(builder.enable_all().build().expect("a runtime")))
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.0.as_ref().expect("it runs").spawn(task)
    }

    pub(crate) async fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> T {
        soon("the task ends", self.spawn(task)).await.expect("it does not panic")
    }

    /// Blocks the worker until the result is dropped.
    pub(crate) async fn block(&self) -> mpsc::Sender<()> {
        let (began, begins) = tokio::sync::oneshot::channel();
        self.spawn(async move {
            let (unblock, unblocked) = mpsc::channel();
            drop(began.send(unblock));
            let _ = unblocked.recv();
        });
        soon("the task begins", begins).await.expect("it runs")
    }

    /// Spawns a `run` of the election `name`, and returns when its work has begun.
    pub(crate) async fn lead_and_block(&self, session: &Session, name: &str) -> BlockedLeader {
        let (began, mut leaders) = tokio::sync::mpsc::unbounded_channel();
        self.spawn(session.election(name).run("blocked", CancellationToken::new(), move |term| {
            let (_unblock, unblocked) = mpsc::channel();
            drop(began.send(BlockedLeader { ending: term.ending(), term, _unblock }));
            let _ = unblocked.recv();
            std::future::pending()
        }));
        soon("the work begins", leaders.recv()).await.expect("the call goes on")
    }

    /// Returns when the runtime has dropped its tasks.
    pub(crate) async fn shut_down(mut self) {
        let runtime = self.0.take();
        tokio::task::spawn_blocking(|| drop(runtime)).await.expect("it does not panic");
    }
}

impl Drop for OneWorker {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
