//! A member that serves only some kinds of request stops nobody who knows another way to etcd.
//!
//! The ways are proxies in front of one etcd. With `TENURE_COMPARE=1`, the table also has rows for `etcdctl lock`,
//! which are only counted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use crate::common::mesh::{Mesh, Requests, Sickness, Symptom};
use crate::common::proxy;
use crate::common::{IfFree as _, LONG, TestResult, World, short, tools, until};
use crate::whole_machine;
use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use futures_util::stream::{self, StreamExt as _};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use tenure::testing::Etcd;
use tenure::{Session, SessionBuilder};
use tokio::io::{AsyncReadExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The default.
const TTL: Duration = Duration::from_secs(10);

/// So many sessions open at a time. More would find their answers slow, and be patient with their member afterwards.
const AT_ONCE: usize = 12;

/// The rows begin this far apart, so that they do not all move in the same instant.
const STAGGER: Duration = Duration::from_millis(20);

/// Who waits, and how it knows of the ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Waiter {
    Lock,
    Run,
    LockWithOneBalancedAddress,
    LockWithAdvertisedMembers,
    Etcdctl,
}

impl Waiter {
    /// Returns the rows. A short run has only each kind alone, and all kinds together.
    fn sicknesses(self) -> impl Iterator<Item = Sickness> {
        let has_all = !short() || self == Self::Etcdctl;
        let sets = (0..32u8).filter(move |set| has_all || matches!(set.count_ones(), 1 | 5));
        sets.flat_map(|set| [Symptom::Silence, Symptom::TimedOut].map(|symptom| Sickness::of(set, symptom)))
    }
}

/// A waiter behind a holder. It is connected by the way that is going to fail.
struct Row {
    name: String,
    waiter: Waiter,
    sickness: Sickness,
    way: Mesh,
    /// Releases the lock of the holder.
    hand_off: BoxFuture<'static, tenure::Result<()>>,
    /// `None` for `etcdctl`.
    session: Option<Session>,
    /// Whether the waiter holds.
    holds: watch::Receiver<bool>,
    release: CancellationToken,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

impl Row {
    async fn begin(
        world: &World,
        holders: &Session,
        others: &[String],
        waiter: Waiter,
        sickness: Sickness,
    ) -> TestResult<Self> {
        let name = format!("{waiter:?} {:?} {:?}", sickness.kinds, sickness.symptom);
        let way = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let mut endpoints = [std::slice::from_ref(&way.endpoint), others].concat();
        let mut tasks = Vec::new();
        if waiter == Waiter::LockWithOneBalancedAddress {
            let (listener, address) = proxy::listen()?;
            let ways = endpoints.iter().map(|endpoint| endpoint.parse()).collect::<Result<_, _>>()?;
            tasks.push(AbortOnDropHandle::new(tokio::spawn(balance(TcpListener::from_std(listener)?, ways))));
            endpoints = vec![address.to_string()];
        } else if waiter == Waiter::LockWithAdvertisedMembers {
            way.advertise(&endpoints);
            endpoints.truncate(1);
        }
        let hand_off = match waiter {
            Waiter::Run => holders.election(&name).campaign("").await?.resign().boxed(),
            _ => holders.mutex(&name).lock().await?.unlock().boxed(),
        };
        let (holding, holds) = watch::channel(false);
        let release = CancellationToken::new();
        let session = match waiter {
            Waiter::Etcdctl => None,
            _ => Some(SessionBuilder::connect(&endpoints).patience(LONG).open().await?),
        };
        let waiting = match session.clone() {
            None => tokio::spawn(etcdctl(endpoints, name.clone(), holding, release.clone())),
            Some(session) if waiter == Waiter::Run => {
                tokio::spawn(run(session, name.clone(), holding, release.clone()))
            }
            Some(session) => tokio::spawn(lock(session, name.clone(), holding, release.clone())),
        };
        tasks.push(AbortOnDropHandle::new(waiting));
        Ok(Self { name, waiter, sickness, way, hand_off, session, holds, release, _tasks: tasks })
    }

    async fn is_ready(&self, world: &World) -> bool {
        let knows_members = self.waiter != Waiter::LockWithAdvertisedMembers || self.way.has_advertised();
        knows_members && world.keys(&format!("{}/", self.name)).await.len() == 2
    }

    /// Returns the step that has failed.
    async fn play(mut self, world: &World, holders: &Session) -> Result<(), &'static str> {
        self.way.suffer(self.sickness);
        self.hand_off.await.expect("its way works");
        let took_over = timeout(TTL, self.holds.wait_for(|holds| *holds)).await;
        took_over.ok().and_then(Result::ok).ok_or("take over")?;

        // A lease that is not renewed ends in this time.
        if timeout(TTL, self.holds.changed()).await.is_ok() {
            return Err("keep the lock");
        }

