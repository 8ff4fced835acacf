//! `ETCD_LOCK_REV` is exactly that of `etcdctl lock`, or it is not set. So scripts that fence with it can move to
//! `tenure lock` one machine at a time.

use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tenure::Session;
use tenure::etcd_client::{GetOptions, PutOptions};
use tenure::testing::Etcd;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::ChildStderr;
use tonic::Code;

use crate::common::command::{Running, tenure};
use crate::common::etcdctl::Etcdctl;
use crate::common::mesh::{ENVOY, Mesh, Says};
use crate::common::tools::TENURE;
use crate::common::{LONG, TestResult, World, equals, on_etcd, skip, soon, until};
use crate::fleet::forget_all;

const PRINT: &str = r#"echo "$TENURE_TOKEN ${ETCD_LOCK_REV-unset}""#;

/// The session tries again after this.
const BUSY: Says = Says::Status(Code::ResourceExhausted, "etcdserver: too many requests");

/// What the command says before it repeats the read.
const WAITING: &str = "tenure: name: waiting for etcd to answer the read for ETCD_LOCK_REV";

/// What it says when it gives up.
const UNANSWERED: &str = "tenure: name: the command has not started: etcd did not answer the read for ETCD_LOCK_REV";

/// After this time, no further read begins.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(30);

async fn queue_has(world: &World, keys: usize) {
    equals("keys", keys, async || world.keys("name/").await.len()).await;
}

async fn revoke_all(world: &World) -> TestResult {
    for lease in world.leases().await {
        world.client().lease_revoke(lease).await?;
    }
    Ok(())
}

/// Returns a script that writes to a store which refuses a smaller number than its last, and prints the answer.
fn fenced_write(world: &World) -> TestResult<String> {
    let last = world.etcd.dir().join("last");
    fs::write(&last, "0")?;
    let last = last.display();
    Ok(format!("[ $ETCD_LOCK_REV -gt $(cat {last}) ] && echo $ETCD_LOCK_REV >{last} && echo written || echo refused"))
}

/// Lets `etcdctl lock` and then `tenure lock` queue behind a holder, which then releases the lock.
async fn one_after_the_other(world: &World, first: &str, second: &str) -> TestResult<(Etcdctl, Running)> {
    let session = world.session().await?;
    let held = session.mutex("name").lock().await?;
    let first = Etcdctl::run(world, &["lock", "--ttl=120", "name", "--", "sh", "-c", first])?;
    queue_has(world, 2).await;
    let second = Running::start(tenure(world, &["lock", "--ttl=120s", "name", "--", "sh", "-c", second]))?;
    queue_has(world, 3).await;
    held.unlock().await?;
    session.close().await?;
    Ok((first, second))
}

#[tokio::test]
async fn the_holder_after_etcdctl_has_the_larger_number() -> TestResult {
    on_etcd(async |world: &World| {
        let write = fenced_write(world)?;
        let (mut first, mut second) = one_after_the_other(world, &write, &write).await?;
        assert_eq!([first.line().await?, second.line().await?], ["written", "written"]);
        first.running.ends_with(0).await?;
        second.ends_with(0).await?;
        revoke_all(world).await
    })
    .await
}

#[tokio::test]
async fn the_late_write_of_an_etcdctl_that_has_lost_its_lease_is_refused() -> TestResult {
    on_etcd(async |world: &World| {
        let write = fenced_write(world)?;
        let wake = world.etcd.dir().join("wake");
        let late = format!("echo granted; until [ -e {} ]; do sleep 0.05; done; {write}", wake.display());
        let (mut first, mut second) = one_after_the_other(world, &late, &write).await?;
        assert_eq!(first.line().await?, "granted");
        let queue = world.client().get("name/", Some(GetOptions::new().with_prefix())).await?;
        let holder = queue.kvs().iter().min_by_key(|kv| kv.create_revision()).ok_or("it holds")?;
        world.client().lease_revoke(holder.lease()).await?;
        assert_eq!(second.line().await?, "written");
        second.ends_with(0).await?;

        fs::write(wake, "")?;
        assert_eq!(first.line().await?, "refused");
        soon("it ends", first.running.child.wait()).await?;
        Ok(())
    })
    .await
}

