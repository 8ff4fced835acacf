//! Serves one stream for the watches of many observers.
//!
//! 1. It never waits for an observer. One that falls behind loses its watch, and resumes on a new one.
//! 2. A watch that nobody follows any more is cancelled, also if etcd was still creating it, or has compacted it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use etcd_client::{WatchOptions, WatchResponse};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::multiplex::{Multiplex, WatchReply};
use crate::client::requests::Requests;
use crate::error::{CallError, Error, Verdict, is_wrong_password, verdict};

/// What an observer gets. Its channel closes if it has to move to another stream, although nothing has failed.
pub(crate) type Relayed = Result<WatchResponse, StreamFailure>;

/// Why a stream has ended for all its watches.
#[derive(Clone)]
pub(crate) enum StreamFailure {
    Broken(String),
    /// Another stream would fail in the same way.
    Final(Arc<Error>),
    /// The login for it was refused.
    Refused(Refusal),
}

/// etcd's final refusal of a login, and when it came.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) error: Arc<Error>,
    pub(crate) at: Instant,
}

impl From<CallError> for StreamFailure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Etcd(source)
                if verdict(&source) == Verdict::Never && !is_wrong_password(&source.to_string()) =>
            {
                Self::Final(Arc::new(source.into()))
            }
            error => Self::Broken(error.to_string()),
        }
    }
}

pub(super) struct NewWatch {
    pub(super) id: i64,
    pub(super) key: Vec<u8>,
    pub(super) options: WatchOptions,
    pub(super) observer: mpsc::Sender<Relayed>,
}

pub(super) enum WatchOrder {
    Create(Box<NewWatch>),
    Cancel(i64),
}

struct RelayedWatch {
    observer: mpsc::Sender<Relayed>,
    is_created: bool,
}

pub(super) struct Relay {
    orders: mpsc::UnboundedReceiver<WatchOrder>,
    watches: HashMap<i64, RelayedWatch>,
    /// What etcd has created, and nobody follows.
    surplus: VecDeque<i64>,
    /// How many watches etcd has created or refused.
    answers: Arc<AtomicU64>,
}

impl Relay {
    pub(super) fn new(orders: mpsc::UnboundedReceiver<WatchOrder>, answers: Arc<AtomicU64>) -> Self {
        Self { orders, watches: HashMap::new(), surplus: VecDeque::new(), answers }
    }

    /// Opens the stream, and serves it until it fails.
    pub(super) async fn run(&mut self, requests: &Requests) -> Result<(), CallError> {
        let Some(WatchOrder::Create(first)) = self.orders.recv().await else { return Ok(()) };
        let NewWatch { id, key, options, observer } = *first;
        self.watches.insert(id, RelayedWatch { observer, is_created: false });
        let mut stream = Multiplex::open(requests, id, key, options).await?;
        loop {
            while stream.has_room()
                && let Some(id) = self.surplus.pop_front()
            {
                stream.cancel(id).await?;
            }
            tokio::select! {
                order = self.orders.recv(), if stream.has_room() => match order {
                    None => return Ok(()),
                    Some(WatchOrder::Cancel(id)) => self.forget(id),
                    Some(WatchOrder::Create(watch)) if watch.observer.is_closed() => {}
                    Some(WatchOrder::Create(watch)) => {
                        let NewWatch { id, key, options, observer } = *watch;
                        self.watches.insert(id, RelayedWatch { observer, is_created: false });
                        stream.create(id, key, options).await?;
                    }
                },
                next = stream.next() => {
                    let ended = || etcd_client::Error::WatchError("the stream ended".to_owned());
                    let (reply, response) = next?.ok_or_else(ended)?;
                    self.hear(reply, response);
                }
            }
        }
    }

    /// Tells all observers, also those whose watches were not sent yet.
    pub(super) fn fail(mut self, failure: &StreamFailure) {
        self.orders.close();
        let mut observers: Vec<_> = self.watches.into_values().map(|watch| watch.observer).collect();
        while let Ok(order) = self.orders.try_recv() {
            if let WatchOrder::Create(watch) = order {
                observers.push(watch.observer);
            }
        }
        for observer in observers {
            let _ = observer.try_send(Err(failure.clone()));
        }
    }

    fn hear(&mut self, reply: WatchReply, response: WatchResponse) {
        if response.created() {
            self.answers.fetch_add(1, Relaxed);
        }
        match reply {
            WatchReply::Created(id) => match self.watches.get_mut(&id) {
                Some(watch) => {
                    watch.is_created = true;
                    self.pass_on(id, response);
                }
                None => self.surplus.push_back(id),
            },
            WatchReply::Events(id) => self.pass_on(id, response),
            WatchReply::Refused(id) | WatchReply::Cancelled(Some(id)) => {
                self.pass_on(id, response);
                self.forget(id);
            }
            WatchReply::Cancelled(None) | WatchReply::Nothing => {}
        }
    }

    fn pass_on(&mut self, id: i64, response: WatchResponse) {
        let Some(watch) = self.watches.get(&id) else { return };
        let passed = watch.observer.try_send(Ok(response));
        if passed.is_err() {
            self.forget(id);
        }
    }

    fn forget(&mut self, id: i64) {
        let watch = self.watches.remove(&id);
        if watch.is_some_and(|watch| watch.is_created) {
            self.surplus.push_back(id);
        }
    }
}
