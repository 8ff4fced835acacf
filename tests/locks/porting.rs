//! What projects have around their own election or lock, written on this crate: the interface stays, the code behind it
//! goes.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use crate::common::{IfFree as _, LONG, TestResult, World, equals, on_etcd, sessions, soon, until};
use tenure::etcd_client::{Client, ResignOptions};
use tenure::{Election, Guard, Latest, Leadership, Loss, Role, Session};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

type Answer<'a, T> = Pin<Box<dyn Future<Output = tenure::Result<T>> + Send + 'a>>;

async fn heed(term: Arc<Leadership>) {
    term.ending().cancelled().await;
}

/// What a metadata server passes around as `Arc<dyn Office>`, with another implementation for its unit tests.
trait Office: Send + Sync {
    fn is_leader(&self) -> bool;
    fn leader(&self) -> Answer<'_, Option<String>>;
    fn candidates(&self) -> Answer<'_, Vec<String>>;
    fn changes(&self) -> Latest<Role>;
    /// Stands until `stop` fires.
    fn stand(&self, stop: CancellationToken) -> Answer<'static, ()>;
    fn resign(&self) -> Answer<'_, bool>;
}

struct EtcdOffice {
    election: Election,
    address: String,
}

impl Office for EtcdOffice {
    fn is_leader(&self) -> bool {
        self.election.term().is_some()
    }

    fn leader(&self) -> Answer<'_, Option<String>> {
        Box::pin(async {
            let leader = self.election.leader().await?;
            Ok(leader.map(|leader| String::from_utf8_lossy(leader.value()).into_owned()))
        })
    }

    fn candidates(&self) -> Answer<'_, Vec<String>> {
        Box::pin(async {
            let candidates = self.election.candidates().await?;
            Ok(candidates.iter().map(|candidate| String::from_utf8_lossy(candidate.value()).into_owned()).collect())
        })
    }

    fn changes(&self) -> Latest<Role> {
        self.election.role()
    }

    fn stand(&self, stop: CancellationToken) -> Answer<'static, ()> {
        Box::pin(self.election.clone().run(self.address.clone(), stop, heed))
    }

    fn resign(&self) -> Answer<'_, bool> {
        Box::pin(self.election.step_down())
    }
}

#[tokio::test]
async fn an_election_behind_a_trait_object() -> TestResult {
    on_etcd(async |world: &World| {
        let stop = CancellationToken::new();
        type Replica = (Arc<dyn Office>, JoinHandle<tenure::Result<()>>);
        let mut replicas: Vec<Replica> = Vec::new();
        for (session, address) in sessions(world).await?.iter().zip(["a:4000", "b:4000", "c:4000"]) {
            let office = EtcdOffice { election: session.election("meta/leader"), address: address.to_owned() };
            let office: Arc<dyn Office> = Arc::new(office);
            let standing = tokio::spawn(office.stand(stop.clone()));
            replicas.push((office.clone(), standing));
            equals("it stands", replicas.len(), async || office.candidates().await.map_or(0, |all| all.len())).await;
        }
        let (first, last) = (&replicas[0].0, &replicas[2].0);
        until("it leads", async || first.is_leader()).await;
        assert!(!last.is_leader());
        assert_eq!(last.candidates().await?, ["a:4000", "b:4000", "c:4000"]);

        let changes = last.changes();
        assert!(first.resign().await?);
        let follows = |role: &Role| matches!(role, Role::Following(Some(leader)) if leader.value() == b"b:4000");
        soon("a listener hears of the next leader", changes.wait_for(follows)).await?;
        assert_eq!(first.leader().await?.as_deref(), Some("b:4000"));
        stop.cancel();
        for (_, standing) in replicas {
            soon("it ends", standing).await??;
        }
        Ok(())
    })
    .await
}

/// A service whose parts all have a `watch::Receiver<bool>` that says whether they may work.
struct Leads(watch::Receiver<bool>);

impl Leads {
    fn of(election: &Election) -> Self {
        let mut role = election.role();
        let (leads, receiver) = watch::channel(false);
        tokio::spawn(async move {
            while let Some(role) = role.next().await {
                let now = matches!(role, Role::Leading(_));
                leads.send_if_modified(|leads| std::mem::replace(leads, now) != now);
                if leads.is_closed() {
                    break;
                }
            }
        });
        Self(receiver)
    }

    async fn becomes(&mut self, expected: bool) {
        soon("it changes", self.0.wait_for(|leads| *leads == expected)).await.expect("the session is open");
    }
}

#[tokio::test]
async fn a_service_that_knows_a_watch_of_bool() -> TestResult {
    on_etcd(async |world: &World| {
        let [one, other, _] = sessions(world).await?.map(|session| session.election("meta"));
        let (mut one_leads, mut other_leads) = (Leads::of(&one), Leads::of(&other));
        let (stop_one, stop_other) = (CancellationToken::new(), CancellationToken::new());
        let first = tokio::spawn(one.run("one", stop_one.clone(), heed));
        one_leads.becomes(true).await;
        let second = tokio::spawn(other.run("other", stop_other.clone(), heed));
        stop_one.cancel();
        soon("it ends", first).await??;
        one_leads.becomes(false).await;
        other_leads.becomes(true).await;
        stop_other.cancel();
        soon("it ends", second).await??;
        other_leads.becomes(false).await;
        Ok(())
    })
    .await
}

/// A node of a database that owns a shard for as long as it has the shard's lock.
struct Node {
    session: Session,
    shards: BTreeMap<u32, Guard>,
}

