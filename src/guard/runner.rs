//! The one way to run a caller's work under a hold. `with`, jobs, elections and partitions differ only in how they get
//! the next hold. `tests/promises/` checks every call against these rules:
//!
//! 1. Work begins only while renewals are acknowledged.
//! 2. If the hold is lost, the work is dropped at once, and is never polled again.
//! 3. If the work has to stop for another reason, its `ending` fires, and it is dropped after the grace period. However
//!    short that is, the work is polled in it, unless it waits for its turn behind work that takes time.
//! 4. Work that gets no `ending` cannot be told anything. It goes on in jeopardy, and its caller judges its output.
//! 5. What can end the work is polled before the work, and outside tokio's budget. Busy work uses up that budget.
//! 6. A panic ends only the work.
//! 7. `ending` fires without the task of the work, which may compute or block its thread.

use std::any::Any;
use std::future::{Future, pending, poll_fn, ready};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::{Pin, pin};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Either, join, join_all, select};
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::turns::Turns;
use super::{Guard, Lost, any};
use crate::error::{Error, Loss, Result};
use crate::workers::share_woken_task;

/// For so long after `ending`, work may wait for its turn even without a grace period. On a paused clock that covers
/// any number of turns. On a real one, many busy partitions must not delay each other's end.
const LAST_TURN_TIMEOUT: Duration = Duration::from_millis(1);

/// How work has ended.
pub(crate) enum WorkEnd<T> {
    /// It returned by itself.
    Finished(T),
    /// It returned after it was told to end.
    Heeded(T),
    /// The hold was lost, or the grace period was over. The work may not even have begun.
    Dropped,
    Panicked(Panic),
}

impl<T> WorkEnd<T> {
    pub(crate) fn map<U>(self, change: impl FnOnce(T) -> U) -> WorkEnd<U> {
        match self {
            Self::Finished(output) => WorkEnd::Finished(change(output)),
            Self::Heeded(output) => WorkEnd::Heeded(change(output)),
            Self::Dropped => WorkEnd::Dropped,
            Self::Panicked(panic) => WorkEnd::Panicked(panic),
        }
    }
}

/// What a panic has left.
pub(crate) struct Panic(Box<dyn Any + Send>);

impl Panic {
    pub(crate) fn message(&self) -> String {
        let literal = self.0.downcast_ref::<&str>().copied();
        let formatted = self.0.downcast_ref::<String>().map(String::as_str);
        literal.or(formatted).unwrap_or("a panic without a message").to_owned()
    }
}

/// Runs work under one or several holds. Dropping it releases them in the background, even if the work has passed its
/// handle to a task that still runs.
pub(crate) struct Runner<'a> {
    /// Never empty, and all of one session.
    guards: &'a [Guard],
    stop: Stop<'a>,
    grace: Duration,
    turns: Option<&'a Turns>,
    on_trouble: Option<Arc<dyn Fn() + Send + Sync>>,
}

