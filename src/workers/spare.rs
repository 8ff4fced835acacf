//! A thread that stands in for a second worker. With one CPU, tokio starts only one, and any task can block it.
//!
//! 1. Only a multi-threaded runtime with one worker gets it. If several workers hang, or a `current_thread` runtime
//!    does, the renewals have to stop.
//! 2. All such runtimes share one thread. It ends when nobody has it any more, and its last task has ended.
//! 3. A task that is [lent](SpareThread::spawn_for) to it still ends with its own runtime. Only the worker drops a
//!    runtime's tasks, so the renewals also [watch](until_abandoned) for a shutdown while it hangs.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::task::Poll;
use std::time::Duration;
use std::{io, process, thread};

use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::sync::lock;

/// The name of the thread. Linux shows 15 characters of it.
const THREAD: &str = "tenure-spare";

/// How often the thread checks whether it is still needed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The thread runs while this is set.
static RUNNING: Mutex<Option<SpareThread>> = Mutex::new(None);

/// Keeps the thread running.
#[derive(Clone)]
pub(crate) struct SpareThread {
    runtime: Arc<Handle>,
    /// The child of a `fork` has no such thread.
    process: u32,
}

impl SpareThread {
    /// Returns `None` if `runtime` needs none, or if the system allows no further thread.
    pub(crate) fn of(runtime: &Handle) -> Option<Self> {
        static HAS_WARNED: AtomicBool = AtomicBool::new(false);
        if runtime.runtime_flavor() != RuntimeFlavor::MultiThread || runtime.metrics().num_workers() > 1 {
            return None;
        }
        let spare = Self::shared();
        let has_warned = HAS_WARNED.swap(spare.is_err(), Ordering::Relaxed);
        if let Err(error) = &spare
            && !has_warned
        {
            tracing::warn!(%error, "cannot start a thread: a task that blocks its worker can now stop the renewals");
        }
        spare.ok()
    }

    fn shared() -> io::Result<Self> {
        let mut running = lock(&RUNNING);
        if let Some(spare) = running.as_ref().filter(|spare| spare.process == process::id()) {
            return Ok(spare.clone());
        }
        // The thread comes first, because tokio panics if a task drops a runtime.
        let (give, given) = mpsc::channel();
        thread::Builder::new().name(THREAD.to_owned()).spawn(move || given.recv().map(serve))?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let spare = Self { runtime: runtime.handle().clone().into(), process: process::id() };
        give.send(runtime).expect("the thread waits for it");
        Ok(running.insert(spare).clone())
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Runs `task` on this thread. The shutdown of `owner` drops it, as it drops its own tasks.
    pub(crate) fn spawn_for(&self, owner: &Handle, task: BoxFuture<'static, ()>) {
        let lent = LentTask { task: Arc::new(Some(task).into()), over: CancellationToken::new() };
        // The owner comes first. If it is shutting down, the task must not begin.
        owner.spawn(lent.clone().keep());
        self.runtime.spawn(lent.run());
    }
}

fn serve(runtime: Runtime) {
    runtime.block_on(async {
        loop {
            sleep(IDLE_CHECK_INTERVAL).await;
            let mut running = lock(&RUNNING);
            let is_unused = running.as_ref().is_some_and(|spare| Arc::strong_count(&spare.runtime) == 1);
            // A stream of the user's can outlive its client, and needs the tasks of the connection.
            if is_unused && runtime.metrics().num_alive_tasks() == 0 {
                *running = None;
                return;
            }
        }
    });
}

/// A task that two runtimes have. It is dropped with the first clone.
#[derive(Clone)]
struct LentTask {
    task: Arc<Mutex<Option<BoxFuture<'static, ()>>>>,
    over: CancellationToken,
}

impl LentTask {
    async fn keep(self) {
        self.over.cancelled().await;
    }

    async fn run(self) {
        let task =
            poll_fn(|context| lock(&self.task).as_mut().map_or(Poll::Ready(()), |task| task.poll_unpin(context)));
        self.over.run_until_cancelled(task).await;
    }
}

impl Drop for LentTask {
    fn drop(&mut self) {
        // Under the mutex, so that the owner's shutdown does not return before the task is dropped.
        *lock(&self.task) = None;
        self.over.cancel();
    }
}

/// Returns whether `runtime` is dropping its tasks, or has done so.
pub(crate) fn is_shutting_down(runtime: &Handle) -> bool {
    runtime.spawn(async {}).now_or_never().is_some_and(|ended| ended.is_err())
}

/// Completes when `runtime` was shut down while its worker hangs, two intervals later at most.
pub(crate) async fn until_abandoned(runtime: &Handle, interval: Duration) {
    loop {
        sleep(interval).await;
        let mut turn = runtime.spawn(async {});
        while timeout(interval, &mut turn).await.is_err() {
            // The pool of blocking threads closes without the worker.
            if runtime.spawn_blocking(|| {}).now_or_never().is_some_and(|ended| ended.is_err()) {
                return;
            }
        }
    }
}

/// Begins `work` on a thread that may block.
///
/// The spare thread does without tokio's pool, which panics if the system refuses its first thread.
pub(crate) fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BoxFuture<'static, io::Result<T>> {
    if thread::current().name() != Some(THREAD) {
        return spawn_blocking(work).map_err(io::Error::other).boxed();
    }
    let (finish, finished) = oneshot::channel();
    let runtime = Handle::current();
    let started = thread::Builder::new().spawn(move || {
        let _entered = runtime.enter();
        let _ = finish.send(work());
    });
    async move {
        started?;
        finished.await.map_err(|_| io::Error::other("a thread has panicked"))
    }
    .boxed()
}
