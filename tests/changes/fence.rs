//! Holders change the number that they fence with: from the revision of the lock's reply to the token.

use tenure::etcd_client::LockOptions;

use self::Version::*;
use crate::common::command::{Running, program, tenure};
use crate::common::{LONG, TestResult, World, equals, on_etcd, tools};

const NAME: &str = "name";

/// The numbers of a write, by the store's column that they are for.
#[derive(Clone, Copy, Default)]
struct Numbers {
    old_column: Option<i64>,
    new_column: Option<i64>,
}

#[derive(Default)]
struct Store {
    old_column: i64,
    new_column: i64,
}

impl Store {
    /// Checks the numbers that it gets, and raises their columns. Returns whether it accepts the write.
    fn write(&mut self, numbers: Numbers) -> bool {
        let old_column = numbers.old_column.unwrap_or(self.old_column);
        let new_column = numbers.new_column.unwrap_or(self.new_column);
        let is_accepted = old_column >= self.old_column && new_column >= self.new_column;
        if is_accepted {
            *self = Self { old_column, new_column };
        }
        is_accepted
    }
}

/// How a holder takes the lock, and what it sends to the store.
#[derive(Clone, Copy, Debug)]
enum Version {
    /// etcd-client's `lock()`, with the revision of its reply.
    OldService,
    /// Step 1: the same, and the create revision of its key for the new column.
    ServiceWithBoth,
    /// Step 2: this crate, with the token for the new column.
    NewService,
    /// This crate, with the token in place of the revision.
    ServiceOnOldColumn,
    /// `etcdctl lock`, with `ETCD_LOCK_REV`.
    OldScript,
    /// Step 1: `tenure lock`, with both variables.
    ScriptWithBoth,
    /// Step 2: `tenure lock`, with the token for the new column.
    NewScript,
    /// `tenure lock`, with the token in place of `ETCD_LOCK_REV`.
    ScriptOnOldColumn,
    /// etcd-client's `campaign()`, with the leader's `rev`.
    OldLeader,
    /// This crate, with the token in place of that.
    NewLeader,
}

impl Version {
    /// Waits for the lock, and returns the numbers of its hold when that has ended.
    async fn hold(self, world: &World) -> TestResult<Numbers> {
        let (old_column, new_column) = match self {
            OldService => (Some(old_client(world).await?.revision), None),
            ServiceWithBoth => old_client(world).await?.both(),
            NewService => (None, Some(this_crate(world).await?)),
            ServiceOnOldColumn => (Some(this_crate(world).await?), None),
            OldScript => (Some(etcdctl_lock(world).await?), None),
            ScriptWithBoth => tenure_lock(world).await?.both(),
            NewScript => (None, Some(tenure_lock(world).await?.token)),
            ScriptOnOldColumn => (Some(tenure_lock(world).await?.token), None),
            OldLeader => (Some(old_campaign(world).await?), None),
            NewLeader => (Some(new_campaign(world).await?), None),
        };
        Ok(Numbers { old_column, new_column })
    }
}

struct Grant {
    revision: i64,
    token: i64,
}

impl Grant {
    fn both(self) -> (Option<i64>, Option<i64>) {
        (Some(self.revision), Some(self.token))
    }
}

async fn lease(world: &World) -> TestResult<i64> {
    Ok(world.client().lease_grant(LONG.as_secs().try_into()?, None).await?.id())
}

async fn old_client(world: &World) -> TestResult<Grant> {
    let mut client = world.client();
    let lease = lease(world).await?;
    let reply = client.lock(NAME, Some(LockOptions::new().with_lease(lease))).await?;
    let own = client.get(reply.key(), None).await?;
    let token = own.kvs().first().ok_or("the key is gone")?.create_revision();
    client.lease_revoke(lease).await?;
    Ok(Grant { revision: reply.header().ok_or("replies have one")?.revision(), token })
}

async fn this_crate(world: &World) -> TestResult<i64> {
    let session = world.session().await?;
    let token = session.mutex(NAME).lock().await?.token();
    session.close().await?;
    Ok(token.into())
}

async fn old_campaign(world: &World) -> TestResult<i64> {
    let lease = lease(world).await?;
    let reply = world.client().campaign(NAME, "old", lease).await?;
    world.client().lease_revoke(lease).await?;
    Ok(reply.leader().ok_or("it leads")?.rev())
}

async fn new_campaign(world: &World) -> TestResult<i64> {
    let session = world.session().await?;
    let token = session.election(NAME).campaign("new").await?.token();
    session.close().await?;
    Ok(token.into())
}

