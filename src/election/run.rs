//! Leading for as long as a service lives.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::shared::Shared;
use super::{Election, Leadership};
use crate::error::{Error, Loss, Result};
use crate::retry;

/// How the work of a term ended.
enum Work<T> {
    /// It was dropped: the term was lost, or the work did not end within the grace period.
    Dropped,
    /// It returned by itself.
    Finished(T),
    /// It returned after `ending` had fired.
    Heeded(T),
    Panicked(String),
}

impl Election {
    /// Returns the present term if a [`run`](Self::run) or [`try_run`](Self::try_run) on this handle or a clone leads,
    /// and `None` otherwise.
    ///
    /// Use it to answer "am I the leader?". [`role`](Self::role) also tells you about changes.
    #[must_use]
    pub fn term(&self) -> Option<Arc<Leadership>> {
        self.shared.term.borrow().upgrade().filter(|term| term.is_valid())
    }

    /// Sets how long the work of a [`run`](Self::run) may continue after [`ending`](Leadership::ending) has fired. The
    /// default is 0: `run` drops the work at once. Set a longer time if the work has to save its state.
    ///
    /// The work never continues after the deadline of the lease.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Campaigns, leads, and campaigns again, until `shutdown` is cancelled.
    ///
    /// For each term, `run` calls `work`, and drives the future that it returns. The term ends in one of these ways:
    ///
    /// - **At shutdown, if renewals fail, after [`step_down`](Self::step_down), and for a higher
    ///   [`priority`](Self::priority)**, [`ending`](Leadership::ending) fires. `run` drops the work after the
    ///   [`grace`](Self::grace) period, and at the deadline at the latest. Then it resigns.
    /// - **If the leadership is lost**, `run` drops the work at once.
    /// - **If the work returns**, `run` resigns and campaigns again, behind the other candidates.
    ///
    /// If renewals fail when this replica is elected, `run` keeps the term, and calls `work` when they are acknowledged again.
    ///
    /// The next leader starts after your work has been dropped. Tasks that your work has spawned are not dropped:
    /// they have to watch `ending` themselves.
    ///
    /// After a term that was shorter than the session's TTL, `run` pauses before it campaigns again. The pauses double
    /// from 10 ms up to the TTL, until a term lasts that long. A random part of up to the same length is added to each.
    /// During a pause, this replica is no candidate. If your work can fail, or is finished at some point, use
    /// [`try_run`](Self::try_run).
    ///
    /// # Examples
    ///
    /// The work may borrow what it needs. If it has to own something, as in a spawned task, clone that for each term. An
    /// `async move |term|` closure that captures does not compile here: it "does not implement `FnMut`".
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let etcd = tenure::testing::Etcd::start().await?;
    /// # let election = tenure::Session::open(etcd.client().await?).await?.election("scheduler");
    /// # let shutdown = tokio_util::sync::CancellationToken::new();
    /// # let state = std::sync::Arc::new(shutdown.clone());
    /// # async fn lead(state: &tokio_util::sync::CancellationToken, _: std::sync::Arc<tenure::Leadership>) { state.cancel() }
    /// // Borrows `state`.
    /// election.clone().run("10.0.0.7:8080", shutdown.clone(), |term| lead(&state, term)).await?;
    ///
    /// // Owns `state`, which is an `Arc`. Put what the work changes into a mutex.
    /// let leading = tokio::spawn(election.run("10.0.0.7:8080", shutdown, move |term| {
    ///     let state = state.clone();
    ///     async move { lead(&state, term).await }
    /// }));
    /// # Ok(leading.await??)
    /// # }
    /// ```
    ///
    /// `cargo run --example failover` runs three replicas, and ends one by a crash and one by a signal.
    ///
    /// # Errors
    ///
    /// [`Error::Closed`] if the session is closed before `shutdown`, [`Error::Panicked`] if the work panics, and the
    /// errors of [`campaign`](Self::campaign). `run` has resigned by then.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the work is dropped, and the leadership or candidacy is given up in the background.
    pub async fn run<F, Fut>(self, value: impl Into<Vec<u8>>, shutdown: CancellationToken, work: F) -> Result<()>
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future<Output = ()>,
    {
        self.lead_until(value.into(), shutdown, work, |_| None).await.map(|_: Option<()>| ())
    }

    /// Campaigns, and leads until the work is finished or fails, or until `shutdown` is cancelled.
    ///
    /// When `work` returns, `try_run` resigns first. Then it returns the result of the work.
    ///
    /// A term can also end while the work is running, in the ways that [`run`](Self::run) lists. `try_run` then
    /// campaigns again and calls `work` anew, except at shutdown. This includes work that returned `Ok` because
    /// [`ending`](Leadership::ending) had fired. An `Err` is always returned to you.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let etcd = tenure::testing::Etcd::start().await?;
    /// # let session = tenure::Session::open(etcd.client().await?).await?;
    /// use tokio_util::sync::CancellationToken;
    ///
    /// let election = session.election("scheduler");
    /// let ended = election.try_run("10.0.0.7:8080", CancellationToken::new(), |_term| async {
    ///     let port: u16 = "no number".parse()?;
    ///     println!("would listen at {port}");
    ///     Ok::<(), std::num::ParseIntError>(())
    /// });
    /// assert!(ended.await?.is_err());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`run`](Self::run). The inner `Err` is the error of the work.
    ///
    /// # Cancel safety
    ///
    /// As [`run`](Self::run).
    pub async fn try_run<F, Fut, E>(
        self,
        value: impl Into<Vec<u8>>,
        shutdown: CancellationToken,
        work: F,
    ) -> Result<Result<(), E>>
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future<Output = Result<(), E>>,
    {
        let last = |work: Work<Fut::Output>| match work {
            Work::Finished(result) => Some(result),
            Work::Heeded(result) => result.is_err().then_some(result),
            Work::Dropped | Work::Panicked(_) => None,
        };
        Ok(self.lead_until(value.into(), shutdown, work, last).await?.unwrap_or(Ok(())))
    }

