//! No tests: replicas that work on partitions, and the check that no partition has two owners.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::common::{self, TestResult, World, on_etcd, soon};
use tenure::{FencingToken, Partition, Partitions, Session};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Who works on which partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Work(pub(crate) Arc<Mutex<State>>);

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) owners: BTreeMap<u32, Owner>,
    /// The leases that the test has revoked. Their owners may not have heard of it yet.
    pub(crate) revoked: Vec<i64>,
    /// What must not happen. A panic in the work would only be logged, and the work started again.
    pub(crate) breaches: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Owner {
    pub(crate) name: String,
    pub(crate) token: FencingToken,
    pub(crate) lease: i64,
}

/// Runs `test` on an etcd of one's own, and checks that no partition had two owners.
pub(crate) async fn on_work(test: impl AsyncFnOnce(&World, &Work) -> TestResult) -> TestResult {
    on_etcd(async |world: &World| {
        let work = Work::default();
        test(world, &work).await?;
        assert_eq!(work.0.lock().unwrap().breaches, [""; 0]);
        Ok(())
    })
    .await
}

impl Work {
    /// Works until it has to stop, or is dropped.
    pub(crate) async fn on(self, partition: Arc<Partition>, name: String) {
        let _owned = Owned::new(&self, &partition, name);
        partition.ending().cancelled().await;
    }

    pub(crate) fn shares(&self) -> BTreeMap<String, usize> {
        let mut shares = BTreeMap::new();
        for owner in self.0.lock().unwrap().owners.values() {
            *shares.entry(owner.name.clone()).or_default() += 1;
        }
        shares
    }

    pub(crate) async fn until(&self, shares: &[(&str, usize)]) {
        let shares = shares.iter().map(|(name, share)| ((*name).to_owned(), *share)).collect();
        common::equals("shares", shares, async || self.shares()).await;
    }

    pub(crate) async fn revoke(&self, world: &World, lease: i64) -> TestResult {
        self.0.lock().unwrap().revoked.push(lease);
        world.client().lease_client().revoke(lease).await?;
        Ok(())
    }
}

pub(crate) struct Owned(Work, u32, FencingToken);

impl Owned {
    pub(crate) fn new(work: &Work, partition: &Partition, name: String) -> Self {
        let (index, token) = (partition.index(), partition.token());
        let mut state = work.0.lock().unwrap();
        if !partition.is_valid() && !state.revoked.contains(&partition.lease()) {
            state.breaches.push(format!("{name} began with {index} and does not hold it"));
        }
        let owner = Owner { name, token, lease: partition.lease() };
        if let Some(last) = state.owners.insert(index, owner.clone())
            && !state.revoked.contains(&last.lease)
        {
            state.breaches.push(format!("{index} has two owners: {last:?} and {owner:?}"));
        }
        Self(work.clone(), index, token)
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        let owners = &mut self.0.0.lock().unwrap().owners;
        if owners.get(&self.1).is_some_and(|owner| owner.token == self.2) {
            owners.remove(&self.1);
        }
    }
}

pub(crate) struct Replica {
    pub(crate) shutdown: CancellationToken,
    pub(crate) running: JoinHandle<tenure::Result<()>>,
    pub(crate) session: Session,
}

impl Replica {
    pub(crate) async fn start(world: &World, work: &Work, name: &str, count: u32) -> TestResult<Self> {
        let session = world.session().await?;
        Ok(Self::run(session.partitions("indexer", count), session, work, name))
    }

    pub(crate) fn run(partitions: Partitions, session: Session, work: &Work, name: &str) -> Self {
        let (shutdown, work, name) = (CancellationToken::new(), work.clone(), name.to_owned());
        let running =
            partitions.run(name.clone(), shutdown.clone(), move |partition| work.clone().on(partition, name.clone()));
        Self { shutdown, running: tokio::spawn(running), session }
    }

    pub(crate) async fn stop(self) -> TestResult {
        self.shutdown.cancel();
        soon("it stops", self.running).await??;
        Ok(())
    }
}
