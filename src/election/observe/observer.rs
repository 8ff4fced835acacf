//! The task that follows an election for one consumer.
//!
//! 1. An observer knows the candidates at one revision, and moves on by whole revisions. If a leader and its successor
//!    are deleted at the same revision, it never reports the successor.
//! 2. It never goes back. After a break it watches and reads the present. If it may have missed a leader, and the gap
//!    is short, it watches from where it was instead. If etcd has compacted that revision, it continues at the oldest
//!    one that is left. If the consumer is too slow, it skips to the present.
//! 3. If etcd's history is rewound, the observer starts afresh. Lower revisions count again.
//! 4. Its watch [shares a stream](crate::client::watch::shared). A move to another one is a break like any other.
//! 5. If its token is void and etcd refuses the login, it waits for one TTL: the user may have a new password.
//! 6. A watch can lose an event. So the observer reads the present after one TTL of silence, and [checks](super::check)
//!    a busy watch. If that check finds a difference, the observer starts afresh. It may have reported a wrong leader,
//!    so the true one can have a lower token.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::check::BusyCheck;
use super::step::{Continuation, ElectionRead, Event, Observation, ObserverState, What, step};
use crate::backoff;
use crate::client::budget::CallPurpose;
use crate::client::data_below;
use crate::client::kv::Epoch;
use crate::client::watch::relay::{Refusal, Relayed, StreamFailure};
use crate::client::watch::shared::{ReadTurn, SharedStreams, SharedWatch, StreamChoice};
use crate::client::watch::token::{TokenAge, pause_after_break};
use crate::client::watch::unshared;
use crate::election::leader::Leader;
use crate::error::{CallError, Error, Result, is_denial, lacks_user};
use crate::latest::Latest;
use crate::name::{Key, Name};
use crate::printable::printable;
use crate::session::Health;
use crate::transport::SILENCE_THRESHOLD;
use etcd_client::{self, EventType, GetOptions, WatchOptions, WatchResponse};

/// How many observations wait for a slow consumer. After that, it gets only the present one.
const MAX_PENDING_OBSERVATIONS: usize = 1_024;

pub(super) struct Observer {
    streams: Arc<SharedStreams>,
    /// How long its login may be refused.
    patience: Duration,
    /// The history that `state` is of.
    epoch: Epoch,
    name: Arc<Name>,
    consumer: mpsc::Sender<Result<Observation>>,
    state: ObserverState,
    check: BusyCheck,
    /// The consumer has missed something. It gets the present state when it has room.
    behind: bool,
}

/// Where a watch has begun.
enum WatchOrigin {
    Present,
    /// Until the watch has passed the `unconfirmed` read, it may belong to another history than the observer's state.
    Past {
        unconfirmed: Option<ElectionRead>,
    },
}

/// Why a watch ended.
#[derive(Debug)]
enum Break {
    /// To be opened again, where it was.
    Broken(String),
    /// Its stream has not failed, but serves it no longer.
    Moved,
    /// etcd has compacted the revisions before this one.
    Compacted(i64),
    /// etcd's history is another one.
    Rewound,
    /// A check has shown that the observer's state is wrong.
    LostEvent,
    /// The permission is missing, or only a fresh token: etcd before 3.5.6 says the same in both cases.
    Denied(String),
    /// etcd refuses the login for its stream.
    Refused(Refusal),
    /// It cannot go on.
    Failed(Error),
}

impl Break {
    /// Etcd has cancelled the watch; `compacted` is zero if it was not for that.
    fn cancelled(reason: &str, compacted: i64) -> Self {
        if compacted > 0 {
            Self::Compacted(compacted)
        } else if is_denial(reason) {
            Self::Denied(reason.to_owned())
        } else {
            Self::Broken(reason.to_owned())
        }
    }
}

