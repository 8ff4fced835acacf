//! The latest outcome of something that can fail or hang: a look-up of a name, a read of files.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, Shared};
use tokio::time::timeout;

use crate::sync::lock;

/// How long to wait if there is an earlier outcome to fall back on.
const WITH_EARLIER: Duration = Duration::from_secs(1);

/// How long to wait if there is none.
const WITHOUT: Duration = Duration::from_secs(5);

/// Runs one attempt at a time, since each one that hangs takes a thread, and keeps the last success.
pub(super) struct Latest<T, E> {
    state: Mutex<State<T, E>>,
}

struct State<T, E> {
    last: Option<T>,
    under_way: Option<Attempt<T, E>>,
}

type Attempt<T, E> = Shared<BoxFuture<'static, Result<T, Arc<E>>>>;

/// An outcome of now, or the last success if there is none now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome<T> {
    New(T),
    Earlier(T),
}

impl<T, E> Default for Latest<T, E> {
    fn default() -> Self {
        Self { state: Mutex::new(State { last: None, under_way: None }) }
    }
}

impl<T, E> Latest<T, E>
where
    T: Clone + Send + Sync + 'static,
    E: From<io::Error> + Send + Sync + 'static,
{
    pub(super) fn last(&self) -> Option<T> {
        self.state().last.clone()
    }

    /// Waits for the attempt that is under way, or for a new one. Returns an error only if there was never a success.
    pub(super) async fn get<F>(&self, attempt: impl FnOnce() -> F) -> Result<Outcome<T>, Arc<E>>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let limit = if self.last().is_some() { WITH_EARLIER } else { WITHOUT };
        let found = timeout(limit, self.under_way(attempt)).await;
        let found = found.unwrap_or_else(|_| Err(Arc::new(io::Error::from(io::ErrorKind::TimedOut).into())));
        let mut state = self.state();
        match found {
            Ok(value) => {
                state.last = Some(value.clone());
                Ok(Outcome::New(value))
            }
            Err(error) => state.last.clone().map(Outcome::Earlier).ok_or(error),
        }
    }

    fn under_way<F>(&self, attempt: impl FnOnce() -> F) -> Attempt<T, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut state = self.state();
        // One that has ended may have seen what was true long ago.
        if let Some(attempt) = state.under_way.as_ref().filter(|attempt| (*attempt).clone().now_or_never().is_none()) {
            return attempt.clone();
        }
        // In a task of its own, so that it goes on if its caller gives up.
        let attempt = tokio::spawn(attempt());
        let attempt = async move { attempt.await.unwrap_or_else(|error| Err(io::Error::other(error).into())) };
        state.under_way.insert(attempt.map(|found| found.map_err(Arc::new)).boxed().shared()).clone()
    }

    fn state(&self) -> MutexGuard<'_, State<T, E>> {
        lock(&self.state)
    }
}