/// Starts a plain lock that reaches etcd at this `endpoint`.
fn lock_at(world: &World, endpoint: &str, flags: &[&str]) -> TestResult<Running> {
    let mut lock = tenure(world, &["lock", "--dial-timeout=60s", "name"]);
    if !flags.iter().any(|flag| flag.starts_with("--ttl")) {
        lock.arg("--ttl=120s");
    }
    lock.args(flags).args(["--", "sh", "-c", PRINT]).env("ETCDCTL_ENDPOINTS", endpoint).stderr(Stdio::piped());
    Running::start(lock)
}

/// Returns how often a single key of the queue was read.
fn reads_of_a_key(mesh: &Mesh) -> usize {
    mesh.ranges().iter().filter(|range| range.start.starts_with(b"name/") && range.end.is_empty()).count()
}

#[tokio::test]
async fn a_free_lock_has_its_token_and_costs_no_read() -> TestResult {
    on_etcd(async |world: &World| {
        let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
        for flags in [&[][..], &["--try"], &["--timeout=60s"]] {
            let mut lock = lock_at(world, &mesh.endpoint, flags)?;
            let line = lock.line().await?;
            let (token, revision) = line.split_once(' ').ok_or("it prints both")?;
            assert_eq!(token, revision);
            lock.ends_with(0).await?;
        }
        assert_eq!(reads_of_a_key(&mesh), 0);
        Ok(())
    })
    .await
}

/// A `tenure lock` that has had to wait.
struct Successor {
    lock: Running,
    key: String,
    mesh: Mesh,
}

impl Successor {
    /// Returns when the predecessor has gone. If there is an `answer`, all reads of the own key get it.
    async fn start(world: &World, flags: &[&str], answer: Option<Says>) -> TestResult<Self> {
        let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let session = world.session().await?;
        let held = session.mutex("name").lock().await?;
        let lock = lock_at(world, &mesh.endpoint, flags)?;
        queue_has(world, 2).await;
        let key = world.keys("name/").await.into_iter().find(|key| key != held.key()).ok_or("it waits")?;
        if let Some(answer) = answer {
            mesh.answer_reads_of(&key, answer);
        }
        session.close().await?;
        Ok(Self { lock, key, mesh })
    }

    async fn reads_its_key(&self) {
        until("it reads its key", async || reads_of_a_key(&self.mesh) > 0).await;
    }

    /// Checks that it ends without having run the command, and has released the lock. Returns its message.
    async fn ends_unstarted(self, world: &World, code: i32) -> TestResult<String> {
        let message = self.gives_up(code).await?;
        assert_eq!(world.keys("name/").await, [""; 0]);
        Ok(message)
    }

    /// Does the same, except for the release.
    async fn gives_up(mut self, code: i32) -> TestResult<String> {
        self.lock.ends_with(code).await?;
        assert_eq!(self.lock.lines.next_line().await?, None, "the command has run");
        let mut message = String::new();
        self.lock.child.stderr.take().expect("it is piped").read_to_string(&mut message).await?;
        Ok(message)
    }
}

#[tokio::test]
async fn after_a_wait_it_is_the_revision_of_one_read() -> TestResult {
    on_etcd(async |world: &World| {
        let mut successor = Successor::start(world, &[], None).await?;
        let line = successor.lock.line().await?;
        successor.lock.ends_with(0).await?;
        let (token, revision) = line.split_once(' ').ok_or("it prints both")?;
        let then = GetOptions::new().with_prefix().with_revision(revision.parse()?);
        let queue = world.client().get("name/", Some(then)).await?;
        let tokens: Vec<_> = queue.kvs().iter().map(|kv| kv.create_revision().to_string()).collect();
        assert_eq!(tokens, [token], "it was alone in the queue at that revision");
        assert_eq!(reads_of_a_key(&successor.mesh), 1);
        Ok(())
    })
    .await
}

