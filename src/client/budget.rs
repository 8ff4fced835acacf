//! One budget for all copies and repeats of a session's requests, so that an overload of etcd ends by itself.
//!
//! 1. Each copy and each repeat spends one unit of [`Credit`], and waits while there is none.
//! 2. A call that ends promptly fills the budget. So a member that hangs is got round as long as another one answers.
//! 3. An answer that comes late shows that etcd is slow, and that no member hangs. Copies would only add to its load, so
//!    the budget falls to the reserve for repeats.
//! 4. Time earns one unit in each period. If no answers come, the period grows by random steps. etcd also works on requests
//!    that have timed out, so thousands of sessions must ask more rarely before any of them gets an answer in time.
//! 5. First tries, deletions, and the streams for renewals and watches do not use the budget. When etcd is back after an
//!    outage, the call that opens the watch stream fills it.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Mutex as FairMutex, Notify};
use tokio::time::{Instant, timeout_at};

use crate::engine::credit::{Credit, Extra};
use crate::error::CallError;
use crate::sync::lock;

/// A call that takes longer is late.
const PROMPT: Duration = Duration::from_millis(500);

/// The longest period, as a multiple of the shortest.
const LONGEST: u32 = 4;

#[derive(Debug)]
pub(crate) struct Budget {
    balance: Mutex<Balance>,
    shortest_period: Duration,
    earned: Notify,
    /// Those who wait for credit stand in a line, so that an answer wakes only the first of each line.
    copies: FairMutex<()>,
    repeats: FairMutex<()>,
}

#[derive(Debug)]
struct Balance {
    credit: Credit,
    period: Duration,
    /// When the present period began.
    begun: Instant,
    /// When a call last ended promptly, or the period last grew. Silence after earlier calls is no news.
    news: Instant,
}

impl Balance {
    fn full(period: Duration) -> Self {
        let now = Instant::now();
        Self { credit: Credit::FULL, period, begun: now, news: now }
    }

    /// Adds the credit for the periods that have passed.
    fn update(&mut self) {
        let periods = self.begun.elapsed().div_duration_f64(self.period) as u32;
        self.credit.earn(periods);
        self.begun += self.period * periods;
    }

    fn stop_copies(&mut self) {
        self.update();
        self.credit = self.credit.min(Credit::RESERVE);
    }
}

impl Budget {
    pub(super) fn new(shortest_period: Duration) -> Self {
        Self {
            balance: Mutex::new(Balance::full(shortest_period)),
            shortest_period,
            earned: Notify::new(),
            copies: FairMutex::default(),
            repeats: FairMutex::default(),
        }
    }

    /// Accounts for the end of a call.
    pub(super) fn count<T>(&self, sent: Instant, outcome: &Result<T, CallError>) {
        let mut balance = lock(&self.balance);
        let is_prompt = sent.elapsed() <= PROMPT;
        let has_cost_nothing = |error: &CallError| (is_prompt || error.is_without_effect()) && !error.is_overload();
        match outcome {
            Ok(_) if is_prompt => *balance = Balance::full(self.shortest_period),
            Ok(_) => {
                balance.credit = Credit::RESERVE;
                balance.begun = Instant::now();
            }
            Err(error) if has_cost_nothing(error) => *balance = Balance::full(self.shortest_period),
            Err(_) if sent >= balance.news => {
                balance.stop_copies();
                balance.period = balance.period.mul_f64(1.0 + fastrand::f64()).min(self.shortest_period * LONGEST);
                balance.news = Instant::now();
            }
            Err(_) => return,
        }
        drop(balance);
        self.earned.notify_waiters();
    }

    /// Accounts for a renewal that etcd has acknowledged after this time, or not within it. A prompt one earns nothing,
    /// because etcd renews leases also while its writes are far behind.
    pub(crate) fn count_renewal(&self, took: Duration) {
        if took > PROMPT {
            lock(&self.balance).stop_copies();
        }
    }

    /// Waits until there is credit for a request, and pays for it. Cancel safe.
    pub(crate) async fn pay(&self, extra: Extra) {
        let line = match extra {
            Extra::Copy => &self.copies,
            Extra::Repeat => &self.repeats,
        };
        let _first = line.lock().await;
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
    async fn a_call_that_times_out_costs_nothing_if_another_was_answered_meanwhile() {
        let budget = Budget::new(PERIOD);
        tokio::join!(call(&budget, PERIOD, &Err(CallError::TimedOut)), call(&budget, PROMPT, &Ok(())));
        assert_eq!(spend(&budget, Extra::Copy), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn without_answers_repeats_become_rare() {
        let budget = Budget::new(PERIOD);
        let mut sent = Vec::new();
        for _ in 0..50 {
            sent.push(Instant::now());
            call(&budget, PERIOD, &Err(CallError::TimedOut)).await;
            assert_eq!(spend(&budget, Extra::Copy), 0);
            budget.pay(Extra::Repeat).await;
        }
        assert_eq!(sent[2] - sent[0], 2 * PERIOD, "the reserve pays at once");
        assert_eq!((sent[49] - sent[48]).as_secs_f64().round(), 20.0);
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

    /// A session that only holds makes no calls. A member may hang when it makes the next one.
    #[tokio::test(start_paused = true)]
    async fn an_idle_session_gets_its_budget_back_and_no_more() {
        let budget = Budget::new(PERIOD);
        budget.count_renewal(LATE);
        assert_eq!(spend(&budget, Extra::Copy), 0);
        sleep(PERIOD * 1_000).await;
        assert_eq!(spend(&budget, Extra::Copy), 10);
    }
}
