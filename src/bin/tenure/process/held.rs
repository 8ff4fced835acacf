//! A lock or a leadership that the command holds.

use std::future::pending;
use std::ops::Deref;
use std::time::Duration;

use tenure::{Election, Guard, Health, Leadership, Loss, Number, Result, Session, Slot};
use tokio::time::Instant;

/// A lock, a leadership, a number, or the right to run a slot of a job.
#[derive(Debug)]
pub(crate) enum Hold {
    /// An exclusive lock without `--direct`, as `etcdctl lock` takes it, and when its `--timeout` ends.
    PlainLock(Guard, Option<Instant>),
    /// Any other lock.
    Lock(Guard),
    Leadership(Leadership),
    /// A leadership that heeds the priorities of the candidates.
    Ranked(Leadership, Box<Election>),
    Number(Number),
    Slot(Slot, SlotRules),
}

/// How the slots of a job run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotRules {
    /// In a schedule.
    pub(crate) period: Option<Duration>,
    pub(crate) at_most_once: bool,
}

impl Hold {
    /// Returns the key for CMD and for the output. [`Guard::key`] would switch `--direct` off.
    pub(crate) fn key(&self) -> &str {
        self.key_without_effect()
    }

    /// Waits while renewals fail, because a command would have to end at once. Fails if the hold has ended.
    pub(crate) async fn safe(&self, session: &Session) -> Result<(), Loss> {
        let health = session.health();
        tokio::select! {
            loss = self.lost() => return Err(loss),
            _ = health.wait_for(Health::is_safe) => {}
        }
        if self.is_valid() { Ok(()) } else { Err(self.lost().await) }
    }

    /// Completes when a leader has to transfer to a higher priority.
    pub(crate) async fn outranked(&self) {
        let Self::Ranked(term, election) = self else { return pending().await };
        election.outranked(term).await;
    }

    /// Releases it. For a slot, this records that it has run.
    pub(crate) async fn release(self) -> Result<()> {
        match self {
            Self::Slot(slot, _) => slot.done().await,
            Self::PlainLock(guard, _) | Self::Lock(guard) => guard.unlock().await,
            Self::Leadership(term) => term.resign().await,
            Self::Ranked(term, election) => {
                election.prepare_resignation(&term).await;
                term.resign().await
            }
            Self::Number(number) => number.unlock().await,
        }
    }
}

impl Deref for Hold {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        match self {
            Self::PlainLock(guard, _) | Self::Lock(guard) => guard,
            Self::Leadership(term) | Self::Ranked(term, _) => term,
            Self::Number(number) => number,
            Self::Slot(slot, _) => slot,
        }
    }
}
