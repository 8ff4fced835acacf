//! The task that follows an election for one consumer.
//!
//! 1. An observer knows the candidates at one revision, and moves on by whole revisions. If a leader and its successor
//!    are deleted at the same revision, it never reports the successor.
//! 2. It never goes back. After a break it continues where it was. If etcd has compacted that revision, it continues
//!    at the oldest one that is left. If the consumer is too slow, it skips to the present.
//! 3. If etcd's history is rewound, the observer starts afresh. Lower revisions count again.
//! 4. Its watch [shares a stream](crate::client::watch::shared). If it has to move to another one, it misses nothing.
//! 5. If its token is void and etcd refuses the login, it waits for one TTL: the user may have a new password.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::step::{Event, Observation, ObserverState, What, step};
use crate::backoff;
use crate::client::data_below;
use crate::client::kv::Epoch;
use crate::client::watch::relay::{Refusal, Relayed, StreamFailure};
use crate::client::watch::shared::{ReadPurpose, ReadTurn, SharedStreams, SharedWatch, StreamChoice};
use crate::client::watch::size::watch_fits;
use crate::client::watch::token::{TokenAge, pause_after_break};
use crate::election::leader::Leader;
use crate::error::{CallError, Error, Result, is_denial, lacks_user};
use crate::name::{Key, Name, too_long};
use crate::printable::printable;
use crate::transport::SILENCE_THRESHOLD;
use etcd_client::{self, EventType, GetOptions, GetResponse, WatchOptions, WatchResponse};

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
    /// What a read showed after a watch went on where the last one was.
    resumed: Option<Event>,
    /// The revision to which it has skipped after the last compaction.
    skipped_to: Option<i64>,
    /// The consumer has missed something. It gets the present state when it has room.
    behind: bool,
}

/// Why a watch ended.
enum Break {
    /// To be opened again, where it was.
    Broken(String),
    /// Its stream has not failed, but serves it no longer.
    Moved,
    /// etcd has compacted the revisions before this one.
    Compacted(i64),
    /// etcd's history is another one.
    Rewound,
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
    pub(super) fn new(
        streams: Arc<SharedStreams>,
        name: Arc<Name>,
        patience: Duration,
    ) -> (Self, mpsc::Receiver<Result<Observation>>) {
        let (consumer, seen) = mpsc::channel(MAX_PENDING_OBSERVATIONS);
        let epoch = streams.requests.kv.epoch();
        let observer = Self {
            streams,
            patience,
            epoch,
            name,
            consumer,
            state: ObserverState::default(),
            resumed: None,
            skipped_to: None,
            behind: false,
        };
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
        if !watch_fits(&streams.requests, self.name.prefix().as_bytes()).await {
            return too_long(self.name.as_str());
        }
        let mut delays = backoff::delays();
        let mut choice = StreamChoice::default();
        let mut refused_since = None;
        loop {
            let (why, lasted) = self.watch(self.state.resume(), &mut choice).await;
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
                    self.state.revision = 0;
                    "the history was rewound".to_owned()
                }
            };

