//! Sessions that join a long queue make etcd read only a small part of it, and are served in their order.

use std::sync::Arc;

use crate::common::mesh::Mesh;
use crate::common::{LONG, TestResult, World, on, on_etcd, seeded, soon, until};
use etcd_client::{Client, PutOptions, Txn, TxnOp};
use tenure::testing::Etcd;
use tenure::{FencingToken, Session};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

const SESSIONS: usize = 30;

#[derive(Clone, Copy, Debug)]
enum Wanted {
    Mutex,
    Leadership,
    /// Two of three permits, so that the holders have an order.
    Permits,
}

/// Sessions that wait in the queue `name`.
struct Waiters {
    visits: JoinSet<tenure::Result<()>>,
    /// The tokens of their holds, in the order of the grants.
    served: Arc<Mutex<Vec<FencingToken>>>,
}

impl Waiters {
    /// All ask at once.
    async fn join(world: &World, client: &Client, wanted: Wanted) -> TestResult<Self> {
        let before = world.keys("name/").await.len();
        let mut sessions = Vec::new();
        for _ in 0..SESSIONS {
            sessions.push(Session::builder(client.clone()).ttl(LONG).open().await?);
        }
        let mut waiters = Self { visits: JoinSet::new(), served: Arc::default() };
        for session in sessions {
            waiters.visits.spawn(visit(session, wanted, waiters.served.clone()));
        }
        until("all are queued", async || world.keys("name/").await.len() == before + SESSIONS).await;
        // Each session watches its session key, its own key, and a predecessor.
        until("all know for whom they wait", async || world.watches().await >= (3 * SESSIONS) as f64).await;
        world.quiet_requests().await;
        assert!(waiters.served.lock().await.is_empty(), "{wanted:?}: somebody has passed the older keys");
        Ok(waiters)
    }

    async fn are_served_in_order(self) -> TestResult {
        for visited in soon("all are served", self.visits.join_all()).await {
            visited?;
        }
        let served = self.served.lock().await;
        assert!(served.len() == SESSIONS && served.is_sorted(), "{served:?}");
        Ok(())
    }
}

async fn visit(session: Session, wanted: Wanted, served: Arc<Mutex<Vec<FencingToken>>>) -> tenure::Result<()> {
    let guard = match wanted {
        Wanted::Mutex => session.mutex("name").lock().await?,
        Wanted::Permits => session.semaphore("name", 3).acquire_many(2).await?,
        Wanted::Leadership => {
            let term = session.election("name").campaign("").await?;
            served.lock().await.push(term.token());
            term.resign().await?;
            return session.close().await;
        }
    };
    served.lock().await.push(guard.token());
    guard.unlock().await?;
    session.close().await
}

/// Fills the queue with keys that are named like those of Go's waiters. Returns their lease.
async fn fill(world: &World, requests: usize, keys_per_request: usize) -> TestResult<i64> {
    let mut client = world.client();
    let lease = client.lease_grant(600, None).await?.id();
    let mut rng = seeded();
    for _ in 0..requests {
        let put = |_| TxnOp::put(format!("name/{:x}", rng.i64(1..)), "", Some(PutOptions::new().with_lease(lease)));
        let puts: Vec<_> = (0..keys_per_request).map(put).collect();
        client.txn(Txn::new().and_then(puts)).await?;
    }
    Ok(lease)
}

/// For a list in the order of creation, etcd reads every key of the range. If each session lists the whole queue, a few
/// thousand sessions keep etcd so busy that their leases expire.
#[tokio::test]
#[ignore = "long"]
async fn a_session_that_joins_thousands_makes_etcd_read_a_small_part_of_them() -> TestResult {
    on_etcd(async |world: &World| {
        for wanted in [Wanted::Mutex, Wanted::Leadership, Wanted::Permits] {
            let others = fill(world, 25, 100).await?;
            let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
            let client = Client::connect([&mesh.endpoint], Some(tenure::connect_options())).await?;
            let waiters = Waiters::join(world, &client, wanted).await?;

            let keys = world.keys("name/").await;
            let keys: Vec<Vec<u8>> = keys.into_iter().map(String::into_bytes).collect();
            let mut lists = mesh.ranges();
            lists.retain(|range| range.start.starts_with(b"name/"));
            let read: usize = lists.iter().map(|range| keys.iter().filter(|key| range.contains(*key)).count()).sum();
            println!("{wanted:?}: {SESSIONS} sessions sent {} lists over {read} keys", lists.len());
            // Two parts at most, and the session's own keys.
            assert!(read <= SESSIONS * keys.len() / 10 && lists.len() <= 3 * SESSIONS, "{wanted:?}");

            world.client().lease_revoke(others).await?;
            waiters.are_served_in_order().await?;
            world.settled_requests(0.0).await;
        }
        Ok(())
    })
    .await
}

/// When a predecessor has gone, a waiter asks for the keys before it in one transaction.
#[tokio::test]
async fn a_long_queue_is_served_with_three_operations_in_a_transaction() -> TestResult {
    on(Etcd::start_with(&["--max-txn-ops=3"]), async |world: &World| {
        let others = fill(world, 100, 3).await?;
        let waiters = Waiters::join(world, &world.client(), Wanted::Mutex).await?;
        world.client().lease_revoke(others).await?;
        waiters.are_served_in_order().await
    })
    .await
}
