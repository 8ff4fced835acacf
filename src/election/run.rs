//! Leading for as long as a service lives.

use std::future::{Future, pending};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::leadership::EndReason;
use super::{Election, Leadership};
use crate::backoff;
use crate::engine::rule::Rule;
use crate::error::{Error, Loss, Result};
use crate::guard::requested::RevocationRequested;
use crate::guard::runner::{Runner, WorkEnd};
use crate::kind::Kind;
use crate::lock::name_use::NameUse;
use crate::printable::printable;
use crate::telemetry::{log_failure, log_failure_of_work, log_stop};

/// A term of so many TTLs shows that the replica can work. It is a good term at the default `min_term`.
const LONG_TERM: u32 = 30;

/// So many panics in a row end a `run`. A [long term](LONG_TERM) that panics counts as the first.
const MAX_PANICS: u32 = 3;

/// A term watches for requests for revocation from this age on. So the watch delays no hand-off, and a short term costs
/// etcd none.
const REQUEST_WATCH_DELAY: Duration = Duration::from_millis(100);

/// The call that leads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeadingCall {
    /// It campaigns again when its work returns.
    Run,
    /// It returns the result of its work.
    TryRun,
}

impl Election {
    /// Returns the present term if a [`run`](Self::run) or [`try_run`](Self::try_run) leads, and `None` otherwise.
    /// [`Session::election`](crate::Session::election) says which of these calls a handle answers for.
    ///
    /// Use it to answer "am I the leader?". [`role`](Self::role) also tells you about changes.
    ///
    /// **This returns a term before its work has loaded anything.** A handler that serves at once uses the state of an
    /// earlier term, and its fenced writes pass. Keep the term's token with the loaded state, and answer 503 until it
    /// equals the token of this term. The guide has [such a handler](crate::guide::elections#who-leads).
    #[must_use]
    pub fn term(&self) -> Option<Arc<Leadership>> {
        self.shared.term()
    }

