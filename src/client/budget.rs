//! One budget for all copies and repeats of a session's requests, so that an overload of etcd ends by itself.
//!
//! 1. Each copy and each repeat spends one unit of [`Credit`], and waits while there is none.
//! 2. A call that ends promptly fills the budget. So a member that hangs is got round as long as another one answers.
//! 3. If a call is late, and no other has ended promptly meanwhile, all of etcd is slow. Copies would only add to its load,
//!    so the budget falls to the reserve for repeats.
//! 4. Time earns one unit in each period. While etcd is slow, a period is as long as the time limit of a call. So a session
//!    then has about one extra request on its way, and learns from it when etcd is back.
//! 5. First tries, deletions, and the streams for renewals and watches do not use the budget.
//! 6. One request for each session is still too much if an overload has cost thousands their leases. So a session without
//!    a lease [gives way](Budget::give_way) between its requests, the longer the overload has lasted.

use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::engine::credit::{Credit, Extra};
use crate::error::CallError;
use crate::sync::lock;

/// A call that takes longer is late. It is also the period while nothing shows that etcd is slow: all copies may have
/// gone to a member that hangs, before the connection to it counted as silent.
const PROMPT: Duration = Duration::from_millis(500);

/// A session gives way for about so many slow periods at most.
const MOST_PERIODS: u32 = 4;

#[derive(Debug)]
pub(crate) struct Budget {
    balance: Mutex<Balance>,
    /// The period while etcd is slow.
    slow_period: Duration,
    earned: Notify,
}

#[derive(Debug)]
struct Balance {
    credit: Credit,
    period: Duration,
    /// When the present period began.
    begun: Instant,
    /// When a call last filled the budget.
    filled: Instant,
    /// The first and the last sign of an overload since then. Silence is no such sign: etcd may be away.
    overload: Option<Range<Instant>>,
}

impl Balance {
    fn full() -> Self {
        let now = Instant::now();
        Self { credit: Credit::FULL, period: PROMPT, begun: now, filled: now, overload: None }
    }

    /// Adds the credit for the periods that have passed.
    fn update(&mut self) {
        let periods = self.begun.elapsed().div_duration_f64(self.period) as u32;
        self.credit.earn(periods);
        self.begun += self.period * periods;
    }

    fn stop_copies(&mut self, period: Duration) {
        self.update();
        self.credit = self.credit.min(Credit::RESERVE);
        self.period = period;
    }
}

impl Budget {
    pub(super) fn new(slow_period: Duration) -> Self {
        Self { balance: Mutex::new(Balance::full()), slow_period, earned: Notify::new() }
    }

    /// Accounts for the end of a call.
    pub(super) fn count<T>(&self, sent: Instant, outcome: &Result<T, CallError>) {
        let is_prompt = sent.elapsed() <= PROMPT;
        let shows_no_load = match outcome {
            Ok(_) => is_prompt,
            // etcd has not worked on a request that has never left, or that it has refused for lack of a leader.
            Err(error) => (is_prompt || error.is_without_effect()) && !error.is_overload(),
        };
        let shows_overload = match outcome {
            // A new lease takes two calls, within the time limit of one.
            Ok(_) => sent.elapsed() > self.slow_period / 2,
            Err(error) => error.is_overload(),
        };
        let mut balance = lock(&self.balance);
        if shows_no_load {
            *balance = Balance::full();
        } else if sent >= balance.filled {
            balance.stop_copies(self.slow_period);
            if outcome.is_ok() {
                balance.credit = Credit::RESERVE;
                balance.begun = Instant::now();
            }
            if shows_overload {
                let now = Instant::now();
                balance.overload.get_or_insert(now..now).end = now;
            }
        }
        drop(balance);
        self.earned.notify_waiters();
    }

    /// Accounts for another sign that etcd is slow.
    pub(crate) fn stop_copies(&self) {
        lock(&self.balance).stop_copies(self.slow_period);
    }

    /// Waits until there is credit for a request, and pays for it. Cancel safe.
    pub(crate) async fn pay(&self, extra: Extra) {
        loop {
            self.covers(extra).await;
            let is_paid = self.with_credit(|credit| credit.pay(extra));
            if is_paid {
                return;
            }
        }
    }

    /// Completes when there is credit for a request. Cancel safe.
    pub(crate) async fn covers(&self, extra: Extra) {
        loop {
            let earned = self.earned.notified();
            if self.with_credit(|credit| credit.covers(extra)) {
                return;
            }
            let Balance { begun, period, .. } = *lock(&self.balance);
            let _ = timeout_at(begun + period, earned).await;
        }
    }

    /// Returns the time since the first sign of an overload, if a call has just shown another.
    pub(crate) fn overload(&self) -> Option<Duration> {
        let signs = lock(&self.balance).overload.clone()?;
        (signs.end.elapsed() <= self.slow_period).then(|| signs.start.elapsed())
    }

    /// Waits for about as long as etcd has been overloaded, or until a call ends promptly. Cancel safe.
    pub(crate) async fn give_way(&self) {
        let Some(lasted) = self.overload() else { return };
        let pause = lasted.clamp(self.slow_period, self.slow_period * MOST_PERIODS);
        // Sessions that have lost their leases together come back apart.
        let _ = timeout(pause.mul_f64(0.5 + fastrand::f64()), self.overload_ends()).await;
    }

    async fn overload_ends(&self) {
        loop {
            let earned = self.earned.notified();
            if lock(&self.balance).overload.is_none() {
                return;
            }
            earned.await;
        }
    }