impl From<StreamFailure> for Break {
    fn from(failure: StreamFailure) -> Self {
        match failure {
            StreamFailure::Broken(why) => Self::Broken(why),
            StreamFailure::Final(error) => Self::Failed(error.duplicate()),
            StreamFailure::Refused(refusal) => Self::Refused(refusal),
        }
    }
}

impl From<CallError> for Break {
    fn from(error: CallError) -> Self {
        StreamFailure::from(error).into()
    }
}

impl Observer {
    /// Only the observer of a session has a `health`.
    pub(super) fn new(
        streams: Arc<SharedStreams>,
        name: Arc<Name>,
        patience: Duration,
        health: Option<Latest<Health>>,
    ) -> (Self, mpsc::Receiver<Result<Observation>>) {
        let (consumer, seen) = mpsc::channel(MAX_PENDING_OBSERVATIONS);
        let epoch = streams.requests.kv.epoch();
        let check = BusyCheck::new(streams.clone(), name.clone(), health);
        let observer =
            Self { streams, patience, epoch, name, consumer, state: ObserverState::default(), check, behind: false };
        (observer, seen)
    }

    /// Observes until nobody listens, or until `closing` completes.
    pub(super) async fn run(mut self, closing: impl Future<Output = ()>) {
        let consumer = self.consumer.clone();
        let failed = tokio::select! {
            () = consumer.closed() => return,
            () = closing => Error::Closed,
            error = self.observe() => error,
        };
        // The last word, for which the consumer has to make room.
        let _ = consumer.send(Err(failed)).await;
    }

    async fn observe(&mut self) -> Error {
        let streams = self.streams.clone();
        let mut delays = backoff::delays();
        let mut choice = StreamChoice::default();
        let mut refused_since = None;
        loop {
            let (why, lasted) = self.watch(&mut choice).await;
            self.state.end_watch();
            let why = match why {
                Break::Compacted(revision) => self.skip_to(revision).await.err().unwrap_or(why),
                _ => why,
            };

            // A compaction or a rewind shows that etcd answers again, so the back-off starts anew.
            let has_lasted = lasted > backoff::LASTING_STREAM_THRESHOLD;
            if has_lasted || matches!(why, Break::Compacted(_) | Break::Rewound) {
                delays.reset();
                refused_since = None;
            }

            let why = match why {
                Break::Failed(error) => return error.at(&streams.requests.endpoints),
                Break::Refused(Refusal { error, at }) => {
                    let since = *refused_since.get_or_insert_with(Instant::now);
                    if at.saturating_duration_since(since) >= self.patience {
                        return error.duplicate();
                    }
                    // The client may have a new token after the pause.
                    choice.needs_login = false;
                    sleep(streams.login_pause().saturating_sub(at.elapsed())).await;
                    continue;
                }
                Break::Broken(why) | Break::Denied(why) => why,
                Break::Moved => "it moves to another stream".to_owned(),
                Break::Compacted(_) => "compacted".to_owned(),
                Break::Rewound => {
                    self.epoch = streams.requests.kv.epoch();
                    self.state.start_afresh();
                    "the history was rewound".to_owned()
                }
                Break::LostEvent => {
                    self.state.start_afresh();
                    "it has lost an event".to_owned()
                }
            };

            tracing::debug!(target: "tenure::election::observe", name = self.name.as_str(), why = &*printable(&why), "an observer's watch broke");
            let age = if choice.needs_login && !has_lasted { TokenAge::Fresh } else { TokenAge::Unknown };
            choice.needs_login = pause_after_break(&streams.requests, &why, age, &mut delays).await;
        }
    }

