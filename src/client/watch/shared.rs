//! The few streams that the observers of a session or a viewer share in one [runtime](super::runtimes). A proxy
//! allows a connection about 100 streams.
//!
//! 1. A watch takes the newest stream. A stream ends with its last watch.
//! 2. A stream keeps its [token](super::token), and may fall silent. So an observer can ask for a newer stream than its
//!    last one. The other watches stay where they are.
//! 3. If there are too many streams, the one with the fewest watches is closed. Its observers resume on the newest one.
//! 4. The task of a stream logs in, not each observer. For a while after a refusal, all get that refusal again.
//!    The login after a failed check is no part of this.
//! 5. Each read of an observer is a stream, too. So they take turns.

use std::mem::replace;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use etcd_client::{GetOptions, GetResponse, WatchOptions};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::relay::{NewWatch, Refusal, Relay, Relayed, StreamFailure, WatchOrder};
use super::token::WatchToken;
use crate::client::budget::CallPurpose;
use crate::client::kv::Epoch;
use crate::client::requests::Requests;
use crate::error::CallError;
use crate::sync::lock;
use crate::transport::patiently;

const MAX_STREAMS: usize = 4;

/// How many reads may be on their way for watches that start, and for checks of watches. After a new
/// connection, the last of 1,000 observers therefore goes on after about 170 round trips.
const MAX_START_READS: usize = 6;
const MAX_CHECK_READS: usize = 4;

/// A read that takes longer may have met a member that hangs, and gives its turn up.
const LONGEST_TURN: Duration = Duration::from_secs(1);

/// How many responses wait for an observer whose task does not run.
const MAX_PENDING_RESPONSES: usize = 1_024;

pub(crate) struct SharedStreams {
    pub(crate) requests: Requests,
    /// How long a watch may be silent, or a login refused: the TTL of a session.
    pub(crate) ttl: Duration,
    streams: Mutex<OpenStreams>,
    start_reads: Semaphore,
    check_reads: Semaphore,
}

/// The right to send a read.
pub(crate) struct ReadTurn<'a> {
    purpose: CallPurpose,
    _permit: Option<SemaphorePermit<'a>>,
}

#[derive(Default)]
struct OpenStreams {
    /// The oldest comes first.
    open: Vec<Weak<SharedStream>>,
    last_number: u64,
    last_id: i64,
    /// How the last login has ended, if it was refused.
    refusal: Option<Refusal>,
}

/// Each of its watches keeps it.
struct SharedStream {
    number: u64,
    /// The history in which it was opened. Its revisions say nothing about a later one.
    epoch: Epoch,
    /// How many of its watches etcd has created or refused.
    answers: Arc<AtomicU64>,
    orders: mpsc::UnboundedSender<WatchOrder>,
    /// Set if the stream has logged in before it opened.
    token: Arc<OnceLock<WatchToken>>,
    task: AbortOnDropHandle<()>,
}

/// Which stream an observer needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StreamChoice {
    /// The number of a stream that will not do, or 0.
    pub(crate) newer_than: u64,
    /// If no stream is newer, the next one needs a new token.
    pub(crate) needs_login: bool,
}

/// Dropping it cancels the watch.
pub(crate) struct SharedWatch {
    id: i64,
    stream: Arc<SharedStream>,
    responses: mpsc::Receiver<Relayed>,
}

impl SharedStreams {
    pub(crate) fn new(requests: Requests, ttl: Duration) -> Arc<Self> {
        Arc::new(Self {
            requests,
            ttl,
            streams: Mutex::default(),
            start_reads: Semaphore::new(MAX_START_READS),
            check_reads: Semaphore::new(MAX_CHECK_READS),
        })
    }

    /// Begins a watch. Its first response says whether etcd has created it. Fails if it needs a login, and one was just
    /// refused.
    pub(crate) fn watch(
        self: &Arc<Self>,
        key: &str,
        options: WatchOptions,
        choice: StreamChoice,
    ) -> Result<SharedWatch, Refusal> {
        let mut streams = lock(&self.streams);
        let is_open = |stream: &Arc<SharedStream>| !stream.orders.is_closed() && !stream.epoch.is_over();
        let mut open: Vec<_> = streams.open.iter().filter_map(Weak::upgrade).filter(is_open).collect();
        let mut retired = None;
        if open.last().is_none_or(|newest| newest.number <= choice.newer_than) {
            let is_recent = |refusal: &Refusal| refusal.at.elapsed() < self.login_pause();
            if let Some(refusal) = streams.refusal.clone().filter(|refusal| choice.needs_login && is_recent(refusal)) {
                return Err(refusal);
            }
            if open.len() == MAX_STREAMS {
                let smallest = (0..open.len()).min_by_key(|at| Arc::strong_count(&open[*at]));
                retired = smallest.map(|at| open.remove(at));
            }
            streams.last_number += 1;
            open.push(self.open(streams.last_number, choice));
        }
        streams.open = open.iter().map(Arc::downgrade).collect();
        streams.last_id += 1;
        let id = streams.last_id;
        let stream = open.last().expect("one was opened").clone();
        let (observer, responses) = mpsc::channel(MAX_PENDING_RESPONSES);
        // If the stream has just ended, the observer finds its channel closed.
        let _ = stream.orders.send(WatchOrder::Create(Box::new(NewWatch { id, key: key.into(), options, observer })));
        drop(streams);
        if let Some(retired) = retired {
            retired.task.abort();
        }
        Ok(SharedWatch { id, stream, responses })
    }