        self.release.cancel();
        let next = match self.waiter {
            Waiter::Run => {
                holders.election(&self.name).try_campaign_for("", TTL).await.if_free().map(|term| term.is_some())
            }
            _ => holders.mutex(&self.name).try_lock_for(TTL).await.if_free().map(|guard| guard.is_some()),
        };
        if !next.expect("its way works") {
            return Err("release the lock");
        }

        let Some(session) = self.session else { return Ok(()) };
        let lease = session.lease_id();
        world.client().lease_revoke(lease).await.map_err(|_| "keep the lease")?;
        let replaced = until("it has a new lease", async || session.lease_id() != lease);
        timeout(TTL, replaced).await.map_err(|_| "get a new lease")
    }
}

/// Gives each connection to the next way.
async fn balance(listener: TcpListener, ways: Vec<SocketAddr>) {
    for way in ways.into_iter().cycle() {
        let Ok((mut client, _)) = listener.accept().await else { return };
        tokio::spawn(async move { copy_bidirectional(&mut client, &mut TcpStream::connect(way).await?).await });
    }
}

async fn lock(session: Session, name: String, holding: watch::Sender<bool>, release: CancellationToken) {
    let guard = session.mutex(name).lock().await.expect("it waits");
    holding.send_replace(true);
    release.run_until_cancelled(guard.lost()).await;
}

async fn run(session: Session, name: String, holding: watch::Sender<bool>, release: CancellationToken) {
    let work = async |term: Arc<tenure::Leadership>| {
        holding.send_replace(true);
        term.ending().cancelled().await;
        holding.send_replace(false);
    };
    let _ = session.election(name).run("", release, work).await;
}

async fn etcdctl(endpoints: Vec<String>, name: String, holding: watch::Sender<bool>, release: CancellationToken) {
    let mut command = tools::command(tools::etcdctl());
    command.args(["--endpoints", &endpoints.join(","), "lock", "--ttl=10", &name]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true).spawn().expect("etcdctl");
    let mut stdout = child.stdout.take().expect("it is piped");
    // It prints its key when it holds.
    if stdout.read_u8().await.is_ok() {
        holding.send_replace(true);
    }
    if release.run_until_cancelled(child.wait()).await.is_none() {
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it runs");
        kill_process(pid, Signal::TERM).expect("it is ours");
        let _ = child.wait().await;
    }
}

/// Returns the rows of each waiter that have failed, and in which step.
async fn table(waiters: &[Waiter]) -> TestResult<BTreeMap<Waiter, Vec<String>>> {
    let files = getrlimit(Resource::Nofile).maximum.map_or(10_000, |most| most.min(10_000));
    setrlimit(Resource::Nofile, Rlimit { current: Some(files), ..getrlimit(Resource::Nofile) })?;
    let world = World::on(Etcd::start().await?).await?;
    let holders = world.session().await?;
    let others = [Mesh::start(&world.etcd.endpoints()[0]).await?, Mesh::start(&world.etcd.endpoints()[0]).await?];
    // So that each session chooses its own way. `etcdctl` uses all ways in turn.
    for other in others.iter().filter(|_| waiters != [Waiter::Etcdctl]) {
        other.suffer(Sickness { kinds: vec![Requests::Reads], symptom: Symptom::Silence });
    }
    let endpoints = others.each_ref().map(|other| other.endpoint.clone());
    let mut rows = Vec::new();
    for waiter in waiters {
        let begin = |sickness| Row::begin(&world, &holders, &endpoints, *waiter, sickness);
        let mut begun = stream::iter(waiter.sicknesses()).map(begin).buffer_unordered(AT_ONCE);
        while let Some(row) = begun.next().await {
            rows.push(row?);
        }
    }
    for row in &rows {
        until("it waits", async || row.is_ready(&world).await).await;
    }
    for other in &others {
        other.suffer(Sickness::default());
    }
    let play = async |(row, number): (Row, u32)| {
        sleep(STAGGER * number).await;
        let (waiter, name) = (row.waiter, row.name.clone());
        row.play(&world, &holders).await.err().map(|step| (waiter, format!("{name} does not {step}")))
    };
    let mut failed: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (waiter, row) in join_all(rows.into_iter().zip(0..).map(play)).await.into_iter().flatten() {
        failed.entry(waiter).or_default().push(row);
    }
    for waiter in waiters {
        let rows = waiter.sicknesses().count();
        println!("{waiter:?}: {} of {rows} rows fail", failed.get(waiter).map_or(0, Vec::len));
    }
    Ok(failed)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "measures time"]
async fn a_waiter_takes_over_keeps_and_releases_whatever_fails_on_its_member() -> TestResult {
    let _machine = whole_machine().await;
    let waiters = [Waiter::Lock, Waiter::Run, Waiter::LockWithOneBalancedAddress, Waiter::LockWithAdvertisedMembers];
    let failed = table(&waiters).await?;
    if std::env::var_os("TENURE_COMPARE").is_some() {
        table(&[Waiter::Etcdctl]).await?;
    }
    assert!(failed.is_empty(), "{failed:#?}");
    Ok(())
}
