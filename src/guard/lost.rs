//! The end of a hold as a future.

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use super::{Guard, Hold};
use crate::error::Loss;

/// Returns the output of the first future that completes. Never completes if there are none.
pub(crate) async fn any<F: Future + Unpin>(mut futures: Vec<F>) -> F::Output {
    poll_fn(|context| {
        let ready = futures.iter_mut().map(|future| Pin::new(future).poll(context)).find(Poll::is_ready);
        ready.unwrap_or(Poll::Pending)
    })
    .await
}

/// Completes when a hold has ended, or one of several, and returns the reason. Returned by [`Guard::lost`] and
/// [`MultiGuard::lost`](crate::MultiGuard::lost).
#[must_use = "a future does nothing unless it is polled"]
pub struct Lost {
    holds: Vec<Arc<Hold>>,
    waiting: Option<Pin<Box<dyn Future<Output = Loss> + Send + Sync>>>,
}

impl Lost {
    pub(crate) fn of(guards: &[Guard]) -> Self {
        Self { holds: guards.iter().map(|guard| guard.hold.clone()).collect(), waiting: None }
    }
}

impl Future for Lost {
    type Output = Loss;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Loss> {
        let Self { holds, waiting } = &mut *self;
        let waiting = waiting.get_or_insert_with(|| {
            let lost = |hold: Arc<Hold>| Box::pin(async move { hold.place.lost().await });
            Box::pin(any(holds.iter().cloned().map(lost).collect()))
        });
        waiting.as_mut().poll(context)
    }
}

impl Clone for Lost {
    fn clone(&self) -> Self {
        Self { holds: self.holds.clone(), waiting: None }
    }
}

impl fmt::Debug for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.holds.iter().map(|hold| hold.place.lock_request.name.as_str()).collect();
        f.debug_struct("Lost").field("names", &names).finish_non_exhaustive()
    }
}
