//! A place in a queue that you keep when you stop waiting.

use std::fmt;
use std::marker::PhantomData;

use super::grant::Grant;
use super::name_use::NameUse;
use super::queue_handle::{Campaign, QueueHandle};
use crate::engine::messages::WaitMode;
use crate::engine::rule::Rule;
use crate::error::{Error, Loss, Result};
use crate::guard::Guard;
use crate::queue::queries::Read;
use crate::session::driver::claim::Claim;
use crate::session::driver::view::Progress;

const SPENT: &str = "the ticket was granted before and is spent";

/// A place in the queue, which you keep until you get the lock or drop the ticket.
///
/// If you drop the future of `lock()`, you lose your place. A ticket keeps it: you can wait in a `select!` loop, with a
/// timeout, or later. Dropping the ticket gives up the place in the background.
///
/// When its turn comes, the ticket blocks the queue, even if nobody awaits [`granted`](Self::granted). Everybody behind
/// it waits until you release the lock or drop the ticket.
///
/// If the session loses its lease, the place is lost, too. [`granted`](Self::granted) then queues again at the back,
/// and a warning is logged.
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let etcd = tenure::testing::Etcd::start().await?;
/// # let session = tenure::Session::open(etcd.client().await?).await?;
/// # let mut other_work = tokio::time::interval(std::time::Duration::from_millis(1));
/// let mut ticket = session.mutex("jobs/reindex").enqueue().await?;
/// let guard = loop {
///     tokio::select! {
///         guard = ticket.granted() => break guard?,
///         // No `?` here: `position` fails in an outage, and a return would drop the ticket.
///         _ = other_work.tick() => match ticket.position().await {
///             Ok(ahead) => println!("{ahead} ahead of us"),
///             Err(error) => println!("still waiting: {error}"),
///         },
///     }
/// };
/// guard.unlock().await?;
/// # Ok(())
/// # }
/// ```
///
/// `cargo run --example ticket` shows a place that survives other branches of a `select!`.
#[must_use = "a ticket that is dropped gives its place up"]
pub struct Ticket<G = Guard> {
    /// `None` once it is spent.
    claim: Option<Box<Claim>>,
    campaign: Option<Box<dyn Campaign>>,
    /// Only in an election, until it is spent.
    pub(crate) name_use: Option<NameUse>,
    queue: QueueHandle,
    granted: PhantomData<fn() -> G>,
}

impl<G: Grant> Ticket<G> {
    /// Waits until you get the lock. You can use a ticket once.
    ///
    /// # Errors
    ///
    /// [`Error::Closed`] if the session is closed first. [`Error::Etcd`] if etcd refuses. An outage of etcd is no
    /// error. After an error, the place is lost, and the next call queues again at the back.
    ///
    /// In a queue of hundreds, [`Error::KindMismatch`] and [`Error::CapacityMismatch`] can come here, and not from
    /// `enqueue`.
    ///
    /// # Panics
    ///
    /// If the ticket has been used.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. If you drop the future, you keep your place.
    pub async fn granted(&mut self) -> Result<G> {
        let granted = self.queue.hold(self.claim.as_mut().expect(SPENT), &mut self.campaign).await;
        // A candidate may still watch something, or have asked for another place.
        self.campaign = self.queue.new_campaign();
        granted?;
        let grant = self.queue.grant(*self.claim.take().expect(SPENT));
        self.name_use = None;
        Ok(grant)
    }

    /// Returns how many are before you in the queue. It is your turn if that is 0, and with readers or a semaphore
    /// perhaps earlier. You hold the lock only when [`granted`](Self::granted) has returned.
    ///
    /// Each call reads the whole queue, so ask rarely: 200 waiters that asked once a second cost 1.5 MB/s.
    ///
    /// # Errors
    ///
    /// - [`Error::Unknown`] if etcd does not answer in time, and [`Error::Etcd`] if it refuses or cannot be reached.
    ///   You still have your place.
    /// - [`Error::Lost`] if the place was lost and [`granted`](Self::granted) has not queued again yet.
    ///
    /// Keep the ticket after these errors: `granted` waits through an outage.
    ///
    /// # Panics
    ///
    /// If the ticket has been used.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn position(&self) -> Result<usize> {
        let place = self.claim.as_ref().expect(SPENT).place().ok_or(Error::Lost(Loss::Deleted))?;
        let position = self.queue.list(Read::Keys).await?.iter().position(|kv| kv.key() == &*place.key);
        position.filter(|_| place.stands()).ok_or_else(|| Error::Lost(place.lease.loss().unwrap_or(Loss::Deleted)))
    }
}

impl<G> fmt::Debug for Ticket<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("name", &self.queue.as_str()).finish_non_exhaustive()
    }
}

impl QueueHandle {
    pub(crate) async fn enqueue<G: Grant>(&self, rule: Rule, value: Vec<u8>) -> Result<Ticket<G>> {
        let mut claim = self.claim(rule, value, WaitMode::Wait)?;
        claim.reach(Progress::Queued).await?;
        Ok(Ticket {
            campaign: self.begin_campaign(),
            claim: Some(claim),
            name_use: None,
            queue: self.clone(),
            granted: PhantomData,
        })
    }
}
