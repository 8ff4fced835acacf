//! The versions of a service, and their replicas.

use std::sync::Arc;
use std::time::Duration;

use block_macro::block;
use tenure::etcd_client::LockOptions;
use tenure::{Error, Leadership, Result, Session, SessionBuilder};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::Version::*;
use crate::common::{TestResult, opened, soon};
use crate::witness::Witness;

pub(crate) const TTL: Duration = Duration::from_secs(3);

/// How long a task goes on after it was told to end.
const DRAINING: Duration = Duration::from_millis(200);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

type Name = &'static str;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Version {
    Mutex(Name),
    /// With a priority.
    Election(Name, u32),
    Semaphore(Name, u32),
    /// Each number is a task of its own.
    Numbers(Name, u32),
    /// The numbers only limit how many work.
    Pool(Name, u32),
    Partitions(Name, u32),
    /// etcd's own lock, which is that of Go's `concurrency`.
    EtcdLock(Name),
    /// A lock in another layout: the key `owners/7`.
    Key,
    /// The mutex `shards/7`, and then that key.
    MutexAndKey,
    /// The mutex `new`, and then `old`.
    TwoMutexes,
    /// The same with `new` on the other cluster.
    LeavesCluster,
    /// The same with `old` on the other cluster.
    EntersCluster,
    /// The semaphore `new` with three permits, and then `old` with two.
    TwoSemaphores,
    /// The pool `new`, and then the semaphore `old`, each for two.
    PoolAndSemaphore,
    ThreeElections,
    /// The partitions `tasks`, of which each runs one of these elections.
    PartitionsAndElections,
    InNamespace(Name, &'static Self),
}

/// What the code of a replica has.
struct Service {
    session: Session,
    other_cluster: Option<Session>,
    shutdown: CancellationToken,
    witness: Witness,
}

pub(crate) struct Replica {
    pub(crate) session: Session,
    other_cluster: Option<Session>,
    shutdown: CancellationToken,
    pub(crate) running: AbortOnDropHandle<Result<()>>,
}

impl Replica {
    pub(crate) async fn start(
        version: Version,
        cluster: impl Fn() -> SessionBuilder,
        other_cluster: Option<Session>,
        witness: Witness,
    ) -> TestResult<Self> {
        let (session, version) = match version {
            InNamespace(namespace, version) => (opened(|| cluster().ttl(TTL).namespace(namespace)).await?, *version),
            _ => (opened(|| cluster().ttl(TTL)).await?, version),
        };
        let shutdown = CancellationToken::new();
        let service = Service {
            session: session.clone(),
            other_cluster: other_cluster.clone(),
            shutdown: shutdown.clone(),
            witness,
        };
        Ok(Self {
            session,
            other_cluster,
            shutdown,
            running: AbortOnDropHandle::new(tokio::spawn(service.run(version))),
        })
    }

    pub(crate) async fn stop(self) -> TestResult {
        self.shutdown.cancel();
        soon("the replica ends", self.running).await??;
        if let Some(session) = self.other_cluster {
            session.close().await?;
        }
        Ok(self.session.close().await?)
    }
}

impl Service {
    async fn run(self, version: Version) -> Result<()> {
        let (session, shutdown, address, grace) = (&self.session, self.shutdown.clone(), "", 5 * DRAINING);
        let task = |index, term: Arc<Leadership>| self.task(index, term.ending().clone());
        let lead = |name, index, priority| {
            let election = session.election(name).priority(priority).min_term(Duration::ZERO).grace(grace);
            election.run(address, shutdown.clone(), move |term| task(index, term))
        };
        match version {
            Election(name, priority) => lead(name, 0, priority).await?,
            ThreeElections => _ = tokio::try_join!(lead("billing", 0, 0), lead("mail", 1, 0), lead("clean-up", 2, 0))?,
            Partitions(name, count) => {
                let partitions = session.partitions(name, count).grace(grace);
                partitions.run(address, shutdown, |share| self.task(share.index(), share.ending().clone())).await?;
            }
            PartitionsAndElections => {
                block!(changing, 3);
            }
            _ => {
                while let Some(outcome) = shutdown.run_until_cancelled(self.lock(version)).await {
                    match outcome {
                        Ok(()) | Err(Error::Lost(_) | Error::KeyTaken { .. }) => sleep(RETRY_PAUSE).await,
                        Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(())
    }

    async fn task(&self, index: u32, ending: CancellationToken) {
        let _work = self.witness.begin(index);
        ending.cancelled().await;
        sleep(DRAINING).await;
    }

    async fn lock(&self, version: Version) -> Result<()> {
        let session = &self.session;
        let other_cluster = || self.other_cluster.as_ref().expect("the test has two clusters");
        let reindex = || self.witness.work(0);
        // Nobody else takes it. It only ends the work under a foreign lock when the lease ends.
        let own_lease = session.mutex(format!("lease-{}", session.lease_id()));
        match version {
            Mutex(name) => session.mutex(name).with(async |_| reindex().await).await??,
            Semaphore(name, permits) => session.semaphore(name, permits).with(async |_| reindex().await).await??,
            Pool(name, count) => session.numbers(name, count).with(async |_| reindex().await).await??,
            Numbers(name, count) => {
                session.numbers(name, count).with(async |number| self.witness.work(number.get()).await).await??;
            }
            EtcdLock(name) => {
                let guard = own_lease.lock().await?;
                let options = LockOptions::new().with_lease(session.lease_id());
                if guard.run(session.client().lock(name, Some(options))).await?.is_ok() {
                    guard.run(reindex()).await??;
                }
            }
            Key => {
                let guard = own_lease.lock().await?;
                let _key = session.register("owners/7", "old version").await?;
                guard.run(reindex()).await??;
            }
            MutexAndKey => {
                block!(changing, 2);
            }
            TwoMutexes | LeavesCluster | EntersCluster => {
                let new_lock = if matches!(version, LeavesCluster) { other_cluster() } else { session }.mutex("new");
                let old_lock = if matches!(version, EntersCluster) { other_cluster() } else { session }.mutex("old");
                block!(changing, 1);
            }
            TwoSemaphores => {
                let (new_lock, old_lock) = (session.semaphore("new", 3), session.semaphore("old", 2));
                block!(changing, 1);
            }
            PoolAndSemaphore => {
                let (new_lock, old_lock) = (session.numbers("new", 2), session.semaphore("old", 2));
                block!(changing, 1);
            }
            _ => unreachable!("{version:?} is no lock"),
        }
        Ok(())
    }
}
