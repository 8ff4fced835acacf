//! One budget for all hedged requests and retries of a session, so that an overload of etcd ends by itself.
//!
//! Each hedge and each retry acquires one of the [`RetryTokens`], and waits while there is none. A full budget has 10
//! for hedges and 12 for retries. First tries, deletions, and the streams for renewals and watches need none.
//!
//! | what happens | the budget afterwards |
//! |---|---|
//! | a call ends within 0.5 s, or fails without having cost etcd anything | is full |
//! | a call is late, times out or meets "too many requests", and no other has filled the budget meanwhile; or the lease expires | has no token for a hedge, and at most 2 for retries. etcd now counts as slow |
//! | etcd answers, however late | has all tokens for retries |
//! | 0.5 s pass; while etcd counts as slow, the time limit of a call | has one more token: for a retry if it has fewer than 2, or else for a hedge |
//!
//! A [check](CallPurpose::Check) never takes a token away by being late or by failing. Nobody hedges a check, so one
//! member that hangs would look like an etcd that is slow.
//!
//! The crate's own connection has no tokens for hedges, unless a proxy spreads its requests: all would reach the same
//! member.
//!
//! On other clients, a member that hangs is got round as long as another one answers. If all of etcd is slow, hedges
//! would only add to its load. A session then has about one extra request on its way, and learns from it when etcd is
//! back.
//!
//! The budget only throttles, and `backoff.rs` has only the delays. Retries are decided in these files:
//!
//! | file | what it decides |
//! |---|---|
//! | `error/status.rs` | whether a failure is worth a retry |
//! | `client/requests.rs` | retries and hedges of reads and other single calls |
//! | `engine/queue/retry.rs`, `session/driver/send.rs`, `session/driver/claim.rs` | those of the engine's requests |
//! | `session/renewal/grant.rs`, `session/renewal/next_lease.rs` | those of the request for a lease |
//! | `session/own_key/writer.rs`, `session/watch/list.rs` | retries of the writes of own keys, and of the lists for watches |
//! | `lock/queue_handle.rs`, `election/priority.rs`, `once/slot.rs`, `numbers.rs` | retries of whole operations |
//! | `transport/links.rs` | whether a request that was never sent goes to another member, without a token |

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::engine::latency::Distance;
use crate::engine::retry_tokens::{RetryKind, RetryTokens};
use crate::error::CallError;
use crate::sync::lock;
use crate::transport::Caller;

/// A call that takes longer is late. It is also the period while nothing shows that etcd is slow: all hedges may have
/// gone to a member that hangs, before the connection to it counted as silent.
const LATE_CALL_THRESHOLD: Duration = Duration::from_millis(500);

/// etcd is near if it has ever answered so soon. Load only adds to the time of an answer.
const NEAR_THRESHOLD: Duration = Duration::from_millis(25);

/// Why a call is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallPurpose {
    Work,
    /// It asks whether a watch has missed something. No caller waits for it.
    Check,
}

#[derive(Debug)]
pub(crate) struct Budget {
    balance: Mutex<Balance>,
    /// The period while etcd is slow.
    slow_period: Duration,
    refilled: Notify,
    /// When the latest call was sent that etcd has answered.
    answered: watch::Sender<Option<Instant>>,
    is_near: AtomicBool,
    was_last_call_late: AtomicBool,
    pub(crate) caller: Caller,
}

#[derive(Debug)]
struct Balance {
    tokens: RetryTokens,
    period: Duration,
    /// When the present period began.
    begun: Instant,
    /// When a call last filled the budget.
    filled: Instant,
}

impl Balance {
    fn full() -> Self {
        let now = Instant::now();
        Self { tokens: RetryTokens::FULL, period: LATE_CALL_THRESHOLD, begun: now, filled: now }
    }

    /// Refills the tokens for the periods that have passed.
    fn update(&mut self) {
        let periods = self.begun.elapsed().div_duration_f64(self.period) as u32;
        self.tokens.refill(periods);
        self.begun += self.period * periods;
    }

    fn stop_hedges(&mut self, period: Duration) {
        self.update();
        self.tokens.cut();
        self.period = period;
    }
}

impl Budget {
    pub(super) fn new(slow_period: Duration) -> Self {
        Self {
            balance: Mutex::new(Balance::full()),
            slow_period,
            refilled: Notify::new(),
            answered: watch::Sender::new(None),
            is_near: AtomicBool::new(false),
            was_last_call_late: AtomicBool::new(false),
            caller: Caller::default(),
        }
    }

