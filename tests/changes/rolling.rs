//! Two versions of a service run together.

use tenure::Error;

use crate::common::proxy::Mode;
use crate::common::{Detour, TestResult, World, equals, on_etcd, soon, until};
use crate::versions::Replica;
use crate::versions::Version::{self, *};
use crate::witness::Witness;

struct Fleet<'a> {
    world: &'a World,
    other_cluster: Option<World>,
    /// The way of the replica `far`.
    detour: Detour,
    witness: Witness,
}

impl<'a> Fleet<'a> {
    fn new(world: &'a World) -> TestResult<Self> {
        Ok(Self { world, other_cluster: None, detour: world.detour()?, witness: Witness::default() })
    }

    async fn start(&self, name: &'static str, version: Version) -> TestResult<Replica> {
        let cluster = || if name == "far" { self.detour.builder() } else { self.world.builder() };
        let other_cluster = match &self.other_cluster {
            Some(world) => Some(world.session().await?),
            None => None,
        };
        Replica::start(version, cluster, other_cluster, self.witness.of(name)).await
    }

    async fn until_works(&self, name: &str) {
        until(&format!("{name} works"), async || self.witness.works(name)).await;
    }

    /// Cuts `far` off until etcd has expired its lease.
    async fn cut_off(&self, far: &Replica) {
        self.detour.link.set(Mode::Freeze);
        let lease = far.session.lease_id();
        until("the lease expires", async || !self.world.leases().await.contains(&lease)).await;
    }

    /// Replaces one version by another. Meanwhile an old replica is cut off while it works, comes back, and restarts.
    async fn roll(&self, from: Version, to: Version) -> TestResult {
        let far = self.start("far", from).await?;
        self.until_works("far").await;
        let new = [self.start("new", to).await?, self.start("new", to).await?];
        let old = self.start("old", from).await?;

        self.cut_off(&far).await;
        until("others go on", async || self.witness.works("new") || self.witness.works("old")).await;
        self.detour.link.set(Mode::Pass);
        until("it is back", async || self.world.leases().await.contains(&far.session.lease_id())).await;

        far.stop().await?;
        let far = self.start("far", from).await?;
        old.stop().await?;
        // Some versions let the restarted replica work at once, and others only after these.
        for replica in new {
            replica.stop().await?;
        }
        self.until_works("far").await;
        let last = self.start("new", to).await?;
        far.stop().await?;
        self.until_works("new").await;
        last.stop().await
    }
}

/// Deploys `new`, and rolls it back. Exactly `most` replicas have then worked on one task at a time.
async fn deploy(old: Version, new: Version, most: usize) -> TestResult {
    on_etcd(async |world: &World| {
        let mut fleet = Fleet::new(world)?;
        if matches!((old, new), (_, LeavesCluster) | (EntersCluster, _)) {
            fleet.other_cluster = Some(World::start().await?);
        }
        fleet.roll(old, new).await?;
        fleet.roll(new, old).await?;
        assert_eq!(fleet.witness.most(), most);
        Ok(())
    })
    .await
}

macro_rules! deployments {
    ($($test:ident: $old:expr => $new:expr, $most:literal;)*) => {$(
        #[tokio::test]
        #[ignore = "long"]
        async fn $test() -> TestResult {
            deploy($old, $new, $most).await
        }
    )*};
}

deployments! {
    other_priorities: Election("name", 0) => Election("name", 5), 1;
    another_count_of_a_pool: Numbers("name", 2) => Numbers("name", 3), 1;
    from_lock_to_elect: Mutex("name") => Election("name", 0), 1;
    from_etcds_own_lock: EtcdLock("name") => Mutex("name"), 1;
    a_namespace_for_a_lock: Mutex("app/name") => InNamespace("app/", &Mutex("name")), 1;
    a_namespace_for_an_election: Election("app/name", 0) => InNamespace("app/", &Election("name", 5)), 1;
    a_namespace_for_partitions: Partitions("app/name", 4) => InNamespace("app/", &Partitions("name", 4)), 1;

    another_name_step_1: Mutex("old") => TwoMutexes, 1;
    another_name_step_2: TwoMutexes => Mutex("new"), 1;
    another_cluster_step_1: Mutex("old") => LeavesCluster, 1;
    another_cluster_step_2: EntersCluster => Mutex("new"), 1;
    another_layout_step_1: Key => MutexAndKey, 1;
    another_layout_step_2: MutexAndKey => InNamespace("shards/", &Mutex("7")), 1;
    more_permits_step_1: Semaphore("old", 2) => TwoSemaphores, 2;
    more_permits_step_2: TwoSemaphores => Semaphore("new", 3), 3;
    to_a_pool_step_1: Semaphore("old", 2) => PoolAndSemaphore, 2;
    to_a_pool_step_2: PoolAndSemaphore => Pool("new", 2), 2;
    to_partitions_step_1: ThreeElections => PartitionsAndElections, 1;
    to_partitions_step_2: PartitionsAndElections => Partitions("tasks", 3), 1;

    control_unrelated_names_overlap: Mutex("old") => Mutex("new"), 2;
}

#[tokio::test]
async fn the_shortcuts_of_which_the_page_warns_overlap() -> TestResult {
    on_etcd(async |world: &World| {
        for (old, new) in [
            (Key, InNamespace("app/", &MutexAndKey)),
            (Pool("name", 1), Semaphore("name", 1)),
            (Semaphore("old", 1), Semaphore("new", 2)),
            (ThreeElections, Partitions("tasks", 3)),
            (Partitions("old", 5), Partitions("new", 3)),
        ] {
            let fleet = Fleet::new(world)?;
            let first = fleet.start("old", old).await?;
            fleet.until_works("old").await;
            let second = fleet.start("new", new).await?;
            equals(&format!("{new:?} beside {old:?}"), 2, async || fleet.witness.most()).await;
            second.stop().await?;
            first.stop().await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "long"]
async fn a_replica_that_comes_back_with_the_old_number_of_partitions_is_refused() -> TestResult {
    on_etcd(async |world: &World| {
        let fleet = Fleet::new(world)?;
        let is_refused = async |replica: Replica| {
            let outcome = tokio::select! {
                outcome = soon("it ends", replica.running) => outcome,
                () = fleet.until_works("far") => panic!("both numbers are at work"),
            };
            matches!(outcome, Ok(Err(Error::CapacityMismatch { .. })))
        };
        for counts in [[5, 3], [3, 5]] {
            let [old, new] = counts.map(|count| Partitions("name", count));
            let far = fleet.start("far", old).await?;
            // A wait for a partition would go on under the next lease, and could end before the refusal.
            equals("its partitions", counts[0] as usize, async || fleet.witness.tasks_of("far")).await;
            fleet.cut_off(&far).await;
            let new = fleet.start("new", new).await?;
            fleet.until_works("new").await;

            fleet.detour.link.set(Mode::Pass);
            assert!(is_refused(far).await, "after its return");
            assert!(is_refused(fleet.start("far", old).await?).await, "after a restart");
            new.stop().await?;
        }
        Ok(())
    })
    .await
}
