//! Keeps a task that blocks one worker of a tokio runtime from stopping the sessions.
//!
//! tokio lets two things wait for a worker that is blocked:
//!
//! 1. All timers and sockets, if that worker drove them while the others slept (tokio #4730). A [`Nudger`] wakes
//!    another.
//! 2. The task that this worker has woken or spawned last, in the blocking task or just before it.
//!    [`share_woken_task`] lets another worker take it.
//!
//! A `current_thread` runtime gets neither, so a paused clock stays deterministic. One worker alone needs no nudger,
//! but a [`spare`] thread.
//!
//! So it matters how a task is spawned:
//!
//! | way | where the task runs | for what |
//! |---|---|---|
//! | `Core::spawn` | on the spare thread, if there is one | what has to go on while a worker blocks |
//! | `Core::spawn_behind_caller` | on the user's runtime | what has to wait until the caller waits |
//! | `tokio::spawn` | where the present task runs | a helper of that task |
//! | `spawn` of a stored `Handle` | on that runtime | code that has no `Core`, and that any thread may call |
//!
//! With the first two, a panic ends the session, and the end of the user's runtime drops the task.

pub(crate) mod spare;

use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

use crate::sync::lock;

/// For so long at most, a blocked worker stops the timers and sockets of the others.
const NUDGE_INTERVAL: Duration = Duration::from_millis(100);

/// The name of the thread. Linux shows 15 characters of it.
const THREAD: &str = "tenure-nudger";

/// The thread runs while this is not empty. Only the thread removes entries.
static NUDGERS: Mutex<Vec<Weak<Nudger>>> = Mutex::new(Vec::new());

/// While this exists, a thread spawns an empty task in its runtime now and then. The worker that wakes up for it takes
/// over the timers and sockets, if nobody drives them. All nudgers share the thread, and it ends after the last of
/// them.
pub(crate) struct Nudger {
    runtime: Handle,
    last_nudge: Mutex<JoinHandle<()>>,
}

impl Nudger {
    /// Returns the nudger that the sessions of `runtime` share. Returns `None` if that has no second worker, or if the
    /// system allows no further thread.
    pub(crate) fn of(runtime: &Handle) -> Option<Arc<Self>> {
        if runtime.metrics().num_workers() == 1 {
            return None;
        }
        let mut nudgers = lock(&NUDGERS);
        if let Some(shared) =
            nudgers.iter().filter_map(Weak::upgrade).find(|nudger| nudger.runtime.id() == runtime.id())
        {
            return Some(shared);
        }
        if nudgers.is_empty() {
            let started = thread::Builder::new().name(THREAD.to_owned()).spawn(nudge_all);
            if let Err(error) = started {
                drop(nudgers);
                tracing::warn!(%error, "cannot start a thread: a task that blocks its worker can now stop the renewals");
                return None;
            }
        }
        let nudger = Arc::new(Self { runtime: runtime.clone(), last_nudge: runtime.spawn(async {}).into() });
        nudgers.push(Arc::downgrade(&nudger));
        Some(nudger)
    }
}

fn nudge_all() {
    loop {
        thread::sleep(NUDGE_INTERVAL);
        let mut nudgers = lock(&NUDGERS);
        nudgers.retain(|nudger| nudger.strong_count() > 0);
        if nudgers.is_empty() {
            return;
        }
        for nudger in nudgers.iter().filter_map(Weak::upgrade) {
            let mut nudge = lock(&nudger.last_nudge);
            // They would pile up in a runtime that hangs.
            if nudge.is_finished() {
                *nudge = nudger.runtime.spawn(async {});
            }
        }
    }
}

/// Lets other workers run the task that the present task has woken or spawned last. Call it before the caller's code
/// goes on.
///
/// tokio keeps that task in a slot from which no other worker steals. An empty task takes the slot.
pub(crate) fn share_woken_task() {
    if tokio::task::try_id().is_some()
        && !spare::IS_SPARE.get()
        && let Ok(runtime) = Handle::try_current()
        && runtime.runtime_flavor() == RuntimeFlavor::MultiThread
    {
        runtime.spawn(async {});
    }
}
