//! Watches, and what they tell.
//!
//! 1. A watch from now on hears of a change at once. One that starts at a past or the present revision is served by a
//!    loop that runs every 100 ms, and from then on like any other.
//! 2. A watch that starts below the compacted revision is cancelled by that loop.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_client::proto::{PbEvent, PbWatchRequestUnion, PbWatchResponse};

use super::kv::header;
use super::lease::Time;
use super::store::{Change, KeyRange, Store};
use crate::name::Revision;

/// etcd serves the watches that are behind this often.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);

/// What etcd answers in place of an id.
const NO_ID: i64 = -1;

const NO_PUT: i32 = 0;
const NO_DELETE: i32 = 1;

/// The number of a client's watch stream.
pub(crate) type StreamId = u64;

/// A watch response on its way to a stream.
pub(crate) type StreamResponse = (StreamId, PbWatchResponse);

#[derive(Clone, Debug, Default)]
pub(crate) struct FakeWatches {
    streams: BTreeMap<StreamId, FakeStream>,
    last_stream: StreamId,
    /// When those that are behind are served, if there are any.
    pub(crate) next_due: Option<Time>,
    responses: Vec<StreamResponse>,
}

#[derive(Clone, Debug, Default)]
struct FakeStream {
    watches: BTreeMap<i64, FakeWatch>,
    next_id: i64,
}

#[derive(Clone, Debug)]
struct FakeWatch {
    key: Vec<u8>,
    end: Vec<u8>,
    filters: Vec<i32>,
    prev_kv: bool,
    /// The first revision that it has not been told of.
    next: Revision,
    progress: WatchProgress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatchProgress {
    Synced,
    Behind,
    /// It is told nothing more, and keeps its id until the client cancels it, too.
    Compacted,
}

impl FakeWatches {
    pub(crate) fn open(&mut self) -> StreamId {
        self.last_stream += 1;
        self.streams.insert(self.last_stream, FakeStream::default());
        self.last_stream
    }

    pub(crate) fn close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    pub(crate) fn count(&self) -> usize {
        self.streams.values().map(|stream| stream.watches.len()).sum()
    }

    /// Forgets all streams. Their numbers are not used again.
    pub(crate) fn reset(&mut self) {
        *self = Self { last_stream: self.last_stream, ..Self::default() };
    }

    /// What was told since this was last asked.
    pub(crate) fn take_responses(&mut self) -> Vec<StreamResponse> {
        std::mem::take(&mut self.responses)
    }

    pub(crate) fn request(&mut self, id: StreamId, request: PbWatchRequestUnion, store: &Store, now: Time) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        let reply = PbWatchResponse { header: header(store.revision), ..PbWatchResponse::default() };
        let reply = match request {
            PbWatchRequestUnion::CreateRequest(create) => {
                let from = create.start_revision;
                let progress =
                    if from == 0 || from > store.revision { WatchProgress::Synced } else { WatchProgress::Behind };
                let watch = FakeWatch {
                    // The smallest key.
                    key: if create.key.is_empty() { vec![0] } else { create.key },
                    end: create.range_end,
                    filters: create.filters,
                    prev_kv: create.prev_kv,
                    next: if from == 0 { store.revision + 1 } else { from },
                    progress,
                };
                match stream.create(create.watch_id, watch) {
                    Ok(watch_id) => {
                        if progress == WatchProgress::Behind {
                            self.next_due.get_or_insert(after(now));
                        }
                        PbWatchResponse { watch_id, created: true, ..reply }
                    }
                    Err(why) => PbWatchResponse {
                        watch_id: NO_ID,
                        created: true,
                        canceled: true,
                        cancel_reason: why.into(),
                        ..reply
                    },
                }
            }
            PbWatchRequestUnion::CancelRequest(cancel) => {
                if stream.watches.remove(&cancel.watch_id).is_none() {
                    return;
                }
                PbWatchResponse { watch_id: cancel.watch_id, canceled: true, ..reply }
            }
            PbWatchRequestUnion::ProgressRequest(_) => {
                let is_synced =
                    |watch: &FakeWatch| watch.progress == WatchProgress::Synced && watch.next <= store.revision + 1;
                if stream.watches.is_empty() || !stream.watches.values().all(is_synced) {
                    return;
                }
                PbWatchResponse { watch_id: NO_ID, ..reply }
            }
        };
        self.responses.push((id, reply));
    }

