//! One budget for all copies and repeats of a session's requests, so that an overload of etcd ends by itself.
//!
//! 1. Each copy and each repeat spends one unit of [`Credit`], and waits while there is none.
//! 2. A call that ends promptly fills the budget. So a member that hangs is got round as long as another one answers.
//! 3. An answer that comes late shows that etcd is slow, and that no member hangs. Copies would only add to its load, so
//!    the budget falls to the reserve for repeats.
//! 4. Without any answer, the session earns one unit in the time limit of a call. So it still learns when etcd is back.
//! 5. First tries, deletions, and the streams for renewals and watches do not use the budget.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Mutex as FairMutex, Notify};
use tokio::time::{Instant, timeout};

use crate::engine::credit::{Credit, Extra};
use crate::error::CallError;
use crate::sync::lock;

/// A call that takes longer is late.
const PROMPT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Budget {
    balance: Mutex<Balance>,
    /// The time in which one unit is earned without an answer.
    period: Duration,
    earned: Notify,
    /// Those who wait for credit stand in a line, so that an answer wakes only the first of each line.
    copies: FairMutex<()>,
    repeats: FairMutex<()>,
}

#[derive(Debug)]
struct Balance {
    credit: Credit,
    /// The time until this has been turned into credit.
    counted: Instant,
}

impl Budget {
    pub(super) fn new(period: Duration) -> Self {
        Self {
            balance: Mutex::new(Balance { credit: Credit::FULL, counted: Instant::now() }),
            period,
            earned: Notify::new(),
            copies: FairMutex::default(),
            repeats: FairMutex::default(),
        }
    }

    /// Accounts for a call that has ended after the time `took`.
    pub(super) fn count<T>(&self, outcome: &Result<T, CallError>, took: Duration) {
        match outcome {
            Err(error) if error.is_overload() => self.lower(),
            _ if took <= PROMPT => self.set(Credit::FULL),
            Ok(_) => self.set(Credit::RESERVE),
            Err(_) => {}
        }
    }

    /// Stops the copies, and earns nothing: there is a sign that etcd is overloaded.
    pub(crate) fn lower(&self) {
        self.with_credit(|credit| *credit = Credit::RESERVE.min(*credit));
    }

    fn set(&self, credit: Credit) {
        *lock(&self.balance) = Balance { credit, counted: Instant::now() };
        self.earned.notify_waiters();
    }

    /// Waits until there is credit for a request, and pays for it. Cancel safe.
    pub(crate) async fn pay(&self, extra: Extra) {
        let line = match extra {
            Extra::Copy => &self.copies,
            Extra::Repeat => &self.repeats,
        };
        let _first = line.lock().await;
        loop {
            let earned = self.earned.notified();
            let is_paid = self.with_credit(|credit| credit.pay(extra));
            if is_paid {
                return;
            }
            let waited = lock(&self.balance).counted.elapsed();
            let _ = timeout(self.period.saturating_sub(waited), earned).await;
        }
    }

    /// Lets `spend` pay from the present credit, without waiting.
    pub(crate) fn with_credit<T>(&self, spend: impl FnOnce(&mut Credit) -> T) -> T {
        let mut balance = lock(&self.balance);
        let periods = balance.counted.elapsed().div_duration_f64(self.period) as u32;
        balance.credit.earn(periods);
        balance.counted += self.period * periods;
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

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_call_decides_how_many_copies_and_repeats_follow() {
        let refused = || failure(Status::unavailable("etcdserver: no leader"));
        let overloaded = || failure(Status::resource_exhausted("etcdserver: too many requests"));
        // The copies and repeats after it: if the budget was empty, and if it was full.
        for (outcome, took, after_empty, after_full) in [
            (Ok(()), PROMPT, (10, 2), (10, 2)),
            (refused(), PROMPT, (10, 2), (10, 2)),
            (Ok(()), LATE, (0, 2), (0, 2)),
            (overloaded(), PROMPT, (0, 0), (0, 2)),
            (Err(CallError::TimedOut), PERIOD, (0, 0), (10, 2)),
        ] {
            let budget = Budget::new(PERIOD);
            for expected in [after_full, after_empty] {
                budget.count(&outcome, took);
                let copies = spend(&budget, Extra::Copy);
                assert_eq!((copies, spend(&budget, Extra::Repeat)), expected, "{outcome:?} after {took:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_answers_one_repeat_goes_in_each_period_and_no_copy() {
        let budget = Budget::new(PERIOD);
        spend(&budget, Extra::Repeat);
        let begun = Instant::now();
        let repeats = async {
            for periods in 1..10 {
                budget.pay(Extra::Repeat).await;
                assert_eq!(begun.elapsed(), PERIOD * periods);
            }
        };
        tokio::select! {
            () = budget.pay(Extra::Copy) => panic!("a copy was paid"),
            () = repeats => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_ends_the_wait_at_once() {
        let budget = Budget::new(PERIOD);
        spend(&budget, Extra::Repeat);
        let mut copy = Box::pin(budget.pay(Extra::Copy));
        assert_eq!((&mut copy).now_or_never(), None);
        budget.count(&Ok(()), Duration::ZERO);
        assert_eq!(copy.now_or_never(), Some(()));
    }

    /// A session that only holds makes no calls. A member may hang when it makes the next one.
    #[tokio::test(start_paused = true)]
    async fn an_idle_session_gets_its_budget_back_and_no_more() {
        let budget = Budget::new(PERIOD);
        budget.count(&Ok(()), LATE);
        sleep(PERIOD * 1_000).await;
        assert_eq!(spend(&budget, Extra::Copy), 10);
    }
}