    /// Runs one watch. Returns why it broke, and how long it had worked. Notes if the next one needs another stream.
    async fn watch(&mut self, choice: &mut StreamChoice) -> (Break, Duration) {
        let mut watch = match self.streams.watch(self.name.prefix(), WatchOptions::new().with_prefix(), *choice) {
            Ok(watch) => watch,
            Err(refusal) => return (Break::Refused(refusal), Duration::ZERO),
        };
        let started = self.start(&mut watch, *choice).await;
        let begun = Instant::now();
        let why = match started {
            Ok(origin) => self.follow(&mut watch, origin).await,
            // The login has followed an earlier refusal, so it knew of every permission that was given before.
            Err(Break::Denied(reason)) if choice.needs_login && watch.has_fresh_token() => {
                Break::Failed(Error::denied_watch(&reason, self.name.prefix().as_bytes()))
            }
            Err(why) => why,
        };
        if !matches!(why, Break::Moved | Break::Compacted(_)) {
            choice.newer_than = watch.stream_number();
        }
        (why, begun.elapsed())
    }

    /// Takes a new watch of the present. Replaces it with one of the past if the observer has to resume.
    async fn start(&mut self, watch: &mut SharedWatch, choice: StreamChoice) -> Result<WatchOrigin, Break> {
        // The watch comes first. Its stream logs in if that is needed, and an older read would leave a gap.
        self.created(watch).await?;
        let present = self.read(self.streams.turn(CallPurpose::Work).await, GetOptions::new()).await?;
        match self.state.continuation(&present) {
            Continuation::Present => {
                self.check.cancel();
                self.advance(present.into());
                Ok(WatchOrigin::Present)
            }
            Continuation::Resume(_) if self.epoch.is_over() => Err(Break::Rewound),
            Continuation::Resume(revision) => {
                let options = resuming(&self.name, revision);
                *watch = self.streams.watch(self.name.prefix(), options, choice).map_err(Break::Refused)?;
                self.created(watch).await?;
                Ok(WatchOrigin::Past { unconfirmed: Some(present) })
            }
        }
    }

    /// Waits until etcd has created the watch.
    async fn created(&self, watch: &mut SharedWatch) -> Result<(), Break> {
        let first = watch.first(&self.streams.requests).await?;
        let response = self.unless_ended(first).await?;
        self.epoch.reach(response.header());
        Ok(())
    }

    /// Follows a watch that etcd has created.
    async fn follow(&mut self, watch: &mut SharedWatch, mut origin: WatchOrigin) -> Break {
        let mut heard = Instant::now();
        let consumer = self.consumer.clone();
        let epoch = self.epoch.clone();
        let streams = self.streams.clone();
        loop {
            let silent_at = heard + streams.ttl;
            let silence = sleep_until(silent_at).then(|()| streams.turn(CallPurpose::Check));
            let outcome = tokio::select! {
                biased;
                () = epoch.over() => return Break::Rewound,
                relayed = watch.next() => self.hear(relayed, &mut origin).await,
                permit = consumer.reserve(), if self.behind => {
                    if let (Ok(permit), Some(present)) = (permit, self.state.reported.clone()) {
                        permit.send(Ok(present));
                    }
                    self.behind = false;
                    continue;
                }
                turn = silence => self.doubt(turn, watch, &mut origin).await,
                () = self.check.until_difference(&self.state, silent_at) => return Break::LostEvent,
            };
            if let Err(why) = outcome {
                return why;
            }
            heard = Instant::now();
        }
    }

    async fn unless_ended(&self, relayed: Option<Relayed>) -> Result<WatchResponse, Break> {
        let response = relayed.ok_or(Break::Moved)??;
        if !response.canceled() {
            return Ok(response);
        }
        if lacks_user(response.cancel_reason()) {
            self.read(self.streams.turn(CallPurpose::Work).await, GetOptions::new()).await?;
        }
        Err(Break::cancelled(response.cancel_reason(), response.compact_revision()))
    }

    async fn hear(&mut self, relayed: Option<Relayed>, origin: &mut WatchOrigin) -> Result<(), Break> {
        let response = self.unless_ended(relayed).await?;
        self.check.schedule();
        for event in changes(&self.name, &response) {
            self.compare(origin, event.revision)?;
            self.advance(event);
        }
        Ok(())
    }