async fn etcdctl_lock(world: &World) -> TestResult<i64> {
    let print = "echo $ETCD_LOCK_REV; echo ${ETCD_LOCK_KEY##*/}";
    let lock = program(&tools::etcdctl(), world, &["lock", "--ttl=120", NAME, "--", "sh", "-c", print]);
    let mut lock = Running::start(lock)?;
    let revision = lock.line().await?.parse()?;
    let lease = i64::from_str_radix(&lock.line().await?, 16)?;
    lock.ends_with(0).await?;
    // etcdctl leaves its lease behind.
    world.client().lease_revoke(lease).await?;
    Ok(revision)
}

async fn tenure_lock(world: &World) -> TestResult<Grant> {
    let print = "echo $ETCD_LOCK_REV; echo $TENURE_TOKEN";
    let mut lock = Running::start(tenure(world, &["lock", "--ttl=120s", NAME, "--", "sh", "-c", print]))?;
    let revision = lock.line().await?.parse()?;
    let token = lock.line().await?.parse()?;
    lock.ends_with(0).await?;
    Ok(Grant { revision, token })
}

/// Lets two holders queue behind a third one. So the second has its token before the first has its revision.
async fn one_after_the_other(world: &World, [first, second]: [Version; 2]) -> TestResult<[Numbers; 2]> {
    let queue_has = async |keys| equals("keys", keys, async || world.keys(NAME).await.len()).await;
    let session = world.session().await?;
    let _held = session.mutex(NAME).lock().await?;
    let second = async {
        queue_has(2).await;
        second.hold(world).await
    };
    let release = async {
        queue_has(3).await;
        TestResult::Ok(session.close().await?)
    };
    let (first, second, ()) = tokio::try_join!(first.hold(world), second, release)?;
    Ok([first, second])
}

#[derive(Debug, Default, PartialEq)]
struct Misjudged {
    refused_rightful: usize,
    accepted_late: usize,
}

const NONE: Misjudged = Misjudged { refused_rightful: 0, accepted_late: 0 };

/// Rolls out the versions in turn. During each deployment, the lock passes between its two versions in both directions.
/// Each time, a second write of the earlier holder reaches the store after the write of the later holder.
async fn deploy(world: &World, versions: &[Version]) -> TestResult<Misjudged> {
    let mut store = Store::default();
    let mut misjudged = Misjudged::default();
    for &[from, to] in versions.array_windows() {
        for holders in [[from, to], [to, from], [to, to]] {
            let [earlier, later] = one_after_the_other(world, holders).await?;
            let accepted = [earlier, later, earlier].map(|numbers| store.write(numbers));
            println!("{holders:?}: {accepted:?}");
            misjudged.refused_rightful += usize::from(!accepted[0]) + usize::from(!accepted[1]);
            misjudged.accepted_late += usize::from(accepted[2]);
        }
    }
    Ok(misjudged)
}

#[tokio::test]
async fn a_plain_rolling_update_refuses_the_holder_and_accepts_a_late_write() -> TestResult {
    on_etcd(async |world: &World| {
        for versions in [[OldService, ServiceOnOldColumn], [OldScript, ScriptOnOldColumn]] {
            assert_eq!(deploy(world, &versions).await?, Misjudged { refused_rightful: 1, accepted_late: 1 });
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_service_that_first_sends_both_numbers_has_no_write_misjudged() -> TestResult {
    on_etcd(async |world: &World| {
        assert_eq!(deploy(world, &[OldService, ServiceWithBoth, NewService]).await?, NONE);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_script_that_first_sends_both_numbers_has_no_write_misjudged() -> TestResult {
    on_etcd(async |world: &World| {
        assert_eq!(deploy(world, &[OldScript, ScriptWithBoth, NewScript]).await?, NONE);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_new_column_without_the_first_step_accepts_late_writes() -> TestResult {
    on_etcd(async |world: &World| {
        assert_eq!(deploy(world, &[OldService, NewService]).await?, Misjudged { accepted_late: 2, ..NONE });
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_second_step_that_returns_to_the_old_column_misjudges_writes() -> TestResult {
    on_etcd(async |world: &World| {
        let misjudged = deploy(world, &[OldService, ServiceWithBoth, ServiceOnOldColumn]).await?;
        assert_eq!(misjudged, Misjudged { refused_rightful: 1, accepted_late: 1 });
        Ok(())
    })
    .await
}

#[tokio::test]
async fn an_election_that_fences_with_the_leaders_rev_needs_no_steps() -> TestResult {
    on_etcd(async |world: &World| {
        assert_eq!(deploy(world, &[OldLeader, NewLeader]).await?, NONE);
        Ok(())
    })
    .await
}