impl Node {
    async fn open(world: &World, identity: &str) -> TestResult<Self> {
        let session = world.builder().ttl(LONG).identity(identity).open().await?;
        Ok(Self { session, shards: BTreeMap::new() })
    }

    /// Locks all shards that are free; returns how many it owns.
    async fn take(&mut self, shards: std::ops::Range<u32>) -> TestResult<usize> {
        let mut locking = JoinSet::new();
        for shard in shards {
            let mutex = self.session.mutex(format!("/cluster/shards/{shard}"));
            locking.spawn(async move { (shard, mutex.try_lock().await.if_free()) });
        }
        while let Some(locked) = locking.join_next().await {
            let (shard, guard) = locked?;
            self.shards.extend(guard?.map(|guard| (shard, guard)));
        }
        Ok(self.shards.len())
    }
}

#[tokio::test]
async fn fifty_shard_locks_on_one_lease() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut one, mut other) = (Node::open(world, "one").await?, Node::open(world, "other").await?);
        assert_eq!(one.take(0..50).await?, 50);
        assert_eq!(other.take(0..50).await?, 0);
        assert_eq!(world.leases().await.len(), 2, "one lease a node");

        // One shard is moved, ...
        one.shards.remove(&7).expect("it owns all").unlock().await?;
        assert_eq!(other.take(0..50).await?, 1);
        assert!(other.shards.contains_key(&7));
        // ... and the others fail over together.
        world.client().lease_revoke(one.session.lease_id()).await?;
        for guard in one.shards.values() {
            assert_eq!(soon("the owner hears of it", guard.lost()).await, Loss::Revoked);
        }
        assert_eq!(other.take(0..50).await?, 50);
        other.session.close().await?;
        one.shards.clear();
        Ok(())
    })
    .await
}

/// A replica of the old version: it campaigns through etcd's own service, on a lease that it has to renew itself.
struct OldReplica {
    client: Client,
    lease: i64,
}

impl OldReplica {
    async fn start(world: &World) -> TestResult<Self> {
        let mut client = world.client();
        let lease = client.lease_grant(120, None).await?.id();
        Ok(Self { client, lease })
    }

    fn campaign(&self, value: &'static str) -> JoinHandle<Result<ResignOptions, etcd_client::Error>> {
        let (mut client, lease) = (self.client.clone(), self.lease);
        tokio::spawn(async move {
            let mut term = client.campaign(OFFICE, value, lease).await?;
            Ok(ResignOptions::new().with_leader(term.take_leader().expect("who wins has a key")))
        })
    }
}

const OFFICE: &str = "/maestro/cluster/leader";

/// Replicas are replaced one by one: the old version leads, the new one, and the old one again.
#[tokio::test]
async fn old_and_new_replicas_in_one_election() -> TestResult {
    on_etcd(async |world: &World| {
        let mut old = OldReplica::start(world).await?;
        let term = soon("it leads", old.campaign("old")).await??;

        let election = world.session().await?.election(OFFICE);
        let (role, stop) = (election.role(), CancellationToken::new());
        let running = tokio::spawn(election.clone().run("new", stop.clone(), heed));
        let follows = |role: &Role| matches!(role, Role::Following(Some(leader)) if leader.value() == b"old");
        soon("the new one sees the old one", role.wait_for(follows)).await?;
        equals("it stands", 2, async || election.candidates().await.unwrap().len()).await;

        old.client.resign(Some(term)).await?;
        soon("the new one leads", role.wait_for(|role| matches!(role, Role::Leading(_)))).await?;
        let seen = old.client.leader(OFFICE).await?;
        assert_eq!(seen.kv().expect("the old one sees the new one").value(), b"new");

        let again = old.campaign("old again");
        equals("it stands", 2, async || election.candidates().await.unwrap().len()).await;
        stop.cancel();
        soon("the new one ends", running).await??;
        let term = soon("the old one leads", again).await??;
        assert_eq!(election.leader().await?.expect("it leads").value(), b"old again");
        old.client.resign(Some(term)).await?;
        old.client.lease_revoke(old.lease).await?;
        Ok(())
    })
    .await
}

/// A process was killed without a lease directory, and its supervisor never starts it twice.
#[tokio::test]
async fn a_restarted_process_ends_the_hold_that_it_had() -> TestResult {
    on_etcd(async |world: &World| {
        let open = async |client: Client| Session::builder(client).ttl(LONG).identity("api-7").open().await;
        // Its runtime ends as in a process that is killed: nothing is released.
        let endpoints = world.etcd.endpoints();
        let killed = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("it starts");
            let hold = runtime.block_on(async {
                let client = Client::connect(endpoints, Some(tenure::connect_options())).await.expect("a URI");
                let session = open(client).await.expect("etcd is there");
                session.mutex("jobs/reindex").lock().await.expect("it is free")
            });
            drop(runtime);
            hold.lease()
        });
        let lease = tokio::task::spawn_blocking(|| killed.join().expect("it does not panic")).await?;

        let session = open(world.client()).await?;
        let mutex = session.mutex("jobs/reindex");
        assert!(mutex.try_lock().await.if_free()?.is_none(), "the lease has not expired");
        let queue = mutex.queue().await?;
        let is_former =
            |one: &&tenure::Waiter| one.identity() == session.identity() && one.lease() != session.lease_id();
        let former = queue.iter().find(is_former).expect("it is in the queue");
        assert_eq!(former.lease(), lease);
        assert!(mutex.force_release(former.token()).await?);
        mutex.try_lock().await?.unlock().await?;
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await
}
