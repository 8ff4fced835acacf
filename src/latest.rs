//! [`Latest`]: a value that a task of the session keeps up to date.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::watch;
use tokio::task::coop::poll_proceed;
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;

use crate::error::{Error, Result};

/// The latest value of something that changes: the [health](crate::Session::health) of a session, or the
/// [role](crate::Election::role) of a replica.
///
/// Every call gives you a copy, so your code cannot delay the session. As a [`Stream`], it begins with the present value,
/// and ends after the session was closed. A clone begins anew. If the value changes several times between two calls, you
/// get only the last one.
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let etcd = tenure::testing::Etcd::start().await?;
/// # let session = tenure::Session::open(etcd.client().await?).await?;
/// let mut health = session.health();
/// assert!(health.get().is_safe());
/// # session.close().await?;
/// while let Some(now) = health.next().await {
///     tracing::info!("the session is {now:?}");
/// }
/// # Ok(())
/// # }
/// ```
pub struct Latest<T> {
    channel: watch::Receiver<T>,
    /// Says whether no other value can follow, even if the channel stays open.
    is_final: fn(&T) -> bool,
    position: StreamPosition<T>,
}

enum StreamPosition<T> {
    Unread,
    Reading(WatchStream<T>),
    Ended,
}

impl<T> Latest<T> {
    pub(crate) fn new(channel: watch::Receiver<T>, is_final: fn(&T) -> bool) -> Self {
        Self { channel, is_final, position: StreamPosition::Unread }
    }
}

impl<T: Clone + Send + Sync + 'static> Latest<T> {
    /// Returns the present value. After the session was closed, that is the last one.
    #[must_use]
    pub fn get(&self) -> T {
        self.channel.borrow().clone()
    }

    /// Waits for a value for which `is_wanted` returns true, and returns it. That can be the present one.
    ///
    /// This has no effect on what [`next`](Self::next) returns.
    ///
    /// # Errors
    ///
    /// [`Error::Closed`] if no such value can come any more: the session is closed, or the name of the election is
    /// invalid.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn wait_for(&self, mut is_wanted: impl FnMut(&T) -> bool) -> Result<T> {
        let mut values = self.clone();
        while let Some(value) = values.next().await {
            if is_wanted(&value) {
                return Ok(value);
            }
        }
        Err(Error::Closed)
    }

    /// Returns the present value at the first call. Each later call waits for a change. Returns `None` after the last
    /// value.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. If you drop the future, the next call returns the value.
    pub async fn next(&mut self) -> Option<T> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    fn poll_value(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        if let StreamPosition::Unread = self.position {
            self.position = StreamPosition::Reading(WatchStream::new(self.channel.clone()));
        }
        let StreamPosition::Reading(values) = &mut self.position else { return Poll::Ready(None) };
        let value = ready!(Pin::new(values).poll_next(context));
        if value.as_ref().is_none_or(self.is_final) {
            self.position = StreamPosition::Ended;
        }
        Poll::Ready(value)
    }
}

impl<T: Clone + Send + Sync + 'static> Stream for Latest<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        // A loop in which every call is ready must not starve the renewals.
        let budget = ready!(poll_proceed(context));
        let value = ready!(self.poll_value(context));
        budget.made_progress();
        Poll::Ready(value)
    }
}

impl<T> Clone for Latest<T> {
    fn clone(&self) -> Self {
        Self::new(self.channel.clone(), self.is_final)
    }
}

impl<T: Clone + fmt::Debug> fmt::Debug for Latest<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.channel.borrow().clone();
        f.debug_tuple("Latest").field(&value).finish()
    }
}