    /// Sets how long the work of a [`run`](Self::run) may continue after [`ending`](Leadership::ending) has fired. The
    /// default is 0: `run` polls the work once more, and drops it. Set a longer time if the work has to save its state.
    /// After a loss there is no grace, so [clean up in `Drop`](crate::guide::mistakes#a-flag-outlives-the-term).
    ///
    /// Once the deadline of the lease has passed, the work is dropped at the next `await` that has to wait, even within
    /// the grace period. Threads and tasks that it has spawned [go on](crate::guide::mistakes#dropped-work-goes-on).
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Campaigns, leads, and campaigns again, until `shutdown` is cancelled.
    ///
    /// For each term, `run` calls `work`, and drives the future that it returns. The term ends in one of these ways:
    ///
    /// - **At shutdown, if renewals fail, after [`step_down`](Self::step_down) or
    ///   [`request_revocation`](Self::request_revocation), and for a higher [`priority`](Self::priority)**,
    ///   [`ending`](Leadership::ending) fires. `run` drops the work after the [`grace`](Self::grace) period, and at the
    ///   deadline at the latest. Then it resigns.
    /// - **If the leadership is lost**, `run` drops the work at once.
    /// - **If the work returns**, `run` resigns and campaigns again, behind the other candidates.
    /// - **If the work panics**, `run` logs that, resigns, and campaigns again after a pause. The next term finds your
    ///   state as the panic has left it. Repeated panics end the call: see below.
    ///
    /// If renewals fail when this replica is elected, `run` keeps the term, and calls `work` when they are acknowledged
    /// again.
    ///
    /// The next leader starts after your work has been dropped. That stops no thread or task that the work has spawned:
    /// set a grace period, let them watch `ending`, and [await them](crate::guide::elections#ending-and-grace) in the
    /// work. Otherwise they can run beside the next leader.
    ///
    /// If the work returns early or panics, `run` does not wait for them either, whatever the grace period is. So after
    /// a failure, stop and await them before you return.
    ///
    /// After a term that was shorter than the session's TTL, `run` pauses before it campaigns again. The pauses double
    /// from 10 ms up to the TTL, until a term lasts that long. A random part of up to the same length is added to each.
    /// During a pause, this replica is no candidate. If your work can fail, or is finished at some point, use
    /// [`try_run`](Self::try_run).
    ///
    /// # Examples
    ///
    /// The work may borrow what it needs. If it has to own something, as in a spawned task, clone that for each term.
    /// An `async move |term|` closure that captures does not compile here: it "does not implement `FnMut`".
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
    /// [`Error::Closed`] if the session is closed before `shutdown`, and the errors of [`campaign`](Self::campaign).
    ///
    /// [`Error::Panicked`] at the third panic in a row, if the last two terms were each shorter than 30 TTLs. The
    /// process then probably needs a restart, as after a poisoned mutex. Work that always panics later than that never
    /// ends the call. A panic after `shutdown` is returned at once. `run` has resigned by then.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the work is dropped, and the leadership or candidacy is given up in the background.
    /// The work then gets no grace period, so spawned threads and tasks can run beside the next leader.
    pub fn run<F, Fut>(
        self,
        value: impl Into<Vec<u8>>,
        shutdown: CancellationToken,
        mut work: F,
    ) -> impl Future<Output = Result<()>>
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future<Output = ()>,
    {
        let name_use = self.begin_run();
        async move {
            let _name_use = name_use;
            let work = move |term| work(term).never_error();
            let ended = self.lead_until(LeadingCall::Run, value.into(), shutdown, work).await;
            log_failure(self.name(), ended).map(drop)
        }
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
    /// As [`run`](Self::run), but any panic is an [`Error::Panicked`]. The inner `Err` is the error of the work.
    /// [`Error::Lost`] if the work has returned `Ok`, but the term turns out to have ended before. If etcd only fails
    /// to confirm the resignation, that is no error.
    ///
    /// # Cancel safety
    ///
    /// As [`run`](Self::run).
    pub fn try_run<F, Fut, E>(
        self,
        value: impl Into<Vec<u8>>,
        shutdown: CancellationToken,
        work: F,
    ) -> impl Future<Output = Result<Result<(), E>>>
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future<Output = Result<(), E>>,
    {
        let name_use = self.begin_run();
        async move {
            let _name_use = name_use;
            let ended = self.lead_until(LeadingCall::TryRun, value.into(), shutdown.clone(), work).await;
            let is_closing = self.queue.session().core().closing().now_or_never().is_some();
            if matches!(ended, Ok(Err(_))) && !shutdown.is_cancelled() && !is_closing {
                log_failure_of_work(self.name());
            }
            log_failure(self.name(), ended)
        }
    }

    /// Ends the present [`term`](Self::term) of a [`run`](Self::run) or [`try_run`](Self::try_run).
    ///
    /// The term ends as at shutdown: [`ending`](Leadership::ending) fires, the work has its [`grace`](Self::grace)
    /// period, and the replica resigns for the candidate with the highest [`priority`](Self::priority). If it has
    /// already given up or lost a term in this call of `run`, and the present one is shorter than 30 TTLs, the oldest
    /// candidate leads instead. Then it campaigns again, behind the other candidates. If there are none, it is elected
    /// again.
    ///
    /// Returns `true` once etcd has confirmed, and `false` if this replica does not lead.
    ///
    /// **Do not await this inside the work**, or in a task that the work awaits. `step_down` waits for the work to end,
    /// so the next leader would wait for the whole grace period. Inside the work, return instead.
    ///
    /// # Examples
    ///
    /// ```
    /// # async fn database_answers() -> bool { true }
    /// # async fn check_health(election: tenure::Election) -> tenure::Result<()> {
    /// if !database_answers().await {
    ///     // No `?` here: the call can fail in an outage, and your checks have to go on.
    ///     if let Err(error) = election.step_down().await {
    ///         eprintln!("the term has ended anyway: {error}");
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Lost`] if the leadership was lost before the replica could resign, or if etcd does not confirm before
    /// the deadline. The term has ended in these cases, too.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future after its first poll, the term still ends.
    pub async fn step_down(&self) -> Result<bool> {
        let Some(term) = self.term() else { return Ok(false) };
        term.end_for(EndReason::StepDown);
        match term.lost().await {
            Loss::Released => term.confirmation().await.map(|()| true),
            loss => Err(loss.into()),
        }
    }

    /// Call this before the first poll. The caller may spawn the future, and ask a clone or register a key at once.
    fn begin_run(&self) -> Option<NameUse> {
        self.shared.begin_run();
        // `lead_until` asks again, and reports a failure.
        self.queue.begin_use(Kind::Election).ok()
    }

    /// Leads again and again, until `shutdown` fires or the work of a `try_run` has a result.
    async fn lead_until<F, Fut, E>(
        &self,
        call: LeadingCall,
        value: Vec<u8>,
        shutdown: CancellationToken,
        mut work: F,
    ) -> Result<Result<(), E>>
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future<Output = Result<(), E>>,
    {
        let _name_use = self.queue.begin_use(Kind::Election)?;
        let session = self.queue.session();
        let ttl = session.ttl();
        let mut pauses = backoff::delays_up_to(ttl);
        let mut probation = self.preference.min_term;
        let mut has_failed = false;
        let mut panics = 0;
        let is_try_run = call == LeadingCall::TryRun;
        loop {
            // Campaign. The candidate states its priority for as long as it waits.
            let term = tokio::select! {
                biased;
                () = shutdown.cancelled() => return Ok(Ok(())),
                guard = self.queue.lock(Rule::ELECTION, value.clone()) => {
                    Arc::new(Leadership::of_run(guard?, shutdown.child_token()))
                }
                never = self.preference.stand(&self.queue, probation) => never,
            };
            let elected = Instant::now();
            let is_long = || elected.elapsed() / LONG_TERM >= ttl;

            // If replicas that fail chose their successors, two of them could lead in turn for ever.
            let may_choose = |outcome: &WorkEnd<_>| {
                match outcome {
                    WorkEnd::Finished(Err(_)) | WorkEnd::Panicked(_) => false,
                    // The end of a `try_run` may be a deployment or a failure, and the next call remembers neither.
                    WorkEnd::Finished(Ok(())) => is_try_run && is_long(),
                    _ if shutdown.is_cancelled() => !is_try_run || is_long(),
                    WorkEnd::Heeded(Err(_)) => false,
                    WorkEnd::Heeded(Ok(())) | WorkEnd::Dropped => !has_failed || is_long(),
                }
            };
            let (outcome, resigned) = self.lead(&term, &shutdown, &mut work, may_choose).await;
            has_failed |= !term.is_outranked.load(Ordering::Relaxed);
            drop(term);

            // The replica has resigned, so the next leader does not wait for what the caller does with the result.
            let is_short = elected.elapsed() < ttl;
            match outcome {
                WorkEnd::Panicked(panic) => {
                    let message = panic.message();
                    tracing::error!(name = self.name(), message, "the work of a leader has panicked");
                    let error = Error::Panicked { message };
                    if is_try_run || shutdown.is_cancelled() {
                        return Err(error);
                    }
                    // The first panic may have left what only a restart mends, such as a poisoned mutex.
                    panics = if is_long() { 1 } else { panics + 1 };
                    if panics == MAX_PANICS {
                        log_stop(self.name(), &error);
                        return Err(error);
                    }
                }
                WorkEnd::Finished(Err(error)) | WorkEnd::Heeded(Err(error)) => return Ok(Err(error)),
                WorkEnd::Finished(Ok(())) if is_try_run => return resigned.map(Ok),
                WorkEnd::Finished(Ok(())) | WorkEnd::Heeded(Ok(())) | WorkEnd::Dropped => panics = 0,
            }

            // Pause after a short term or a panic, so that work that fails at once does not flood etcd with campaigns.
            probation = self.preference.next_probation(probation, elected.elapsed());
            if !is_short {
                pauses.reset();
            }
            if !is_short && panics == 0 {
                continue;
            }
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = session.core().closing() => {}
                () = sleep(pauses.next()) => {}
            }
        }
    }

    /// Runs the work of one term, and resigns: for the best candidate if it `may_choose`.
    async fn lead<F, Fut>(
        &self,
        term: &Arc<Leadership>,
        shutdown: &CancellationToken,
        work: &mut F,
        may_choose: impl FnOnce(&WorkEnd<Fut::Output>) -> bool,
    ) -> (WorkEnd<Fut::Output>, Result<()>)
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future,
    {
        tracing::info!(name = term.name(), token = %term.token(), "elected");
        self.end_for_others(term.clone());
        let work = async {
            self.shared.begin_term(term);
            work(term.clone()).await
        };
        let trouble = |term: &Leadership| if term.is_valid() { EndReason::Jeopardy } else { EndReason::Transfer };
        let troubled = term.clone();
        let note = move || troubled.end_for(trouble(&troubled));
        let runner = Runner::under(term).ending(&term.ending).grace(self.grace).on_trouble(note);
        let outcome = runner.run(Box::pin(work)).await;
        let reason = match outcome {
            WorkEnd::Panicked(_) => EndReason::Panic,
            WorkEnd::Finished(_) if !term.is_valid() => EndReason::Transfer,
            WorkEnd::Finished(_) => EndReason::Returned,
            WorkEnd::Heeded(_) | WorkEnd::Dropped => {
                // The work can end in trouble before any task has recorded that.
                let otherwise = if shutdown.is_cancelled() { EndReason::Shutdown } else { trouble(term) };
                term.end_reason.get().copied().unwrap_or(otherwise)
            }
        };

        let released = if may_choose(&outcome) {
            runner.release_after(self.prepare_resignation(term)).await
        } else {
            runner.release().await
        };
        match released {
            // The work may have handed the leadership over.
            Ok(()) | Err(Error::Lost(Loss::Released)) => {
                tracing::info!(name = term.name(), token = %term.token(), reason = reason.label(), "resigned");
                (outcome, Ok(()))
            }
            Err(error) => {
                tracing::warn!(name = term.name(), token = %term.token(), %error, "the term has ended");
                (outcome, Err(error))
            }
        }
    }

    /// Starts the task that ends the term for a higher priority, or on request. The task ends when `ending` has fired.
    fn end_for_others(&self, term: Arc<Leadership>) {
        let preference = self.preference;
        let queue = self.queue.clone();
        self.queue.session().core().spawn(async move {
            tokio::select! {
                biased;
                () = term.ending.cancelled() => {}
                () = preference.outranked(&queue, &term) => term.end_for(EndReason::Priority),
                () = asked_to_step_down(&term) => term.end_for(EndReason::StepDown),
            }
        });
    }
}

/// Completes when somebody requests the revocation of the term, unless its work listens for that.
async fn asked_to_step_down(term: &Leadership) {
    sleep(REQUEST_WATCH_DELAY).await;
    let request = RevocationRequested::of(term).await;
    if term.place().status().heeds_requests {
        return pending().await;
    }
    let by = &*printable(request.identity());
    let why = &*printable(request.reason());
    tracing::info!(name = term.name(), token = %term.token(), by, why, "asked to step down");
}
