//! The latest outcome of something that can fail or hang: a look-up of a name, a read of files.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, Shared};
use tokio::time::{Instant, timeout};

use crate::sync::lock;

/// How long to wait if there is an earlier outcome to fall back on.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait if there is none.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// For so long, an outcome says something about now. If nobody was waiting when an attempt ended, the next caller
/// within this time gets its outcome.
const OUTCOME_RETENTION: Duration = Duration::from_secs(10);

/// Runs one attempt at a time, since each one that hangs takes a thread, and keeps the last success.
pub(crate) struct LastGood<T, E> {
    state: Mutex<State<T, E>>,
}

struct State<T, E> {
    /// The last success, and when it came.
    last: Option<(T, Instant)>,
    /// It is under way, or nobody has got its outcome yet.
    attempt: Option<Attempt<T, E>>,
}

/// Returns the outcome, and when it came.
type Attempt<T, E> = Shared<BoxFuture<'static, (Result<T, Arc<E>>, Instant)>>;

/// An outcome of now, or the last success if there is none now.
#[derive(Debug)]
pub(crate) enum Outcome<T, E = io::Error> {
    New(T),
    /// With the reason why there is none now.
    Earlier(T, Arc<E>),
}

/// What the last success is worth to a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Earlier {
    Usable,
    Useless,
}

impl<T, E> Default for LastGood<T, E> {
    fn default() -> Self {
        Self { state: Mutex::new(State { last: None, attempt: None }) }
    }
}

impl<T, E> LastGood<T, E>
where
    T: Clone + Send + Sync + 'static,
    E: From<io::Error> + Send + Sync + 'static,
{
    pub(crate) fn last(&self) -> Option<T> {
        self.state().last.clone().map(|(value, _)| value)
    }

    /// Returns the last success, unless it is too old to say anything about now.
    pub(crate) fn recent(&self) -> Option<T> {
        let (value, at) = self.state().last.clone()?;
        (at.elapsed() < OUTCOME_RETENTION).then_some(value)
    }

    /// Waits for the outcome of the present attempt, or of a new one. Returns an error only if there is no success to
    /// use. `what` says what takes too long.
    pub(crate) async fn get<F>(
        &self,
        what: &str,
        earlier: Earlier,
        begin: impl FnOnce() -> F,
    ) -> Result<Outcome<T, E>, Arc<E>>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let last = self.last().filter(|_| earlier == Earlier::Usable);
        let limit = if last.is_some() { REFRESH_TIMEOUT } else { FIRST_ATTEMPT_TIMEOUT };
        let found = match timeout(limit, self.attempt(begin)).await {
            Ok((found, at)) => self.take(found, at),
            Err(_) => Err(Arc::new(io::Error::new(io::ErrorKind::TimedOut, TooLong(what.to_owned(), limit)).into())),
        };
        match (found, last) {
            (Ok(value), _) => Ok(Outcome::New(value)),
            (Err(error), Some(last)) => Ok(Outcome::Earlier(last, error)),
            (Err(error), None) => Err(error),
        }
    }

    /// Waits for as long as it takes, and leaves the outcome to the next [`get`](Self::get). Returns whether it is a
    /// success.
    pub(crate) async fn prepare<F>(&self, begin: impl FnOnce() -> F) -> bool
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        self.attempt(begin).await.0.is_ok()
    }

    fn take(&self, found: Result<T, Arc<E>>, at: Instant) -> Result<T, Arc<E>> {
        let mut state = self.state();
        state.attempt.take_if(|attempt| attempt.peek().is_some());
        if let Ok(value) = &found {
            state.last = Some((value.clone(), at));
        }
        found
    }

    fn attempt<F>(&self, begin: impl FnOnce() -> F) -> Attempt<T, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut state = self.state();
        if let Some(attempt) = state.attempt.clone() {
            return attempt;
        }
        // In a task of its own, so that it goes on if its caller gives up.
        let task = tokio::spawn(begin().map(|found| (found.map_err(Arc::new), Instant::now())));
        let failed = |error| (Err(Arc::new(io::Error::other(error).into())), Instant::now());
        state.attempt.insert(task.map(move |ended| ended.unwrap_or_else(failed)).boxed().shared()).clone()
    }

    /// First drops an outcome that nobody has got in time. It says nothing about now, but can be the last success.
    fn state(&self) -> MutexGuard<'_, State<T, E>> {
        let mut state = lock(&self.state);
        if let Some((found, at)) = state.attempt.clone().and_then(FutureExt::now_or_never)
            && at.elapsed() >= OUTCOME_RETENTION
        {
            state.attempt = None;
            if let Ok(value) = found {
                state.last = Some((value, at));
            }
        }
        state
    }
}

/// What has not ended within its time limit, and that limit.
#[derive(Debug, thiserror::Error)]
#[error("{0} takes longer than {1:?}")]
pub(crate) struct TooLong(pub(crate) String, pub(crate) Duration);