            tracing::debug!(target: "tenure::election::observe", name = self.name.as_str(), why = &*printable(&why), "an observer's watch broke");
            let age = if choice.needs_login && !has_lasted { TokenAge::Fresh } else { TokenAge::Unknown };
            choice.needs_login = pause_after_break(&streams.requests, &why, age, &mut delays).await;
        }
    }

    /// Runs one watch. Returns why it broke, and how long it had worked. Notes if the next one needs another stream.
    async fn watch(&mut self, resume: Option<i64>, choice: &mut StreamChoice) -> (Break, Duration) {
        let options = self.options(resume);
        let mut watch = match self.streams.watch(self.name.prefix(), options, *choice) {
            Ok(watch) => watch,
            Err(refusal) => return (Break::Refused(refusal), Duration::ZERO),
        };
        self.resumed = None;
        let created = match watch.first(&self.streams.requests).await {
            Ok(first) => self.hear(first, resume).await,
            Err(error) => Err(error.into()),
        };
        let begun = Instant::now();
        let why = match created {
            Ok(()) => self.follow(&mut watch, resume).await,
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

    fn options(&self, resume: Option<i64>) -> WatchOptions {
        let Some(revision) = resume else { return WatchOptions::new().with_prefix() };
        let options = WatchOptions::new().with_start_revision(revision);
        if resume != self.skipped_to {
            return options.with_prefix();
        }
        // `grpc-proxy` would join a watch of the same range to the one that etcd has cancelled, and it would stay
        // silent. So this range has an end of its own, after the key of every candidate.
        options.with_range([self.name.prefix().as_bytes(), &[0xff; 8], &revision.to_be_bytes()].concat())
    }

    /// Follows a watch that etcd has created.
    async fn follow(&mut self, watch: &mut SharedWatch, resume: Option<i64>) -> Break {
        let mut heard = Instant::now();
        let consumer = self.consumer.clone();
        let epoch = self.epoch.clone();
        let streams = self.streams.clone();
        loop {
            let silence = sleep_until(heard + streams.ttl).then(|()| streams.turn(ReadPurpose::Check));
            let outcome = tokio::select! {
                biased;
                () = epoch.over() => return Break::Rewound,
                relayed = watch.next() => self.hear(relayed, resume).await,
                permit = consumer.reserve(), if self.behind => {
                    if let (Ok(permit), Some(present)) = (permit, self.state.reported.clone()) {
                        permit.send(Ok(present));
                    }
                    self.behind = false;
                    continue;
                }
                turn = silence => self.doubt(turn, watch, resume).await,
            };
            if let Err(why) = outcome {
                return why;
            }
            heard = Instant::now();
        }
    }

    async fn hear(&mut self, relayed: Option<Relayed>, resume: Option<i64>) -> Result<(), Break> {
        let response = relayed.ok_or(Break::Moved)??;
        if response.canceled() {
            if lacks_user(response.cancel_reason()) {
                self.read(self.streams.turn(ReadPurpose::Start).await, GetOptions::new()).await?;
            }
            return Err(Break::cancelled(response.cancel_reason(), response.compact_revision()));
        }
        if response.created() {
            // The watch reports everything from now on. A read shows what exists already; and if the watch went on
            // where the last one was, whether it did so in the same history. An older read would leave a gap.
            self.epoch.reach(response.header());
            let present = self.read(self.streams.turn(ReadPurpose::Start).await, GetOptions::new()).await?;
            match resume {
                None => self.advance(present),
                Some(_) => self.resumed = Some(present),
            }
            return Ok(());
        }
        for event in changes(&self.name, &response) {
            self.compare(event.revision)?;
            self.advance(event);
        }
        Ok(())
    }

    /// Goes on at the oldest `revision` that etcd still has. If etcd refuses that for good, the next watch starts at
    /// the present.
    async fn skip_to(&mut self, revision: i64) -> Result<(), Break> {
        let turn = self.streams.turn(ReadPurpose::Start).await;
        match self.read(turn, GetOptions::new().with_revision(revision)).await {
            Ok(then) if revision > self.state.revision => self.advance(Event { revision, ..then }),
            Ok(_) | Err(Break::Failed(_)) => self.state.revision = 0,
            Err(why) => return Err(why),
        }
        self.skipped_to = Some(revision);
        Ok(())
    }

    /// The watch has reported everything before `revision`. If that is not what was read, it belongs to another
    /// history, whose revisions are higher than the old ones by now.
    fn compare(&mut self, revision: i64) -> Result<(), Break> {
        match self.resumed.take_if(|read| read.revision < revision) {
            Some(Event { what: What::Everyone(candidates), .. }) if candidates != self.state.candidates => {
                Err(Break::Rewound)
            }
            _ => Ok(()),
        }
    }

    /// Nothing was heard for a TTL: a member that is cut off from its cluster may keep silent. A watch that went on
    /// where the last one was, and misses a change too, goes on in another history.
    async fn doubt(&mut self, turn: ReadTurn<'_>, watch: &mut SharedWatch, resume: Option<i64>) -> Result<(), Break> {
        let What::Everyone(candidates) = self.read(turn, GetOptions::new()).await?.what else { return Ok(()) };
        if candidates == self.state.candidates {
            return Ok(());
        }
        // The change may be on its way, behind those of other observers.
        match timeout(SILENCE_THRESHOLD, watch.next()).await {
            Ok(relayed) => self.hear(relayed, resume).await,
            Err(_) if resume.is_some() => Err(Break::Rewound),
            Err(_) => Err(Break::Broken("a silent watch missed a change".to_owned())),
        }
    }

    async fn read(&self, turn: ReadTurn<'_>, options: GetOptions) -> Result<Event, Break> {
        let reply = self.streams.read(turn, self.name.prefix(), options).await?;
        data_below::check_list(&[&self.name], &reply);
        Ok(everyone(&self.name, &reply))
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

fn everyone(name: &Name, reply: &GetResponse) -> Event {
    let direct = reply.kvs().iter().filter(|kv| name.is_direct(kv.key()));
    let candidates = direct.map(|kv| (Key::from(kv.key()), Leader::of(kv))).collect();
    Event { revision: reply.header().map_or(0, |header| header.revision()), what: What::Everyone(candidates) }
}

/// One event for each revision in a response.
fn changes(name: &Name, response: &WatchResponse) -> Vec<Event> {
    let mut revisions: BTreeMap<i64, Vec<(Key, Option<Leader>)>> = BTreeMap::new();
    for event in response.events() {
        let Some(kv) = event.kv().filter(|kv| name.is_direct(kv.key())) else { continue };
        let leader = (event.event_type() == EventType::Put).then(|| Leader::of(kv));
        revisions.entry(kv.mod_revision()).or_default().push((Key::from(kv.key()), leader));
    }
    revisions.into_iter().map(|(revision, changes)| Event { revision, what: What::Changed(changes) }).collect()
}
#[cfg(test)]
mod tests;
