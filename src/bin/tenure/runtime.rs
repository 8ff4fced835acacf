//! Starts the runtime. If the system refuses a thread, this is an error. tokio's own start would panic.

use std::future::pending;
use std::panic::{self, AssertUnwindSafe};
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::runtime::{Builder, Handle};

use crate::failure::{Failure, OTHER};

/// Starts one thread for tasks, such as those of the session, and one for calls that block. Both stay until the process
/// ends: the command may use up all others that are allowed, and nobody waits for a blocked call at the end.
pub(crate) fn start() -> Result<Handle, Failure> {
    let runtime = Builder::new_current_thread().enable_all().thread_keep_alive(Duration::MAX).build()?;
    let handle = runtime.handle().clone();
    let started = thread::Builder::new().name("session".into()).spawn(move || {
        unblock_job_signals();
        runtime.block_on(pending::<()>());
    });
    started.map_err(|error| Failure::new(OTHER, format_args!("cannot start a thread: {error}")))?;

    // Only the first call of `spawn_blocking` can panic. Later ones wait for the thread that it has started.
    let hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let started = panic::catch_unwind(AssertUnwindSafe(|| handle.spawn_blocking(|| {})));
    panic::set_hook(hook);
    started.map_err(|_| Failure::new(OTHER, "cannot start a thread: the system allows no more"))?;
    Ok(handle)
}

/// Lets this thread receive the signals that say that the command has ended or stopped, and that it has to continue.
/// The parent may have left them blocked. The main thread keeps its mask, because the command inherits that.
fn unblock_job_signals() {
    (Signal::SIGCHLD | Signal::SIGCONT).thread_unblock().expect("the set and the operation are valid");
}
