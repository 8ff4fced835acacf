//! Connects to an address, and tries the member there.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use etcd_client::ConnectOptions;
use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::HeaderValue;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::transport::Endpoint;

use super::link::Link;
use super::proof::Marks;
use super::request_kind::RequestKind;
use super::unanswered::CALL;

/// The pause before the first redial. Each further pause is longer by a third. That makes seven connections in the 5 s of a
/// request: if one of three members hangs, all of them reach it once in 2,187 times.
const REDIAL: Duration = Duration::from_millis(300);

/// An address, and what the member there has to show.
#[derive(Clone)]
pub(super) struct Dial<'a> {
    pub(super) at: SocketAddr,
    pub(super) endpoint: Endpoint,
    pub(super) options: &'a ConnectOptions,
    /// For an address that the caller has not given.
    pub(super) marks: Option<Marks>,
    /// What the member has to serve after a read.
    pub(super) kinds: Vec<RequestKind>,
    /// Since when the member in use has been silent, if it may only be slow.
    pub(super) rival: Option<Instant>,
    pub(super) token: Option<HeaderValue>,
    /// Gets the link when it has served the read.
    pub(super) readable: mpsc::UnboundedSender<Link>,
}

/// Dials again, in turn, the addresses whose first dial has no outcome yet. A balancer may choose another member each time.
#[derive(Default)]
pub(super) struct Redials<'a> {
    silent: VecDeque<Weak<Dial<'a>>>,
    /// When the next one is due, and the pause before it.
    next: Option<(Instant, Duration)>,
    under_way: FuturesUnordered<BoxFuture<'a, Result<Link, Status>>>,
}

impl Dial<'_> {
    pub(super) async fn run(&self) -> Result<Link, Status> {
        let link = Link::connect(self.at, &self.endpoint).await?;
        let mut read_took = read(&link).await?;
        if let Some(marks) = &self.marks {
            marks.prove(&link, self.options).await?;
        }
        if let Some(token) = &self.token {
            link.keep_token(token);
        }
        let _ = self.readable.send(link.clone());
        ask(&link, &self.kinds).await?;
        // If all members are slow, one is first by chance. A read can also have waited for an election, so it is tried again.
        while self.rival.is_some_and(|since| since.elapsed() < (3 * read_took).min(CALL)) {
            read_took = read(&link).await?;
        }
        Ok(link)
    }
}

/// Returns how long a read takes.
async fn read(link: &Link) -> Result<Duration, Status> {
    let begun = Instant::now();
    ask(link, &[RequestKind::Read]).await?;
    Ok(begun.elapsed())
}

/// A link that is used later then knows how slow its member is, and what it has not served.
async fn ask(link: &Link, kinds: &[RequestKind]) -> Result<(), Status> {
    for kind in kinds {
        link.health.ask(*kind);
    }
    link.serve(kinds).await
}

impl<'a> Redials<'a> {
    /// Adds the address of `first`, which begins at `begins`, for as long as its owner keeps it.
    pub(super) fn add(&mut self, first: &Arc<Dial<'a>>, begins: Instant) {
        self.silent.push_back(Arc::downgrade(first));
        self.next.get_or_insert((begins + REDIAL, REDIAL));
    }

    /// Returns the first link whose member serves. Cancel safe.
    pub(super) async fn winner(&mut self) -> Link {
        loop {
            let Some((due, pause)) = self.next else { return std::future::pending().await };
            tokio::select! {
                biased;
                Some(outcome) = self.under_way.next() => if let Ok(link) = outcome {
                    return link;
                },
                () = sleep_until(due) => {
                    self.redial();
                    let pause = pause + pause / 3;
                    self.next = Some((Instant::now() + pause, pause));
                }
            }
        }
    }

    fn redial(&mut self) {
        self.silent.retain(|first| first.strong_count() > 0);
        let Some(first) = self.silent.pop_front().and_then(|first| first.upgrade()) else { return };
        self.silent.push_back(Arc::downgrade(&first));
        let dial = Dial::clone(&first);
        self.under_way.push(async move { dial.run().await }.boxed());
    }
}
