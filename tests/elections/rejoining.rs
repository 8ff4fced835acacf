//! A member's key contains its lease, so a new lease means a new key. The group lists the member once all the while.
//!
//! `wait_for` shows a second key only by a race. So these tests read the group at every revision.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use tenure::etcd_client::{Client, EventType, GetOptions, WatchOptions};
use tenure::testing::Etcd;
use tenure::{Guard, Health, Member, Session};
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

use crate::common::mesh::{ENVOY, Fate, Mesh, Requests, Says, Sickness, Symptom, TXN};
use crate::common::{TestResult, World, on, on_etcd, opened, secured, soon, until};

const TTL: Duration = Duration::from_secs(3);
const GROUP: &str = "workers";
const PREFIX: &str = "workers/";

/// Its answer would tell the session that the lease lives, so the proxy never passes it on.
const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

/// A session behind a proxy. etcd keeps the leases that it gives up, as after an outage.
struct Replica {
    session: Session,
    proxy: Mesh,
    /// How many transactions the proxy has failed.
    failures: Arc<AtomicUsize>,
    /// While it exists, the session does not revoke its first lease.
    _guard: Guard,
    _keeping: AbortOnDropHandle<()>,
}

impl Replica {
    async fn start(world: &World) -> TestResult<Self> {
        let keeping = AbortOnDropHandle::new(tokio::spawn(keep_all_leases(world.client())));
        let proxy = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let session = opened(|| secured::builder(&proxy.endpoint).ttl(TTL)).await?;
        let guard = session.mutex("lock").lock().await?;
        let replica = Self { session, proxy, failures: Arc::default(), _guard: guard, _keeping: keeping };
        replica.pass_transactions();
        Ok(replica)
    }

    /// Returns the member, and the revision at which it has joined.
    async fn join(&self, value: &str) -> TestResult<(Member, i64)> {
        let group = self.session.group(GROUP);
        let member = group.join(value).await?;
        Ok((member, group.members().await?[0].joined()))
    }

    /// Holds the renewals back until the session gives its lease up. Returns when it has a new one.
    async fn lose_lease(&self) {
        let lost = self.session.lease_id();
        let has_new_lease = || self.session.lease_id() != lost;
        let has_no_lease = || matches!(self.session.health().get(), Health::Lost(_));
        self.proxy.suffer(Sickness { kinds: vec![Requests::Renewals], symptom: Symptom::Silence });
        until("the lease is lost", async || has_no_lease() || has_new_lease()).await;
        self.proxy.suffer(Sickness::default());
        until("it has a new lease", async || has_new_lease()).await;
    }

    fn fail_transactions(&self, says: Says, fate: fn() -> Fate) {
        let failures = self.failures.clone();
        self.proxy.follow_unless_health_check(move |path| match path {
            TXN => {
                failures.fetch_add(1, Ordering::SeqCst);
                Some((says, fate()))
            }
            TIME_TO_LIVE => Some((ENVOY, Fate::Dropped)),
            _ => None,
        });
    }

    async fn next_failure(&self) {
        let before = self.failures.load(Ordering::SeqCst);
        until("a transaction fails", async || self.failures.load(Ordering::SeqCst) > before).await;
    }

    fn pass_transactions(&self) {
        self.proxy.follow(|path| (path == TIME_TO_LIVE).then_some((ENVOY, Fate::Dropped)));
    }

    /// Closes the session, and saves the wait for its lost leases.
    async fn close(self, world: &World) -> TestResult {
        self.session.close().await?;
        for lease in world.leases().await {
            let _ = world.client().lease_revoke(lease).await;
        }
        Ok(())
    }
}

async fn keep_all_leases(mut client: Client) {
    loop {
        for lease in client.leases().await.expect("etcd answers").leases() {
            // Opening the stream renews the lease, unless that has just been revoked.
            let _ = client.lease_keep_alive(lease.id()).await;
        }
        tokio::time::sleep(TTL / 10).await;
    }
}

async fn until_moved(world: &World, session: &Session) {
    let has_moved = async || !world.keys(&format!("{PREFIX}{:x}-", session.lease_id())).await.is_empty();
    until("the member has a key on the new lease", has_moved).await;
}

/// Returns the members' values at every revision from `first` on, without repetitions. Two members are `a+a`.
async fn history(world: &World, first: i64) -> TestResult<Vec<String>> {
    let mut states = Vec::new();
    for revision in first..=world.revision().await {
        let found = world.client().get(PREFIX, Some(GetOptions::new().with_prefix().with_revision(revision))).await?;
        let values = found.kvs().iter().map(|kv| kv.value_str().unwrap().split_once('\n').unwrap().1);
        states.push(values.collect::<Vec<_>>().join("+"));
    }
    states.dedup();
    Ok(states)
}

