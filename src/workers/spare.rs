//! A thread that stands in for a second worker. With one CPU, tokio starts only one, and any task can block it.
//!
//! 1. Only a multi-threaded runtime with one worker gets it. If several workers hang, or a `current_thread` runtime
//!    does, the renewals have to stop.
//! 2. All such runtimes share one thread. It ends when nobody has it any more, and its last task has ended.
//! 3. A task that is [lent](SpareThread::spawn_for) to it still ends with its own runtime. Only the worker drops a
//!    runtime's tasks, so the renewals also look for a [shutdown while it hangs](is_abandoned).
//! 4. It is the worker of a multi-threaded runtime, since the user's subscriber runs there, and may call
//!    `block_in_place`.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use std::{io, process, thread};

use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::sync::lock;

/// The name of the thread. Linux shows 15 characters of it.
const THREAD: &str = "tenure-spare";

/// How often the thread checks whether it is still needed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The thread runs while this is set.
static RUNNING: Mutex<Option<SpareThread>> = Mutex::new(None);

thread_local! {
    pub(super) static IS_SPARE: Cell<bool> = const { Cell::new(false) };
}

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
        let runtime = start()?;
        let spare = Self { runtime: runtime.handle().clone().into(), process: process::id() };
        spare.runtime.spawn(end_when_unused(runtime));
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

fn start() -> io::Result<Runtime> {
    // tokio panics if the system refuses its worker, and a panic may abort the process. So another thread tries first.
    let _ = thread::Builder::new().spawn(|| {})?.join();
    let build = || {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name(THREAD).on_thread_start(|| IS_SPARE.set(true));
        // After `block_in_place`, the thread that is no longer the worker has nothing to wait for.
        builder.thread_keep_alive(Duration::ZERO).enable_all().build()
    };
    catch_unwind(build).unwrap_or_else(|_| Err(io::Error::other("the system allows no more")))
}

async fn end_when_unused(runtime: Runtime) {
    loop {
        sleep(IDLE_CHECK_INTERVAL).await;
        let mut running = lock(&RUNNING);
        let is_unused = running.as_ref().is_some_and(|spare| Arc::strong_count(&spare.runtime) == 1);
        // A stream of the user's can outlive its client, and needs the tasks of the connection.
        if is_unused && runtime.metrics().num_alive_tasks() == 1 {
            *running = None;
            return runtime.shutdown_background();
        }
    }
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

/// Returns whether `runtime` was shut down, even if its worker hangs: the pool of blocking threads closes without it.
pub(crate) fn is_abandoned(runtime: &Handle) -> bool {
    runtime.spawn_blocking(|| {}).now_or_never().is_some_and(|ended| ended.is_err())
}

/// Begins `work` on a thread that may block.
///
/// The spare thread does without tokio's pool, where the work would wait for ever if the system refuses a thread.
pub(crate) fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BoxFuture<'static, io::Result<T>> {
    if !IS_SPARE.get() {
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
