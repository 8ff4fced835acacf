//! Tells work that asks for the shutdown itself from work that a shutdown has broken off.
//!
//! A token wakes its waiters on the thread that cancels it, and during a poll, only the work runs on that thread.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};

use tokio_util::sync::CancellationToken;

/// The thread that has cancelled a token.
#[derive(Default)]
struct Canceller(OnceLock<ThreadId>);

impl Wake for Canceller {
    fn wake(self: Arc<Self>) {
        let _ = self.0.set(thread::current().id());
    }
}

/// Whether the work itself has cancelled its `ending` just before it returned.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OwnShutdown {
    InLastPoll,
    NotInLastPoll,
}

/// Awaits `work`, and notices whether it cancels `ending`.
pub(crate) async fn notice<F: Future>(ending: &CancellationToken, work: F) -> (F::Output, OwnShutdown) {
    let canceller = Arc::new(Canceller::default());
    let mut cancelled = pin!(ending.cancelled());
    let _ = cancelled.as_mut().poll(&mut Context::from_waker(&Waker::from(canceller.clone())));
    let mut work = pin!(work);
    poll_fn(|context| {
        let was_told = ending.is_cancelled();
        let polled = work.as_mut().poll(context);
        let has_cancelled = !was_told && canceller.0.get() == Some(&thread::current().id());
        let own = if has_cancelled { OwnShutdown::InLastPoll } else { OwnShutdown::NotInLastPoll };
        polled.map(|output| (output, own))
    })
    .await
}