/// etcd comes back with the lost lease and its keys.
#[tokio::test]
async fn a_member_is_listed_once_after_an_outage() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.etcd.session(TTL).await?;
        let _member = session.group(GROUP).join("a").await?;
        let joined = world.revision().await;
        world.etcd.kill(0)?;
        soon("the lease is lost", session.health().wait_for(|health| matches!(health, Health::Lost(_)))).await?;
        let lost = session.lease_id();
        world.etcd.restart(0).await?;
        until("it has a new lease", async || session.lease_id() != lost).await;
        until_moved(world, &session).await;

        // On a busy machine, the lost lease can expire before the session is back.
        let history = history(world, joined).await?;
        assert!(history == ["a"] || history == ["a", "", "a"], "{history:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_lost_guard_keeps_no_old_key_in_the_group() -> TestResult {
    on_etcd(async |world: &World| {
        let replica = Replica::start(world).await?;
        let (member, joined) = replica.join("a").await?;
        replica.lose_lease().await;
        until_moved(world, &replica.session).await;
        member.leave().await?;
        assert_eq!(history(world, joined).await?, ["a", ""]);
        assert_eq!(world.keys("lock/").await.len(), 1, "the lost lease lives");

        // Whoever follows single events must see no gap, either.
        let options = WatchOptions::new().with_prefix().with_start_revision(joined + 1);
        let mut watch = world.client().watch(PREFIX, Some(options)).await?;
        let mut events = Vec::new();
        while events.len() < 2 {
            let response = soon("events", watch.message()).await?.ok_or("the watch has ended")?;
            events.extend(response.events().iter().map(|event| event.event_type()));
        }
        assert_eq!(events[..2], [EventType::Put, EventType::Delete]);
        replica.close(world).await
    })
    .await
}

/// The second move has to delete a key that etcd has never confirmed.
#[tokio::test]
async fn a_member_is_listed_once_although_the_replies_to_its_moves_are_lost() -> TestResult {
    on_etcd(async |world: &World| {
        let replica = Replica::start(world).await?;
        let (member, joined) = replica.join("a").await?;
        replica.fail_transactions(ENVOY, || Fate::Passed);
        for _ in 0..2 {
            replica.lose_lease().await;
            until_moved(world, &replica.session).await;
        }
        replica.pass_transactions();
        member.leave().await?;
        assert_eq!(history(world, joined).await?, ["a", ""]);
        replica.close(world).await
    })
    .await
}

#[tokio::test]
async fn updates_during_the_move_reach_the_one_key() -> TestResult {
    on_etcd(async |world: &World| {
        let replica = Replica::start(world).await?;
        let (member, joined) = replica.join("a").await?;
        replica.fail_transactions(ENVOY, || Fate::Dropped);
        assert!(member.update("b").now_or_never().is_none());
        replica.lose_lease().await;
        replica.next_failure().await;
        assert!(member.update("c").now_or_never().is_none());
        replica.pass_transactions();
        let last_state = async || history(world, joined).await.unwrap().pop().unwrap();
        until("the last update arrives", async || last_state().await.contains('c')).await;
        assert_eq!(history(world, joined).await?, ["a", "b", "c"]);
        replica.close(world).await
    })
    .await
}

async fn leave_during_the_move(says: Says) -> TestResult {
    on_etcd(async |world: &World| {
        let replica = Replica::start(world).await?;
        let (member, joined) = replica.join("a").await?;
        replica.fail_transactions(says, || Fate::Dropped);
        replica.lose_lease().await;
        replica.next_failure().await;

        let recovery = async {
            // One of these can still be the move.
            replica.next_failure().await;
            replica.next_failure().await;
            replica.pass_transactions();
        };
        let (left, ()) = tokio::join!(member.leave(), recovery);
        left?;
        assert_eq!(history(world, joined).await?, ["a", ""]);
        replica.close(world).await
    })
    .await
}

/// The first answer leaves it open whether the new key exists. The second proves that it does not.
#[tokio::test]
async fn a_member_that_leaves_during_the_move_is_gone() -> TestResult {
    leave_during_the_move(ENVOY).await?;
    leave_during_the_move(Says::Status(Code::Unavailable, "etcdserver: no leader")).await
}

/// A transaction that deleted the keys of all these leases would be refused for ever.
#[tokio::test]
async fn a_member_comes_back_after_more_lost_leases_than_a_transaction_has_operations() -> TestResult {
    on(Etcd::start_with(&["--max-txn-ops=3"]), async |world: &World| {
        let replica = Replica::start(world).await?;
        let (_member, joined) = replica.join("a").await?;
        replica.fail_transactions(ENVOY, || Fate::Dropped);
        replica.lose_lease().await;
        for _ in 0..4 {
            replica.next_failure().await;
            let lost = replica.session.lease_id();
            world.client().lease_revoke(lost).await?;
            until("it has a new lease", async || replica.session.lease_id() != lost).await;
        }
        replica.pass_transactions();
        until_moved(world, &replica.session).await;
        assert_eq!(history(world, joined).await?, ["a"]);
        replica.close(world).await
    })
    .await
}

/// The old name makes the request larger than that of an update. The group then has both keys, but no gap.
#[tokio::test]
async fn a_member_comes_back_although_its_request_has_no_room_for_the_old_name() -> TestResult {
    on(Etcd::start_with(&["--max-request-bytes=1000"]), async |world: &World| {
        let replica = Replica::start(world).await?;
        let (member, joined) = replica.join("a").await?;
        let mut size = 1_000;
        while member.update("b".repeat(size)).await.is_err() {
            size -= 1;
        }
        // The id of the next lease can have more digits.
        let value = "c".repeat(size - 20);
        replica.fail_transactions(ENVOY, || Fate::Dropped);
        assert!(member.update(value.as_str()).now_or_never().is_none());
        replica.lose_lease().await;
        replica.pass_transactions();
        until_moved(world, &replica.session).await;

        let largest = "b".repeat(size);
        let history = history(world, joined).await?;
        assert_eq!(history[..2], ["a", &largest]);
        assert!(history[2].contains(&value), "{history:?}");
        replica.close(world).await
    })
    .await
}
