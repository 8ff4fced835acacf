//! The work of the services, which does not always behave well.

use std::future::{pending, poll_fn};
use std::panic::resume_unwind;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tenure::Guard;
use tokio::task::coop::{consume_budget, has_budget_remaining};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::ledger::Ledger;

#[derive(Clone, Copy, Debug)]
pub(super) enum Manner {
    /// It returns when `ending` fires.
    Obedient,
    /// It ignores `ending`.
    Deaf,
    /// It ignores `ending`, and uses up tokio's budget whenever it is polled.
    Busy,
    /// It panics, until the storm is over.
    Panics,
}

pub(super) const MANNERS: [Manner; 4] = [Manner::Obedient, Manner::Deaf, Manner::Busy, Manner::Panics];

impl Manner {
    /// Works under `guard`, and checks that it is never polled without the hold.
    pub(super) async fn work(self, guard: &Guard, ending: CancellationToken, ledger: &Ledger) {
        let _working = ledger.begin_work(guard);
        let mut work = pin!(self.behave(ending, ledger));
        poll_fn(|context| {
            assert!(guard.is_valid(), "work goes on after the end of {}", guard.key());
            work.as_mut().poll(context)
        })
        .await;
    }

    async fn behave(self, ending: CancellationToken, ledger: &Ledger) {
        match self {
            Self::Obedient => ending.cancelled().await,
            Self::Deaf => pending().await,
            // It does not ask for the next poll, because virtual time passes only while all tasks wait.
            Self::Busy => {
                poll_fn(|context| {
                    while has_budget_remaining() {
                        let _ = pin!(consume_budget()).poll(context);
                    }
                    Poll::Pending
                })
                .await
            }
            Self::Panics => {
                sleep(Duration::from_millis(200)).await;
                if ledger.storm.is_cancelled() && !ledger.calm.is_cancelled() {
                    // Unlike `panic!`, this passes by the hook that fails the storm.
                    resume_unwind(Box::new("on purpose"));
                }
                ending.cancelled().await;
            }
        }
    }
}
