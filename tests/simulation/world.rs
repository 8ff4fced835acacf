//! What all parts of a run share. A process makes one run.

use std::collections::BTreeMap;
use std::hash::DefaultHasher;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tenure::testing::FakeEtcd;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::{Cluster, MEMBERS};
use crate::expiry::Revocations;
use crate::figure::Figure;

/// All times are milliseconds.
pub(crate) type Millis = u64;

pub(crate) struct World {
    /// The one store behind all members.
    pub(crate) etcd: FakeEtcd,
    pub(crate) cluster: watch::Sender<Cluster>,
    /// Of every byte that was sent, and its time.
    pub(crate) hash: Mutex<DefaultHasher>,
    /// Each member checks passwords with one core.
    pub(crate) passwords: [Processor; MEMBERS],
    /// Serves requests and new connections while etcd is overloaded.
    pub(crate) capacity: Processor,
    /// When each request of each replica arrived that has no reply yet.
    pub(crate) in_progress: Mutex<BTreeMap<(usize, Bytes), Millis>>,
    pub(crate) revocations: Revocations,
    /// The lease that etcd has last granted to a replica.
    pub(crate) last_grant: watch::Sender<Option<i64>>,
    figures: Mutex<BTreeMap<Figure, u64>>,
    begun: Instant,
}

pub(crate) static WORLD: LazyLock<World> = LazyLock::new(|| World {
    etcd: FakeEtcd::new(),
    cluster: watch::Sender::default(),
    hash: Mutex::default(),
    passwords: Default::default(),
    capacity: Processor::default(),
    in_progress: Mutex::default(),
    revocations: Revocations::default(),
    last_grant: watch::Sender::default(),
    figures: Mutex::default(),
    begun: Instant::now(),
});

/// Does one piece of work at a time, also if its caller has given up.
#[derive(Default)]
pub(crate) struct Processor {
    free_at: AtomicU64,
}

impl Processor {
    pub(crate) fn free_at(&self) -> Millis {
        self.free_at.load(Relaxed).max(now())
    }

    pub(crate) async fn work(&self, takes: Millis) {
        let done = self.free_at() + takes;
        self.free_at.store(done, Relaxed);
        peak(Figure::Backlog, done - now());
        sleep_until(done).await;
    }
}

pub(crate) fn now() -> Millis {
    WORLD.begun.elapsed().as_millis() as u64
}

pub(crate) async fn sleep(time: Millis) {
    if time > 0 {
        tokio::time::sleep(Duration::from_millis(time)).await;
    }
}

pub(crate) async fn sleep_until(time: Millis) {
    sleep(time.saturating_sub(now())).await;
}

pub(crate) async fn sleep_some(time: RangeInclusive<Millis>) {
    sleep(fastrand::u64(time)).await;
}

pub(crate) async fn within<T>(limit: Millis, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(limit), work).await.ok()
}

pub(crate) fn look<T>(at: impl FnOnce(&Cluster) -> T) -> T {
    at(&WORLD.cluster.borrow())
}

pub(crate) async fn until(holds: impl FnMut(&Cluster) -> bool) {
    let _ = WORLD.cluster.subscribe().wait_for(holds).await;
}

pub(crate) fn figures() -> MutexGuard<'static, BTreeMap<Figure, u64>> {
    WORLD.figures.lock().unwrap()
}

pub(crate) fn count(figure: Figure) -> u64 {
    *figures().entry(figure).and_modify(|count| *count += 1).or_insert(1)
}

/// Keeps the largest value.
pub(crate) fn peak(figure: Figure, value: u64) {
    figures().entry(figure).and_modify(|most| *most = value.max(*most)).or_insert(value);
}
