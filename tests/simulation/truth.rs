//! Compares what the replicas believe with what the store knows. A wrong belief rarely gives two holders, but it always
//! shows here.
//!
//! 1. No deadline is later than the earliest moment at which etcd could expire the lease. If its id is on a list of
//!    expired leases, that moment is now.
//! 2. A fenced write is applied at most once, and only under its hold. `Ok` means applied. An error other than
//!    `Unknown` means not applied.
//! 3. A watch of the user's gets what is written to its key, or ends.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tenure::etcd_client::{Client, GetOptions, KeyValue, Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Guard, Session};

use crate::figure::Figure;
use crate::world::{Millis, WORLD, count, now, peak, sleep, sleep_some};

/// The key of all fenced writes. Its value is an index into [`WRITES`].
pub(crate) const FENCED_KEY: &str = "fenced";

/// The key that the user's watches follow.
pub(crate) const WATCHED_KEY: &str = "settings";

/// The open session of each replica, and its TTL.
pub(crate) static SESSIONS: Mutex<BTreeMap<usize, (Session, Millis)>> = Mutex::new(BTreeMap::new());

static WRITES: Mutex<Vec<Write>> = Mutex::new(Vec::new());

/// When each revision of the watched key was written.
static CHANGES: Mutex<BTreeMap<i64, Millis>> = Mutex::new(BTreeMap::new());

/// For each replica with an open watch, the revision up to which it knows the watched key.
static WATCHES: Mutex<BTreeMap<usize, i64>> = Mutex::new(BTreeMap::new());

pub(crate) fn check_sessions() {
    let replicas: Vec<_> = SESSIONS.lock().unwrap().keys().copied().collect();
    for replica in replicas {
        check_session(replica);
    }
}

/// Checks the deadline that a guard of this replica would have.
pub(crate) fn check_session(replica: usize) {
    if let Some((session, ttl)) = SESSIONS.lock().unwrap().get(&replica) {
        check_deadline(session.lease_id(), FakeEtcd::time_to_deadline(session), *ttl);
    }
}

/// Runs `work`, and meanwhile checks the deadline of its guard.
pub(crate) async fn check_guard_during(guard: &Guard, ttl: Millis, work: impl Future<Output = ()>) {
    let checking = async {
        loop {
            check_deadline(guard.lease(), guard.deadline().remaining(), ttl);
            sleep(500).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = checking => {}
    }
}

fn check_deadline(lease: i64, remaining: Duration, ttl: Millis) {
    let left = if WORLD.revocations.listings(lease) == 0 { WORLD.etcd.time_to_live(lease) } else { Duration::ZERO };
    // etcd's clock may be 2 % faster than the replica's.
    let certain = left.saturating_sub(Duration::from_millis(ttl / 50));
    peak(Figure::LateDeadline, remaining.saturating_sub(certain).as_micros() as u64);
}

struct Write {
    queue: String,
    token: i64,
    /// `None` if the caller was told `Unknown`, or has dropped the call.
    is_reported_applied: Option<bool>,
}

/// Makes a fenced write, and records its outcome.
pub(crate) async fn write(guard: &Guard) -> tenure::Result<()> {
    let index = WRITES.lock().unwrap().len();
    let write = Write { queue: format!("{}/", guard.name()), token: guard.token().into(), is_reported_applied: None };
    WRITES.lock().unwrap().push(write);
    let outcome = guard.txn(Txn::new().and_then([TxnOp::put(FENCED_KEY, index.to_string(), None)])).await;
    if !matches!(outcome, Err(Error::Unknown)) {
        WRITES.lock().unwrap()[index].is_reported_applied = Some(outcome.is_ok());
    }
    outcome.map(drop)
}

/// Reads the history of the fenced writes backwards. Call it when no request is on its way any more.
pub(crate) async fn check_writes(store: &mut Client) {
    let writes = std::mem::take(&mut *WRITES.lock().unwrap());
    let mut applied = vec![0; writes.len()];
    let at = |revision| GetOptions::new().with_revision(revision);
    let mut revision = WORLD.etcd.revision();
    while let Some(put) = store.get(FENCED_KEY, Some(at(revision))).await.unwrap().take_kvs().pop() {
        let index: usize = put.value_str().unwrap().parse().unwrap();
        applied[index] += 1;
        let queue = store.get(&*writes[index].queue, Some(at(put.mod_revision()).with_prefix())).await.unwrap();
        if queue.kvs().iter().map(KeyValue::create_revision).min() != Some(writes[index].token) {
            count(Figure::UnfencedWrites);
        }
        revision = put.mod_revision() - 1;
    }

    for (write, times) in writes.iter().zip(applied) {
        if times > 1 {
            count(Figure::DoubledWrites);
        }
        if write.is_reported_applied.is_some_and(|reported| reported != (times > 0)) {
            count(Figure::MisreportedWrites);
        }
    }
}

/// Writes the watched key now and then, for ever.
pub(crate) async fn change_watched_key(mut store: Client) {
    loop {
        sleep_some(1_000..=9_000).await;
        let written = store.put(WATCHED_KEY, "", None).await.unwrap();
        CHANGES.lock().unwrap().insert(written.header().unwrap().revision(), now());
    }
}

/// Returns when the oldest change was written that an open watch still lacks.
pub(crate) fn oldest_unseen_change() -> Option<Millis> {
    let known = *WATCHES.lock().unwrap().values().min()?;
    CHANGES.lock().unwrap().range(known + 1..).next().map(|(_, written)| *written)
}

/// Lives as long as a replica's watch does.
pub(crate) struct OpenWatch {
    replica: usize,
}

impl OpenWatch {
    pub(crate) fn new(replica: usize, created_at: i64) -> Self {
        WATCHES.lock().unwrap().insert(replica, created_at);
        Self { replica }
    }

    pub(crate) fn hear(&self, revision: i64) {
        let known = WATCHES.lock().unwrap().insert(self.replica, revision).unwrap();
        peak(Figure::MissedEvents, CHANGES.lock().unwrap().range(known + 1..revision).count() as u64);
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        WATCHES.lock().unwrap().remove(&self.replica);
    }
}