    /// Goes on at the oldest `revision` that etcd still has. If etcd refuses that for good, the next watch starts at
    /// the present.
    async fn skip_to(&mut self, revision: i64) -> Result<(), Break> {
        let turn = self.streams.turn(CallPurpose::Work).await;
        match self.read(turn, GetOptions::new().with_revision(revision)).await {
            Ok(then) if !self.state.has_reached(revision) => self.advance(Event { revision, ..then.into() }),
            Ok(_) | Err(Break::Failed(_)) => self.state.start_afresh(),
            Err(why) => return Err(why),
        }
        Ok(())
    }

    /// The watch has reported everything before `revision`. If that is not what was read, it belongs to another
    /// history, whose revisions are higher than the old ones by now.
    fn compare(&self, origin: &mut WatchOrigin, revision: i64) -> Result<(), Break> {
        let WatchOrigin::Past { unconfirmed } = origin else { return Ok(()) };
        let passed = unconfirmed.take_if(|read| read.revision < revision);
        if passed.is_some_and(|read| !self.state.agrees_with(&read)) { Err(Break::Rewound) } else { Ok(()) }
    }

    /// Nothing was heard for a TTL: a member that is cut off from its cluster may keep silent. A watch that went on
    /// where the last one was, and misses a change too, goes on in another history.
    async fn doubt(
        &mut self,
        turn: ReadTurn<'_>,
        watch: &mut SharedWatch,
        origin: &mut WatchOrigin,
    ) -> Result<(), Break> {
        let read = self.read(turn, GetOptions::new()).await?;
        if self.state.agrees_with(&read) {
            self.state.note_agreement(read.revision);
            self.check.cancel();
            return Ok(());
        }
        // The change may be on its way, behind those of other observers. If another one comes instead, a check follows.
        match timeout(SILENCE_THRESHOLD, watch.next()).await {
            Ok(relayed) => self.hear(relayed, origin).await,
            Err(_) if matches!(origin, WatchOrigin::Past { .. }) => Err(Break::Rewound),
            Err(_) => Err(Break::Broken("a silent watch missed a change".to_owned())),
        }
    }

    async fn read(&self, turn: ReadTurn<'_>, options: GetOptions) -> Result<ElectionRead, Break> {
        let reply = self.streams.read(turn, self.name.prefix(), options).await?;
        data_below::check_list(&[&self.name], &reply);
        Ok(ElectionRead::of(&self.name, &reply))
    }

    fn advance(&mut self, event: Event) {
        let (observation, state) = step(std::mem::take(&mut self.state), event);
        self.state = state;
        if let Some(observation) = observation
            && !self.behind
        {
            self.behind = self.consumer.try_send(Ok(observation)).is_err();
        }
    }
}

/// Returns the options of a watch from a past revision. etcd may have compacted that, so the range is [`unshared`].
fn resuming(name: &Name, revision: i64) -> WatchOptions {
    WatchOptions::new().with_start_revision(revision).with_range(unshared::end_of_prefix(name.prefix().as_bytes()))
}

/// One event for each revision in a response. A deeper key is no candidate, but shows how far the watch has come.
fn changes(name: &Name, response: &WatchResponse) -> Vec<Event> {
    let mut revisions: BTreeMap<i64, Vec<(Key, Option<Leader>)>> = BTreeMap::new();
    for event in response.events() {
        let Some(kv) = event.kv() else { continue };
        let changes = revisions.entry(kv.mod_revision()).or_default();
        if name.is_direct(kv.key()) {
            let leader = (event.event_type() == EventType::Put).then(|| Leader::of(kv));
            changes.push((Key::from(kv.key()), leader));
        }
    }
    revisions.into_iter().map(|(revision, changes)| Event { revision, what: What::Changed(changes) }).collect()
}
#[cfg(test)]
mod tests;