/// No watch tells, so only the read can.
#[tokio::test]
async fn the_command_does_not_start_if_the_key_is_gone() -> TestResult {
    for is_written_again in [false, true] {
        on_etcd(async |world: &World| {
            let mut successor = Successor::start(world, &[], Some(BUSY)).await?;
            successor.reads_its_key().await;
            let Successor { lock, key, mesh } = &mut successor;
            let unnoticed = async {
                world.client().delete(&**key, None).await?;
                if is_written_again {
                    let same_lease = PutOptions::new().with_lease(world.leases().await[0]);
                    world.client().put(&**key, "", Some(same_lease)).await?;
                }
                mesh.follow(|_| None);
                lock.ends_with(125).await
            };
            mesh.lose_events(0, unnoticed).await?;
            let message = successor.ends_unstarted(world, 125).await?;
            assert!(message.contains("name: the command has not started") && message.contains("deleted"), "{message}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_command_does_not_start_if_etcd_refuses_the_read() -> TestResult {
    on_etcd(async |world: &World| {
        let denied = Says::Status(Code::PermissionDenied, "etcdserver: permission denied");
        let message = Successor::start(world, &[], Some(denied)).await?.ends_unstarted(world, 1).await?;
        assert!(message.contains("name: the command has not started: the read for ETCD_LOCK_REV"), "{message}");
        assert!(!message.contains(WAITING), "{message}");
        Ok(())
    })
    .await
}

/// All reads fail, while renewals pass.
#[tokio::test]
#[ignore = "long: the read is repeated for 30 s"]
async fn the_read_is_given_up_after_30_seconds_and_only_its_first_repeat_is_announced() -> TestResult {
    let announces = async |flags: &[&str], times: usize| {
        let world = World::start().await?;
        let begun = Instant::now();
        let message = Successor::start(&world, flags, Some(ENVOY)).await?.ends_unstarted(&world, 69).await?;
        let taken = begun.elapsed();
        assert!(message.contains(UNANSWERED), "{message}");
        assert!(taken > REPEAT_TIMEOUT - Duration::from_secs(1), "{taken:?}");
        assert_eq!(message.matches(WAITING).count(), times, "{message}");
        TestResult::Ok(())
    };
    tokio::try_join!(announces(&[], 1), announces(&["--quiet"], 0))?;
    Ok(())
}

/// With a time limit, the command waits only briefly for the release. So its key may be left.
#[tokio::test]
#[ignore = "long: the read is repeated until the time limit"]
async fn no_read_begins_after_the_time_limit() -> TestResult {
    let world = World::start().await?;
    let begun = Instant::now();
    let message = Successor::start(&world, &["--timeout=12s"], Some(ENVOY)).await?.gives_up(69).await?;
    let taken = begun.elapsed();
    assert!(message.contains(UNANSWERED), "{message}");
    assert!((Duration::from_secs(11)..REPEAT_TIMEOUT - Duration::from_secs(1)).contains(&taken), "{taken:?}");
    Ok(())
}

#[tokio::test]
async fn a_signal_ends_the_wait_for_the_read() -> TestResult {
    on_etcd(async |world: &World| {
        let successor = Successor::start(world, &["--quiet"], Some(BUSY)).await?;
        successor.reads_its_key().await;
        successor.lock.signal("-TERM").await?;
        let message = successor.ends_unstarted(world, 143).await?;
        assert!(!message.contains("ETCD_LOCK_REV"), "it has waited for the end of the read: {message}");
        Ok(())
    })
    .await
}

/// The command can end while its session gets the next lease, which is then left to expire.
#[tokio::test]
async fn a_loss_ends_the_wait_for_the_read() -> TestResult {
    let world = World::start().await?;
    let successor = Successor::start(&world, &[], Some(BUSY)).await?;
    successor.reads_its_key().await;
    revoke_all(&world).await?;
    let message = successor.ends_unstarted(&world, 125).await?;
    assert!(message.contains("name: the command has not started: "), "{message}");
    Ok(())
}

/// A script that tries again after 69 does so, whether the reads or the lease have run out first.
#[tokio::test]
#[ignore = "long: waits for a lease to expire"]
async fn an_etcd_that_does_not_come_back_gives_69_when_the_lease_ends() -> TestResult {
    let world = World::start().await?;
    let mut successor = Successor::start(&world, &["--ttl=10s"], Some(ENVOY)).await?;
    let mut notes = Notes::of(&mut successor.lock);
    notes.says(WAITING).await?;
    world.etcd.kill(0)?;
    notes.says(UNANSWERED).await?;
    successor.lock.ends_with(69).await
}

/// What a command says on its standard error.
struct Notes(Lines<BufReader<ChildStderr>>);

impl Notes {
    fn of(lock: &mut Running) -> Self {
        Self(BufReader::new(lock.child.stderr.take().expect("it is piped")).lines())
    }

    async fn says(&mut self, wanted: &str) -> TestResult {
        while soon(wanted, self.0.next_line()).await?.ok_or("it has ended")? != wanted {}
        Ok(())
    }
}

/// Sends SIGTERM to a `member`, and calls `meanwhile` once that takes no new request. Starts the member again when the
/// first read of the `lock` has failed.
async fn outlasts_a_restart(
    world: &World,
    member: usize,
    mut lock: Running,
    mut notes: Notes,
    meanwhile: impl AsyncFnOnce() -> TestResult,
) -> TestResult {
    let failing = async {
        let address = &world.etcd.endpoints()[member];
        until("it takes no connection", async || TcpStream::connect(address).await.is_err()).await;
        meanwhile().await?;
        notes.says(WAITING).await
    };
    let (stopped, failed) = tokio::join!(world.etcd.stop(member), failing);
    stopped?;
    failed?;
    world.etcd.restart(member).await?;

    notes.says("tenure: name: etcd has answered").await?;
    let line = lock.line().await?;
    let (token, revision) = line.split_once(' ').ok_or("it prints both")?;
    assert!(revision.parse::<i64>()? > token.parse()?, "{line}");
    lock.ends_with(0).await?;
    let mut client = world.etcd.member_client(member).await?;
    assert_eq!(client.get("name/", Some(GetOptions::new().with_prefix())).await?.count(), 0);
    Ok(())
}

#[tokio::test]
#[ignore = "long: etcd takes 7 s to stop"]
async fn a_waiter_outlasts_the_restart_of_the_only_member_that_it_reaches() -> TestResult {
    let world = World::on(Etcd::cluster(3).await?).await?;
    if world.client().status().await?.version().starts_with("3.4.") {
        skip("Debian's etcd 3.4 ends its streams at once after SIGTERM, so no grant can follow");
        return Ok(());
    }
    let leader = world.etcd.leader().await?;
    let member = (leader + 1) % 3;
    let holder = Session::builder(world.etcd.member_client(leader).await?).ttl(LONG).open().await?;
    let held = holder.mutex("name").lock().await?;
    // Behind a tunnel, a session does not use the addresses that the other members advertise.
    let tunnel = world.detour_to(member)?;
    let mut lock = lock_at(&world, &tunnel.endpoint, &[])?;
    let mut notes = Notes::of(&mut lock);
    // By now it has its watches, and needs no further request for the grant.
    notes.says(&format!("tenure: name: waiting: held by {}", holder.identity())).await?;
    outlasts_a_restart(&world, member, lock, notes, async || Ok(held.unlock().await?)).await
}

#[tokio::test]
#[ignore = "long: etcd takes 7 s to stop"]
async fn a_waiter_outlasts_the_restart_of_a_lone_etcd_between_its_grant_and_its_read() -> TestResult {
    let world = World::start().await?;
    // The proxy keeps the read from etcd until that has its signal.
    let successor = Successor::start(&world, &["--timeout=5m"], Some(ENVOY)).await?;
    successor.reads_its_key().await;
    let Successor { mut lock, mesh, .. } = successor;
    let notes = Notes::of(&mut lock);
    let pass_reads_on = async || {
        mesh.follow(|_| None);
        Ok(())
    };
    outlasts_a_restart(&world, 0, lock, notes, pass_reads_on).await
}

/// Two holders could read the same revision.
#[tokio::test]
async fn other_locks_read_nothing_after_a_wait() -> TestResult {
    on_etcd(async |world: &World| {
        for flag in ["--shared", "--direct=127.0.0.1:0"] {
            let mut successor = Successor::start(world, &[flag], None).await?;
            assert!(successor.lock.line().await?.ends_with(" unset"), "{flag}");
            successor.lock.ends_with(0).await?;
            assert_eq!(reads_of_a_key(&successor.mesh), 0, "{flag}");
        }
        Ok(())
    })
    .await
}

/// The number of the outer lock says nothing about the inner hold.
#[tokio::test]
async fn a_nested_call_has_its_own_number_or_none() -> TestResult {
    on_etcd(async |world: &World| {
        for (inner, is_set) in [
            ("lock inner", true),
            ("lock --shared inner", false),
            ("lock --permits=1 inner", false),
            ("lock --number=1 inner", false),
            ("lock --direct=127.0.0.1:0 inner", false),
            ("elect inner value", false),
            ("once --keep=7d inner monday", false),
        ] {
            let mut nested = tenure(world, &["lock", "outer", "--", TENURE]);
            nested.args(inner.split(' ')).args(["--", "sh", "-c", PRINT]);
            let mut nested = Running::start(nested)?;
            let line = nested.line().await?;
            let (token, revision) = line.split_once(' ').ok_or("it prints both")?;
            assert_eq!(revision, if is_set { token } else { "unset" }, "{inner}");
            nested.ends_with(0).await?;
        }
        forget_all(world).await
    })
    .await
}