    /// Accounts for the end of a call.
    pub(super) fn count<T>(&self, purpose: CallPurpose, sent: Instant, outcome: &Result<T, CallError>) {
        let took = sent.elapsed();
        if outcome.is_ok() && took <= NEAR_THRESHOLD {
            self.is_near.store(true, Relaxed);
        }
        let is_prompt = took <= LATE_CALL_THRESHOLD;
        self.was_last_call_late.store(!is_prompt, Relaxed);
        let shows_no_load = match outcome {
            Ok(_) => is_prompt,
            // etcd has not worked on a request that has never left or was lost, or that it has refused for lack of a
            // leader.
            Err(error) => (is_prompt || error.is_without_effect() || error.is_abandoned()) && !error.is_overload(),
        };
        let mut balance = lock(&self.balance);
        if shows_no_load {
            *balance = Balance::full();
        } else if purpose == CallPurpose::Work && sent >= balance.filled {
            balance.stop_hedges(self.slow_period);
        }
        if outcome.is_ok() {
            balance.tokens.refill_all_retries();
        }
        drop(balance);
        self.refilled.notify_waiters();
        if outcome.is_ok() {
            self.answered.send_modify(|latest| *latest = Some(sent).max(*latest));
        }
    }

    pub(crate) fn distance(&self) -> Distance {
        if self.is_near.load(Relaxed) { Distance::Near } else { Distance::Far }
    }

    /// Returns whether the call that ended last was late, whatever its purpose and its outcome.
    pub(crate) fn was_last_call_late(&self) -> bool {
        self.was_last_call_late.load(Relaxed)
    }

    /// Completes when etcd has answered a call that was sent later than `sent`.
    pub(super) async fn until_overtaken(&self, sent: Instant) {
        let _ = self.answered.subscribe().wait_for(|latest| *latest > Some(sent)).await;
    }

    /// Accounts for another sign that etcd is slow.
    pub(crate) fn stop_hedges(&self) {
        lock(&self.balance).stop_hedges(self.slow_period);
    }

    /// Waits until there is a token for a request, and takes it. Cancel safe.
    pub(crate) async fn acquire(&self, kind: RetryKind) {
        loop {
            self.until_allowed(kind).await;
            let has_token = self.with_tokens(|tokens| tokens.try_acquire(kind));
            if has_token {
                return;
            }
        }
    }

    /// Completes when there is a token for a request. Cancel safe.
    pub(crate) async fn until_allowed(&self, kind: RetryKind) {
        loop {
            let refilled = self.refilled.notified();
            if self.with_tokens(|tokens| tokens.allows(kind)) {
                return;
            }
            let Balance { begun, period, .. } = *lock(&self.balance);
            let _ = timeout_at(begun + period, refilled).await;
        }
    }

