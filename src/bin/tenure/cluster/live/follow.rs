//! Reads the queues once, then watches them. Reads again when the watch ends, or has fallen far behind.

use std::time::Duration;

use futures_util::future::select_all;
use tenure::etcd_client::{Error, Event, WatchResponse, WatchStream};
use tokio::sync::mpsc::Sender;
use tokio::time::{sleep, timeout};

use crate::cluster::namespaces::Spelling;
use crate::cluster::queues::Queue;
use crate::cluster::reader::Reader;
use crate::cluster::sessions::Sessions;
use crate::cluster::snapshot::Snapshot;
use crate::options::Scope;
use crate::printable::masked;

/// If the watch is silent for so long, it may wait for revisions that etcd has had before its history was rewound: a
/// proxy keeps a watch open over that.
const SILENT_WATCH_THRESHOLD: Duration = Duration::from_secs(5);

/// etcd sends a watch that is behind so many revisions at a time. For each batch it scans all the rest of its history,
/// and applies no write meanwhile.
const FULL_BATCH: usize = 1_000;

/// If a full batch shows that a watch has fallen behind by more revisions, a new read replaces it. That happens after
/// this process was stopped.
const MAX_ADDED_LAG: i64 = 10_000;

/// The pauses before the next try.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(200);
const LONGEST_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) enum News {
    Read(Snapshot),
    Changed(Vec<Event>),
    /// etcd cannot be reached, and why.
    Away(String),
    /// Names with their queues, at `revision` or later; `None` if one could not be read.
    Values {
        revision: i64,
        queues: Vec<(String, Option<Queue>)>,
    },
    /// For each lease: how long it was granted for, and what remains; `None` if that cannot be seen.
    Leases(Vec<(i64, Option<(Duration, Duration)>)>),
}

/// Follows `scope` from what was read at `revision` on, for as long as somebody listens.
pub(crate) async fn follow(reader: Reader, scope: Scope, mut revision: i64, news: Sender<News>) {
    let mut pause = FIRST_RETRY_DELAY;
    while !news.is_closed() {
        let why = watch(&reader, &scope.prefix, revision, &news).await;
        let _ = news.send(News::Away(why)).await;
        loop {
            sleep(pause).await;
            match reader.all(&scope).await {
                Ok(snapshot) => {
                    revision = snapshot.revision;
                    pause = FIRST_RETRY_DELAY;
                    let _ = news.send(News::Read(snapshot)).await;
                    break;
                }
                Err(failure) => {
                    pause = LONGEST_RETRY_DELAY.min(pause * 2);
                    let _ = news.send(News::Away(failure.message)).await;
                }
            }
            if news.is_closed() {
                return;
            }
        }
    }
}

/// Passes changes after `revision` on until that ends; returns why.
async fn watch(reader: &Reader, prefix: &str, revision: i64, news: &Sender<News>) -> String {
    let mut queues = match reader.watch(prefix, revision).await {
        Ok(queues) => queues,
        Err(failure) => return failure.message,
    };

    // The keys of sessions tell the identities of candidates, and the statuses of jobs. The user may not be allowed to
    // read them. Each namespace that the first watch does not cover needs one more.
    let mut sessions = Vec::new();
    for beside in Spelling::all(prefix).map(|spelling| Sessions::prefix(spelling.namespace)) {
        if !beside.starts_with(prefix) {
            sessions.extend(reader.watch(&beside, revision).await.ok());
        }
    }

    let mut known = revision;
    let mut first_lag = None;
    loop {
        let (response, of_sessions) = tokio::select! {
            response = queues.message() => (response, None),
            (response, index) = next(&mut sessions) => (response, Some(index)),
            () = sleep(SILENT_WATCH_THRESHOLD) => match check_history(reader, prefix, known).await {
                Ok(()) => continue,
                Err(why) => return why,
            },
        };
        if let Ok(Some(response)) = &response {
            known = known.max(response.header().map_or(0, |header| header.revision()));
            // What was written during the read does not count: the next read would leave the watch as far behind.
            let first_lag = *first_lag.get_or_insert(known - revision);
            if end_of_full_batch(response).is_some_and(|end| known - end > first_lag + MAX_ADDED_LAG) {
                return "changes were missed".to_owned();
            }
        }

        // Go on without the keys of sessions if etcd refuses them. Any other failure ends both watches.
        let refused =
            matches!(&response, Ok(Some(response)) if response.canceled() && response.compact_revision() == 0);
        if let Some(index) = of_sessions.filter(|_| refused) {
            drop(sessions.remove(index));
            continue;
        }
        match events(reader, response, revision) {
            Ok(events) if events.is_empty() => {}
            Ok(events) => {
                if news.send(News::Changed(events)).await.is_err() {
                    return String::new();
                }
            }
            Err(why) => return why,
        }
    }
}

/// Returns the last revision of a response after which etcd may have more to replay.
fn end_of_full_batch(response: &WatchResponse) -> Option<i64> {
    let last = response.events().last()?.kv()?;
    (response.events().len() >= FULL_BATCH).then(|| last.mod_revision())
}

/// Returns why the watch has to begin again, unless etcd shows that it has reached the revision `known`.
async fn check_history(reader: &Reader, prefix: &str, known: i64) -> Result<(), String> {
    let Ok(answer) = timeout(SILENT_WATCH_THRESHOLD, reader.revision(prefix)).await else {
        return Err(format!("etcd at {}: no answer", masked(&reader.endpoints)));
    };
    let reached = answer.map_err(|failure| failure.message)?;
    if reached < known { Err("the history was rewound".to_owned()) } else { Ok(()) }
}

/// Returns the next response of any stream, and the index of that stream.
async fn next(streams: &mut [WatchStream]) -> (Result<Option<WatchResponse>, Error>, usize) {
    if streams.is_empty() {
        return std::future::pending().await;
    }
    let (response, index, _) = select_all(streams.iter_mut().map(|stream| Box::pin(stream.message()))).await;
    (response, index)
}

/// The watch starts at the revision that was read, not at the next one: if that was compacted, some versions of etcd do
/// not report a deletion there, and no error either (etcd #18089).
fn events(reader: &Reader, response: Result<Option<WatchResponse>, Error>, read: i64) -> Result<Vec<Event>, String> {
    let is_new = |event: &&Event| event.kv().is_none_or(|kv| kv.mod_revision() > read);
    match response {
        Ok(Some(response)) if response.canceled() => Err(match response.compact_revision() {
            0 => response.cancel_reason().to_owned(),
            _ => "changes were missed".to_owned(),
        }),
        Ok(Some(response)) => Ok(response.events().iter().filter(is_new).cloned().collect()),
        Ok(None) => Err("the watch has ended".to_owned()),
        Err(error) => Err(reader.failure(error).message),
    }
}

#[cfg(test)]
mod tests;