    /// Returns the least time from a refused login to the next one.
    pub(crate) fn login_pause(&self) -> Duration {
        (self.ttl / 10).min(self.requests.call_limit)
    }

    /// Waits for a turn to [read](Self::read), for one TTL at most: observers whose runtime stands still keep theirs.
    /// Checks have turns of their own, because they must not delay the start of a watch. Cancel safe.
    pub(crate) async fn turn(&self, purpose: CallPurpose) -> ReadTurn<'_> {
        let turns = match purpose {
            CallPurpose::Work => &self.start_reads,
            CallPurpose::Check => &self.check_reads,
        };
        let permit = patiently(self.ttl, self.requests.recovery.over(), turns.acquire()).await;
        ReadTurn { purpose, _permit: permit.and_then(Result::ok) }
    }

    /// Reads the keys with a prefix.
    pub(crate) async fn read(
        &self,
        turn: ReadTurn<'_>,
        prefix: &str,
        options: GetOptions,
    ) -> Result<GetResponse, CallError> {
        let mut kv = self.requests.kv.clone();
        let mut read = Box::pin(self.requests.call_as(turn.purpose, kv.get(prefix, Some(options.with_prefix()))));
        if let Some(answer) = patiently(LONGEST_TURN, self.requests.recovery.over(), &mut read).await {
            return answer;
        }
        drop(turn);
        read.await
    }

    /// The task runs in the runtime of the caller. If that shuts down, the other observers move to a new stream.
    fn open(self: &Arc<Self>, number: u64, choice: StreamChoice) -> Arc<SharedStream> {
        let (orders, ordered) = mpsc::unbounded_channel();
        let token = Arc::<OnceLock<WatchToken>>::default();
        let answers = Arc::<AtomicU64>::default();
        let epoch = self.requests.kv.epoch();
        let serving =
            self.clone().serve(Relay::new(ordered, answers.clone()), choice.needs_login.then(|| token.clone()));
        Arc::new(SharedStream {
            number,
            epoch,
            answers,
            orders,
            token,
            task: AbortOnDropHandle::new(tokio::spawn(serving)),
        })
    }

    async fn serve(self: Arc<Self>, mut relay: Relay, login: Option<Arc<OnceLock<WatchToken>>>) {
        if let Some(login) = login {
            let mut token = WatchToken::default();
            let renewed = token.renew(&self.requests).await;
            let refusal = renewed.err().map(|error| Refusal { error: Arc::new(error), at: Instant::now() });
            let last = replace(&mut lock(&self.streams).refusal, refusal.clone());
            if let Some(refusal) = refusal {
                if last.is_none_or(|last| last.at.elapsed() > self.ttl) {
                    let error = &*refusal.error;
                    tracing::warn!(target: "tenure::election::observe", %error, "observers cannot log in, and see no changes");
                }
                return relay.fail(&StreamFailure::Refused(refusal));
            }
            let _ = login.set(token);
        }
        if let Err(error) = relay.run(&self.requests).await {
            relay.fail(&error.into());
        }
    }
}

impl SharedWatch {
    /// Returns the first response, as [`next`](Self::next) does. Many watches may be in line before this one, so it
    /// times out only if etcd answers for none of them.
    pub(crate) async fn first(&mut self, requests: &Requests) -> Result<Option<Relayed>, CallError> {
        loop {
            let answers = self.stream.answers.load(Relaxed);
            if let Some(first) = patiently(requests.call_limit, requests.recovery.over(), self.next()).await {
                return Ok(first);
            }
            if self.stream.answers.load(Relaxed) == answers {
                return Err(CallError::TimedOut);
            }
        }
    }

    /// Returns the next response. `None` means that nothing has failed, but the observer needs a new watch. Cancel
    /// safe.
    pub(crate) async fn next(&mut self) -> Option<Relayed> {
        self.responses.recv().await
    }

    pub(crate) fn stream_number(&self) -> u64 {
        self.stream.number
    }

    /// Returns whether its stream has a token that is certainly valid.
    pub(crate) fn has_fresh_token(&self) -> bool {
        self.stream.token.get().is_some_and(WatchToken::is_fresh)
    }
}

impl Drop for SharedWatch {
    fn drop(&mut self) {
        let _ = self.stream.orders.send(WatchOrder::Cancel(self.id));
    }
}