    /// Lets `spend` take from the present tokens, without waiting.
    pub(crate) fn with_tokens<T>(&self, spend: impl FnOnce(&mut RetryTokens) -> T) -> T {
        let mut balance = lock(&self.balance);
        balance.update();
        if !self.caller.can_hedge() {
            balance.tokens.remove_hedges();
        }
        spend(&mut balance.tokens)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::sleep;
    use tonic::Status;

    use super::*;

    const PERIOD: Duration = Duration::from_secs(5);
    const LATE: Duration = Duration::from_secs(1);

    /// Spends all that there is, and returns how many requests that was.
    fn spend(budget: &Budget, kind: RetryKind) -> usize {
        std::iter::from_fn(|| budget.with_tokens(|tokens| tokens.try_acquire(kind)).then_some(())).count()
    }

    fn failure(status: Status) -> Result<(), CallError> {
        Err(CallError::Etcd(status.into()))
    }

    async fn call(budget: &Budget, takes: Duration, outcome: &Result<(), CallError>) {
        call_for(CallPurpose::Work, budget, takes, outcome).await;
    }

    async fn call_for(purpose: CallPurpose, budget: &Budget, takes: Duration, outcome: &Result<(), CallError>) {
        let sent = Instant::now();
        sleep(takes).await;
        budget.count(purpose, sent, outcome);
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_call_decides_how_many_hedges_and_retries_follow() {
        // The hedges and retries after it: if the budget was empty, and if it was full.
        for (outcome, takes, after_empty, after_full) in [
            (Ok(()), LATE_CALL_THRESHOLD, (10, 12), (10, 12)),
            (failure(Status::unknown("connection reset")), LATE_CALL_THRESHOLD, (10, 12), (10, 12)),
            (failure(Status::unavailable("etcdserver: no leader")), LATE, (10, 12), (10, 12)),
            (Ok(()), LATE, (0, 12), (0, 12)),
            (failure(Status::resource_exhausted("etcdserver: too many requests")), LATE_CALL_THRESHOLD, (0, 0), (0, 2)),
            (Err(CallError::TimedOut), LATE, (0, 0), (0, 2)),
        ] {
            let budget = Budget::new(PERIOD);
            for expected in [after_full, after_empty] {
                call(&budget, takes, &outcome).await;
                let hedges = spend(&budget, RetryKind::Hedge);
                assert_eq!((hedges, spend(&budget, RetryKind::Retry)), expected, "{outcome:?} after {takes:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_takes_no_token() {
        for (outcome, takes) in [
            (Ok(()), LATE),
            (Err(CallError::TimedOut), LATE),
            (failure(Status::resource_exhausted("etcdserver: too many requests")), LATE_CALL_THRESHOLD),
        ] {
            let budget = Budget::new(PERIOD);
            call_for(CallPurpose::Check, &budget, takes, &outcome).await;
            assert_eq!((spend(&budget, RetryKind::Hedge), spend(&budget, RetryKind::Retry)), (10, 12), "{outcome:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_prompt_check_fills_the_budget() {
        let budget = Budget::new(PERIOD);
        budget.stop_hedges();
        call_for(CallPurpose::Check, &budget, LATE_CALL_THRESHOLD, &Ok(())).await;
        assert_eq!((spend(&budget, RetryKind::Hedge), spend(&budget, RetryKind::Retry)), (10, 12));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_check_counts_as_a_late_call() {
        let budget = Budget::new(PERIOD);
        for (takes, is_late) in [(LATE, true), (LATE_CALL_THRESHOLD, false)] {
            call_for(CallPurpose::Check, &budget, takes, &Ok(())).await;
            assert_eq!(budget.was_last_call_late(), is_late);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn etcd_is_near_once_it_has_answered_quickly() {
        let budget = Budget::new(Duration::from_secs(5));
        for (millis, outcome, distance) in [
            (100, Ok(()), Distance::Far),
            (0, Err(CallError::TimedOut), Distance::Far),
            (2, Ok(()), Distance::Near),
            (300, Ok(()), Distance::Near),
        ] {
            let sent = Instant::now();
            sleep(Duration::from_millis(millis)).await;
            budget.count(CallPurpose::Work, sent, &outcome);
            assert_eq!(budget.distance(), distance, "{outcome:?} after {millis} ms");
        }
    }

    /// Its member hangs, and another one has answered its hedge.
    #[tokio::test(start_paused = true)]
    async fn a_late_call_costs_nothing_if_another_was_answered_meanwhile() {
        let budget = Budget::new(PERIOD);
        for late in [Ok(()), Err(CallError::TimedOut)] {
            tokio::join!(call(&budget, PERIOD, &late), call(&budget, LATE_CALL_THRESHOLD, &Ok(())));
            assert_eq!(spend(&budget, RetryKind::Hedge), 10);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_answers_one_request_goes_in_each_period() {
        let budget = Budget::new(PERIOD);
        call(&budget, PERIOD, &Err(CallError::TimedOut)).await;
        let begun = Instant::now();
        for _ in 0..12 {
            budget.acquire(RetryKind::Retry).await;
            assert_eq!(spend(&budget, RetryKind::Hedge), 0);
        }
        assert_eq!(begun.elapsed(), 10 * PERIOD, "two retries were left");
    }

    /// The member may still hang, and the next call with a time limit has to get round it.
    #[tokio::test(start_paused = true)]
    async fn a_hedge_is_allowed_one_period_after_a_call_has_timed_out() {
        let budget = Budget::new(PERIOD);
        call(&budget, PERIOD, &Err(CallError::TimedOut)).await;
        let begun = Instant::now();
        budget.acquire(RetryKind::Hedge).await;
        assert_eq!(begun.elapsed(), PERIOD);
    }

    /// The connection to a member that hangs counts as silent only after the first hedges have taken it.
    #[tokio::test(start_paused = true)]
    async fn another_hedge_follows_soon_if_nothing_shows_that_etcd_is_slow() {
        let budget = Budget::new(PERIOD);
        spend(&budget, RetryKind::Hedge);
        let begun = Instant::now();
        budget.acquire(RetryKind::Hedge).await;
        assert_eq!(begun.elapsed(), LATE_CALL_THRESHOLD);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_ends_the_wait_at_once() {
        let budget = Budget::new(PERIOD);
        spend(&budget, RetryKind::Hedge);
        let mut hedge = Box::pin(budget.acquire(RetryKind::Hedge));
        assert_eq!((&mut hedge).now_or_never(), None);
        budget.count(CallPurpose::Work, Instant::now(), &Ok(()));
        assert_eq!(hedge.now_or_never(), Some(()));
    }

    /// A session that only holds makes no calls. A member may hang when it makes the next one.
    #[tokio::test(start_paused = true)]
    async fn an_idle_session_gets_its_budget_back_and_no_more() {
        let budget = Budget::new(PERIOD);
        budget.stop_hedges();
        assert_eq!(spend(&budget, RetryKind::Hedge), 0);
        sleep(PERIOD * 1_000).await;
        assert_eq!(spend(&budget, RetryKind::Hedge), 10);
    }
}
