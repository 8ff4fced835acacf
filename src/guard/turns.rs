//! The work of all partitions runs in one task, and shares tokio's budget for it. Without turns, the first busy
//! partition would use up the budget at every poll, and the others would never get on.

use std::future::Future;
use std::pin::pin;
use std::task::Poll;

use futures_util::{pending, poll};
use tokio::sync::Mutex;
use tokio::task::coop::{has_budget_remaining, unconstrained};
use tokio::task::yield_now;

/// The queue of the work that wants to be polled. tokio's mutex is fair.
#[derive(Default)]
pub(crate) struct Turns(Mutex<()>);

impl Turns {
    /// Runs `work`. Each poll comes after those that were due before, and finds some budget.
    pub(crate) async fn take<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let turn = unconstrained(self.0.lock()).await;
            while !has_budget_remaining() {
                yield_now().await;
            }
            if let Poll::Ready(output) = poll!(&mut work) {
                return output;
            }
            drop(turn);
            // Until the work is woken.
            pending!();
        }
    }

    /// Completes when all work that waits for its turn now has been polled.
    pub(super) async fn round(&self) {
        drop(self.0.lock().await);
    }
}