/// What begins the grace period of the work.
#[derive(Clone, Copy)]
enum Stop<'a> {
    Never,
    /// The work does not know this token.
    Shutdown(&'a CancellationToken),
    Ending(&'a CancellationToken),
}

impl<'a> Runner<'a> {
    pub(crate) fn under(guard: &'a Guard) -> Self {
        Self::under_all(slice::from_ref(guard))
    }

    pub(crate) fn under_all(guards: &'a [Guard]) -> Self {
        Self { guards, stop: Stop::Never, grace: Duration::ZERO, turns: None, on_trouble: None }
    }

    /// Sets the token that tells the work to end, and begins the grace period. The runner cancels it in jeopardy and at
    /// a loss. Make it a child of the shutdown token: then no work sees the shutdown before its `ending` has fired.
    pub(crate) fn ending(mut self, ending: &'a CancellationToken) -> Self {
        self.stop = Stop::Ending(ending);
        self
    }

    /// Sets what the runner calls just before it fires `ending` for jeopardy or the end of a hold. If `ending` has
    /// fired before, there is no call.
    pub(crate) fn on_trouble(mut self, note: impl Fn() + Send + Sync + 'static) -> Self {
        self.on_trouble = Some(Arc::new(note));
        self
    }

    /// Sets the token that begins the grace period of work without an `ending`.
    pub(crate) fn until(mut self, shutdown: &'a CancellationToken) -> Self {
        self.stop = Stop::Shutdown(shutdown);
        self
    }

    pub(crate) fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets the turns that the work takes. A grace period of zero waits a moment for its turn.
    pub(crate) fn turns(mut self, turns: &'a Turns) -> Self {
        self.turns = Some(turns);
        self
    }

    /// Runs `work`. When this returns, the work is dropped and its `ending` has fired. Call the user's closure inside
    /// of `work`, so that the rules cover that call, too.
    ///
    /// The caller boxes the work. Each future that took it by value would carry a copy, and add to the depth of the
    /// user's types, which rustc limits.
    pub(crate) async fn run<F: Future>(&self, work: Pin<Box<F>>) -> WorkEnd<F::Output> {
        let ending = if let Stop::Ending(ending) = self.stop { Some(ending) } else { None };
        let _ending = ending.map(|ending| ending.clone().drop_guard());
        let work = AssertUnwindSafe(work).catch_unwind();
        let running = async {
            let safe = pin!(unconstrained(self.guards[0].session.core().safe()));
            unless(self.stopped(), safe).await?;
            if let Some(ending) = ending {
                self.fire_in_trouble(ending.clone());
            }
            Some(match unless(self.grace_period(), work).await? {
                Ok(output) if ending.is_some_and(|ending| self.has_to_end(ending)) => WorkEnd::Heeded(output),
                Ok(output) => WorkEnd::Finished(output),
                Err(panic) => WorkEnd::Panicked(Panic(panic)),
            })
        };
        while_held(self.guards, running).await.flatten().unwrap_or(WorkEnd::Dropped)
    }

    /// Runs work that only a loss can stop, and returns its output. A panic goes on after the holds are released.
    pub(crate) async fn complete<F: Future>(&self, work: Pin<Box<F>>) -> Result<F::Output> {
        // No arm awaits, since the output need not be `Send`.
        let panic = match self.run(work).await {
            WorkEnd::Finished(output) | WorkEnd::Heeded(output) => return Ok(output),
            WorkEnd::Dropped => None,
            WorkEnd::Panicked(panic) => Some(panic),
        };
        let Some(panic) = panic else { return Err(Lost::of(self.guards).await.into()) };
        // The panic may end the runtime, and with it a release in the background.
        let _ = self.release().await;
        resume_unwind(panic.0)
    }

    /// Does the same, and releases the holds: all that `with` does once it has them.
    pub(crate) async fn with<F: Future>(self, work: Pin<Box<F>>) -> Result<F::Output> {
        let output = self.complete(work).await?;
        self.release().await?;
        Ok(output)
    }

    /// Releases the holds after the work, and waits for etcd until the present deadline at most. Fails only if a hold
    /// had ended before.
    pub(crate) async fn release(&self) -> Result<()> {
        let release = |guard| release(guard, ready(()));
        unconstrained(join_all(self.guards.iter().map(release))).await.into_iter().collect()
    }

    /// Does the same for one hold, after a `preparation` that counts as a part of the release.
    pub(crate) async fn release_after(&self, preparation: impl Future<Output = ()>) -> Result<()> {
        assert_eq!(self.guards.len(), 1);
        unconstrained(release(&self.guards[0], preparation)).await
    }

    /// Starts the task that fires `ending` if renewals fail or a hold ends. The task ends when `ending` has fired.
    fn fire_in_trouble(&self, ending: CancellationToken) {
        let session = &self.guards[0].session;
        let health = session.health();
        let ended = any_ended(self.guards);
        let on_trouble = self.on_trouble.clone();
        session.core().spawn(async move {
            tokio::select! {
                () = ending.cancelled() => {}
                () = ended => {}
                _ = health.wait_for(|health| !health.is_safe()) => {}
            }
            if let Some(note) = on_trouble.filter(|_| !ending.is_cancelled()) {
                note();
            }
            ending.cancel();
        });
        share_woken_task();
    }

    /// Work that watches the health can see the jeopardy before its `ending` has fired.
    fn has_to_end(&self, ending: &CancellationToken) -> bool {
        ending.is_cancelled() || !self.guards[0].session.health().get().is_safe()
    }

    async fn stopped(&self) {
        match self.stop {
            Stop::Shutdown(stop) | Stop::Ending(stop) => stop.cancelled().await,
            Stop::Never => pending().await,
        }
    }

    /// Completes when the time of running work is up.
    async fn grace_period(&self) {
        self.stopped().await;
        // The work is polled meanwhile. A timer cannot ensure that: on a paused clock, one of zero is over at once, and
        // any other never ends beside busy work.
        let last_poll = async {
            yield_now().await;
            if let Some(turns) = self.turns {
                let _ = timeout(LAST_TURN_TIMEOUT, turns.round()).await;
            }
        };
        // A task that has yielded waits for its worker, which may run a blocking task next. The timer wakes it anyway.
        join(last_poll, sleep(self.grace)).await;
    }
}

impl Drop for Runner<'_> {
    fn drop(&mut self) {
        for guard in self.guards {
            guard.abandon();
        }
    }
}

