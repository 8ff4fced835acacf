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

/// When the work itself has cancelled the token.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OwnShutdown {
    InLastPoll,
    InEarlierPoll,
    Never,
}

/// Awaits `work`, and notices whether it cancels `token`.
pub(crate) async fn notice<F: Future>(token: &CancellationToken, work: F) -> (F::Output, OwnShutdown) {
    let canceller = Arc::new(Canceller::default());
    let mut cancelled = pin!(token.cancelled());
    let _ = cancelled.as_mut().poll(&mut Context::from_waker(&Waker::from(canceller.clone())));
    let mut work = pin!(work);
    let mut own = OwnShutdown::Never;
    poll_fn(|context| {
        let was_told = token.is_cancelled();
        let polled = work.as_mut().poll(context);
        let has_cancelled = !was_told && canceller.0.get() == Some(&thread::current().id());
        own = match own {
            OwnShutdown::Never if has_cancelled => OwnShutdown::InLastPoll,
            OwnShutdown::Never => OwnShutdown::Never,
            OwnShutdown::InLastPoll | OwnShutdown::InEarlierPoll => OwnShutdown::InEarlierPoll,
        };
        polled.map(|output| (output, own))
    })
    .await
}