    /// Lets `spend` pay from the present credit, without waiting.
    pub(crate) fn with_credit<T>(&self, spend: impl FnOnce(&mut Credit) -> T) -> T {
        let mut balance = lock(&self.balance);
        balance.update();
        spend(&mut balance.credit)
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
    fn spend(budget: &Budget, extra: Extra) -> usize {
        std::iter::from_fn(|| budget.with_credit(|credit| credit.pay(extra)).then_some(())).count()
    }

    fn failure(status: Status) -> Result<(), CallError> {
        Err(CallError::Etcd(status.into()))
    }

    async fn call(budget: &Budget, takes: Duration, outcome: &Result<(), CallError>) {
        let sent = Instant::now();
        sleep(takes).await;
        budget.count(sent, outcome);
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_call_decides_how_many_copies_and_repeats_follow() {
        // The copies and repeats after it: if the budget was empty, and if it was full.
        for (outcome, takes, after_empty, after_full) in [
            (Ok(()), PROMPT, (10, 2), (10, 2)),
            (failure(Status::unknown("connection reset")), PROMPT, (10, 2), (10, 2)),
            (failure(Status::unavailable("etcdserver: no leader")), LATE, (10, 2), (10, 2)),
            (Ok(()), LATE, (0, 2), (0, 2)),
            (failure(Status::resource_exhausted("etcdserver: too many requests")), PROMPT, (0, 0), (0, 2)),
            (Err(CallError::TimedOut), LATE, (0, 0), (0, 2)),
        ] {
            let budget = Budget::new(PERIOD);
            for expected in [after_full, after_empty] {
                call(&budget, takes, &outcome).await;
                let copies = spend(&budget, Extra::Copy);
                assert_eq!((copies, spend(&budget, Extra::Repeat)), expected, "{outcome:?} after {takes:?}");
            }
        }
    }

    /// Its member hangs, and another one has answered its copy.
    #[tokio::test(start_paused = true)]
    async fn a_late_call_costs_nothing_if_another_was_answered_meanwhile() {
        let budget = Budget::new(PERIOD);
        for late in [Ok(()), Err(CallError::TimedOut)] {
            tokio::join!(call(&budget, PERIOD, &late), call(&budget, PROMPT, &Ok(())));
            assert_eq!(spend(&budget, Extra::Copy), 10);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_answers_one_request_goes_in_each_period() {
        let budget = Budget::new(PERIOD);
        call(&budget, PERIOD, &Err(CallError::TimedOut)).await;
        let begun = Instant::now();
        for _ in 0..12 {
            budget.pay(Extra::Repeat).await;
            assert_eq!(spend(&budget, Extra::Copy), 0);
        }
        assert_eq!(begun.elapsed(), 10 * PERIOD, "the reserve pays for two");
    }

    /// The connection to a member that hangs counts as silent only after the first copies have taken it.
    #[tokio::test(start_paused = true)]
    async fn another_copy_follows_soon_if_nothing_shows_that_etcd_is_slow() {
        let budget = Budget::new(PERIOD);
        spend(&budget, Extra::Copy);
        let begun = Instant::now();
        budget.pay(Extra::Copy).await;
        assert_eq!(begun.elapsed(), PROMPT);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_ends_the_wait_at_once() {
        let budget = Budget::new(PERIOD);
        spend(&budget, Extra::Repeat);
        let mut copy = Box::pin(budget.pay(Extra::Copy));
        assert_eq!((&mut copy).now_or_never(), None);
        budget.count(Instant::now(), &Ok(()));
        assert_eq!(copy.now_or_never(), Some(()));
    }

    async fn gives_way_for(budget: &Budget) -> Duration {
        let begun = Instant::now();
        budget.give_way().await;
        begun.elapsed()
    }

    fn overload() -> Result<(), CallError> {
        failure(Status::resource_exhausted("etcdserver: too many requests"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_gives_way_only_if_etcd_has_just_shown_that_it_is_overloaded() {
        for (outcome, takes, gives_way) in [
            (overload(), PROMPT, true),
            (Ok(()), PERIOD / 2 + PROMPT, true),
            (Ok(()), PERIOD / 2, false),
            (Err(CallError::TimedOut), PERIOD, false),
        ] {
            for (ago, is_recent) in [(PERIOD, true), (PERIOD + PROMPT, false)] {
                let budget = Budget::new(PERIOD);
                call(&budget, takes, &outcome).await;
                sleep(ago).await;
                let has_waited = gives_way_for(&budget).await >= PERIOD / 2;
                assert_eq!(has_waited, gives_way && is_recent, "{outcome:?} after {takes:?}, {ago:?} ago");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_gives_way_for_longer_as_the_overload_lasts() {
        for (lasted, pause) in [(0, 1), (3, 3), (100, MOST_PERIODS)] {
            let budget = Budget::new(PERIOD);
            call(&budget, PROMPT, &overload()).await;
            call(&budget, PERIOD * lasted, &overload()).await;
            let periods = gives_way_for(&budget).await.div_duration_f64(PERIOD);
            assert!((periods / f64::from(pause) - 1.0).abs() <= 0.501, "{periods} periods after {lasted}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_prompt_answer_ends_the_overload() {
        let budget = Budget::new(PERIOD);
        call(&budget, PROMPT, &overload()).await;
        let (waited, ()) = tokio::join!(gives_way_for(&budget), call(&budget, PROMPT, &Ok(())));
        assert_eq!(waited, PROMPT);
    }

    /// A session that only holds makes no calls. A member may hang when it makes the next one.
    #[tokio::test(start_paused = true)]
    async fn an_idle_session_gets_its_budget_back_and_no_more() {
        let budget = Budget::new(PERIOD);
        budget.stop_copies();
        assert_eq!(spend(&budget, Extra::Copy), 0);
        sleep(PERIOD * 1_000).await;
        assert_eq!(spend(&budget, Extra::Copy), 10);
    }
}