async fn release(guard: &Guard, preparation: impl Future<Output = ()>) -> Result<()> {
    const UNCONFIRMED: &str = "etcd has not confirmed a release: the key may stay until its lease expires";
    let confirmed = timeout(guard.deadline().remaining(), preparation.then(|()| guard.release()));
    let confirmed = confirmed.map(|confirmed| match confirmed {
        // The session revokes its lease, and warns by itself if that fails.
        Ok(Err(Error::Lost(Loss::Closed))) => Ok(()),
        Ok(answer) => answer,
        // The lease may well have been renewed meanwhile.
        Err(_) => {
            tracing::warn!(name = guard.name(), token = %guard.token(), "{UNCONFIRMED}");
            Ok(())
        }
    });
    after_work(guard, confirmed, UNCONFIRMED).await
}

/// Awaits the `request` that follows work which has just ended. If the hold has outlasted the work, the work's output
/// counts even without an answer of etcd: this then logs `unconfirmed`, and succeeds.
pub(crate) async fn after_work(
    guard: &Guard,
    request: impl Future<Output = Result<()>>,
    unconfirmed: &str,
) -> Result<()> {
    if !guard.is_valid() {
        return Err(guard.lost().await.into());
    }
    match request.await {
        // The session decides these by itself, so they came after the work. The other reasons are etcd's word.
        Err(Error::Lost(loss @ (Loss::Expired | Loss::Refused | Loss::Closed))) => {
            tracing::warn!(name = guard.name(), token = %guard.token(), %loss, "{unconfirmed}");
            Ok(())
        }
        answer => answer,
    }
}

/// Runs `future` until it completes, or one of the holds ends. Closing the session waits until `future` is dropped.
pub(crate) async fn while_held<F: Future>(guards: &[Guard], future: F) -> Option<F::Output> {
    let _running = guards[0].session.core().runs.token();
    let mut future = pin!(future);
    let future = poll_fn(|context| {
        // The work may block in any poll, and the worker may just have woken a task of the session.
        share_woken_task();
        future.as_mut().poll(context)
    });
    unless(any_ended(guards), future).await
}

/// Completes when one of the holds has ended. That is known before its reason.
pub(crate) fn any_ended(guards: &[Guard]) -> impl Future<Output = ()> + Send + use<> {
    any(guards.iter().map(|guard| Box::pin(guard.ended())).collect())
}

/// Runs `future` unless `watched` completes first. This is no `select!`, which polls nothing once the budget is used
/// up.
async fn unless<F: Future + Unpin>(watched: impl Future<Output = ()>, future: F) -> Option<F::Output> {
    match select(pin!(unconstrained(watched)), future).await {
        Either::Left(_) => None,
        Either::Right((output, _)) => Some(output),
    }
}