    /// Tells the watches that are up to date of the changes of one transaction.
    pub(crate) fn announce(&mut self, changes: &[Change], revision: Revision) {
        for (stream, id, watch) in each(&mut self.streams) {
            if watch.progress == WatchProgress::Synced {
                let events = watch.events(changes);
                self.responses.extend(tell(stream, id, events, revision));
            }
        }
    }

    /// Serves the watches that are behind.
    pub(crate) fn catch_up(&mut self, store: &Store) {
        self.next_due = None;
        for (stream, id, watch) in each(&mut self.streams).filter(|(.., watch)| watch.progress == WatchProgress::Behind)
        {
            if watch.next < store.compacted {
                watch.progress = WatchProgress::Compacted;
                let header = header(0);
                let compact_revision = store.compacted;
                let reply =
                    PbWatchResponse { header, watch_id: id, canceled: true, compact_revision, ..Default::default() };
                self.responses.push((stream, reply));
                continue;
            }
            let events = watch.events(store.since(watch.next));
            watch.next = store.revision + 1;
            watch.progress = WatchProgress::Synced;
            self.responses.extend(tell(stream, id, events, store.revision));
        }
    }
}

/// The next run of the loop.
fn after(now: Time) -> Time {
    let runs = now.as_nanos() / CATCH_UP_INTERVAL.as_nanos() + 1;
    CATCH_UP_INTERVAL * u32::try_from(runs).unwrap_or(u32::MAX)
}

fn each(streams: &mut BTreeMap<StreamId, FakeStream>) -> impl Iterator<Item = (StreamId, i64, &mut FakeWatch)> {
    let all = streams.iter_mut();
    all.flat_map(|(stream, all)| all.watches.iter_mut().map(|(id, watch)| (*stream, *id, watch)))
}

fn tell(stream: StreamId, watch_id: i64, events: Vec<PbEvent>, revision: Revision) -> Option<StreamResponse> {
    let header = header(revision);
    (!events.is_empty()).then(|| (stream, PbWatchResponse { header, watch_id, events, ..PbWatchResponse::default() }))
}

impl FakeStream {
    fn create(&mut self, wanted: i64, watch: FakeWatch) -> Result<i64, &'static str> {
        if !watch.end.is_empty() && watch.end != [0] && watch.key >= watch.end {
            return Err("mvcc: watcher range is empty");
        }
        if wanted != 0 && self.watches.contains_key(&wanted) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        let id = if wanted == 0 { self.fresh_id() } else { wanted };
        self.watches.insert(id, watch);
        Ok(id)
    }

    fn fresh_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }
}

impl FakeWatch {
    fn events(&self, changes: &[Change]) -> Vec<PbEvent> {
        let span = KeyRange::new(&self.key, &self.end);
        let heard = |change: &&Change| {
            let unwanted = if change.after.is_some() { NO_PUT } else { NO_DELETE };
            change.at >= self.next && span.contains(&change.key) && !self.filters.contains(&unwanted)
        };
        let event = |change: &Change| {
            // What stood before the transaction, which may delete a key and put it again. A put that creates has none.
            let is_first = |first: &&Change| first.at == change.at && first.key == change.key;
            let creates = change.after.as_ref().is_some_and(|after| after.created == change.at);
            let first = changes.iter().find(is_first).filter(|_| self.prev_kv && !creates);
            change.event(first.and_then(|first| first.before.as_deref()))
        };
        changes.iter().filter(heard).map(event).collect()
    }
}