    /// Ends the present term of a [`run`](Self::run) or [`try_run`](Self::try_run) on this handle or a clone.
    ///
    /// The term ends as at shutdown: [`ending`](Leadership::ending) fires, the work has its [`grace`](Self::grace)
    /// period, and the replica resigns. Then it campaigns again, behind the other candidates. If there are none, it is
    /// elected again.
    ///
    /// Returns `true` once etcd has confirmed, and `false` if this replica does not lead.
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn database_answers() -> bool { true }
    /// # async fn check_health(election: tenure::Election) -> tenure::Result<()> {
    /// if !database_answers().await {
    ///     election.step_down().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if the leadership was lost before the replica could resign. The term has ended in this case,
    /// too.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future after its first poll, the term still ends.
    pub async fn step_down(&self) -> Result<bool> {
        let mut current = self.shared.term.subscribe();
        let Some(term) = self.term() else { return Ok(false) };
        term.ending.cancel();
        let this = Arc::downgrade(&term);
        let _ = current.wait_for(|term| !term.ptr_eq(&this)).await;
        match term.lost().await {
            Loss::Released => Ok(true),
            loss => Err(loss.into()),
        }
    }

    /// Leads again and again, until `shutdown` fires, or `last` makes a result of how the work ended.
    async fn lead_until<F, Fut, R>(
        &self,
        value: Vec<u8>,
        shutdown: CancellationToken,
        mut work: F,
        last: impl Fn(Work<Fut::Output>) -> Option<R>,
    ) -> Result<Option<R>>
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future,
    {
        let ttl = self.queue.session().ttl();
        let mut pauses = retry::delays_up_to(ttl);
        let mut probation = self.preference.min_term;
        loop {
            let term = tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ok(None),
                term = self.campaign(value.clone()) => Arc::new(term?),
                never = self.preference.announce(&self.queue, probation) => match never {},
            };
            // Its work would have to end at once. The term waits for the renewals, and is not given up.
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = term.ended() => {}
                () = self.queue.session().core().safe() => {}
            }
            let elected = Instant::now();
            let term = RunningTerm::begin(term, &self.shared);
            if shutdown.is_cancelled() {
                term.resign().await;
                return Ok(None);
            }
            let ended = match self.lead(&term.leadership, &shutdown, &mut work).await {
                Work::Panicked(message) => {
                    tracing::error!(name = self.name(), message, "the work of a leader has panicked");
                    Err(Error::Panicked { message })
                }
                ended => Ok(last(ended)),
            };
            term.resign().await;
            if let Some(result) = ended? {
                return Ok(Some(result));
            }
            probation = self.preference.next_probation(probation, elected.elapsed());
            if elected.elapsed() >= ttl {
                pauses.reset();
                continue;
            }
            tokio::select! {
                () = shutdown.cancelled() => return Ok(None),
                () = sleep(pauses.next()) => {}
            }
        }
    }

    /// Runs the work of one term; when this returns, it is dropped.
    async fn lead<F, Fut>(
        &self,
        term: &Arc<Leadership>,
        shutdown: &CancellationToken,
        work: &mut F,
    ) -> Work<Fut::Output>
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future,
    {
        let _running = self.queue.session().core().runs.token();
        let ending = async {
            tokio::select! {
                () = shutdown.cancelled() => term.ending.cancel(),
                () = self.preference.outranked(&self.queue, term) => term.ending.cancel(),
                () = term.ending.cancelled() => {}
            }
            sleep(self.grace).await;
        };
        // What a panic leaves half-done is dropped with the work.
        let work = pin!(AssertUnwindSafe(async { work(term.clone()).await }).catch_unwind());
        let ended = tokio::select! {
            biased;
            () = term.ended() => Work::Dropped,
            () = ending => Work::Dropped,
            output = work => match output {
                Ok(output) if term.ending.is_cancelled() => Work::Heeded(output),
                Ok(output) => Work::Finished(output),
                Err(panic) => Work::Panicked(message(&*panic)),
            },
        };
        term.ending.cancel();
        ended
    }
}

/// What a panic says.
fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic without a message".to_owned())
}

/// The term of a `run`: ended with it, though others may still refer to it.
struct RunningTerm<'a> {
    leadership: Arc<Leadership>,
    shared: &'a Shared,
}

impl<'a> RunningTerm<'a> {
    fn begin(leadership: Arc<Leadership>, shared: &'a Shared) -> Self {
        tracing::info!(name = leadership.name(), token = %leadership.token(), "elected");
        shared.term.send_replace(Arc::downgrade(&leadership));
        Self { leadership, shared }
    }

    async fn resign(self) {
        let term = &self.leadership;
        match term.release().await {
            Ok(()) | Err(Error::Lost(Loss::Released)) => {
                tracing::info!(name = term.name(), token = %term.token(), "resigned");
            }
            Err(error) => tracing::warn!(name = term.name(), token = %term.token(), %error, "the term has ended"),
        }
    }
}

impl Drop for RunningTerm<'_> {
    fn drop(&mut self) {
        self.leadership.ending.cancel();
        self.leadership.abandon();
        let this = Arc::downgrade(&self.leadership);
        self.shared.term.send_if_modified(|term| {
            let is_this = term.ptr_eq(&this);
            if is_this {
                *term = Weak::new();
            }
            is_this
        });
    }
}
