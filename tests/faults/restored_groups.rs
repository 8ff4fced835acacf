//! etcd's history is rewound: groups, partitions, requests, transfers of the leadership, viewers and the command start
//! afresh from what is true now. `restored_locks.rs` tests the same for locks and observers.

use std::assert_matches;
use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::command::Running;
use crate::common::grpc_proxy::GrpcProxy;
use crate::common::proxy::Mode;
use crate::common::rewind::{Cluster, Snapshot, assert_wiped, wipe};
use crate::common::tools::{self, TENURE};
use crate::common::{
    ByHand, LONG, Progress, TestResult, World, equals, on_etcd, secured, short, skips_secured, soon, until,
};
use serde_json::Value;
use tenure::etcd_client::{GetOptions, KeyValue, WatchOptions};
use tenure::{Error, FencingToken, Leadership, Loss, MemberInfo, Observation, Observations, Role, Session, Viewer};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;

/// How the operator rewinds the history.
#[derive(Clone, Copy, Debug)]
enum Way {
    /// The data are deleted.
    Wipe,
    /// An older snapshot is restored.
    Restore(Cluster),
}

impl Way {
    /// Fails unless a hold may end with `loss` if the history is rewound in this way.
    #[track_caller]
    fn assert_causes(self, loss: Loss) {
        match self {
            Self::Wipe => assert_wiped(loss),
            Self::Restore(_) => assert_eq!(loss, Loss::Rewound),
        }
    }
}

/// A short run leaves out the way that is easiest to notice: every reply names another cluster.
fn ways() -> Vec<Way> {
    let mut ways = vec![Way::Wipe, Way::Restore(Cluster::Same)];
    if !short() {
        ways.push(Way::Restore(Cluster::Other));
    }
    ways
}

struct Operator<'a> {
    world: &'a World,
    /// What is restored.
    snapshot: Option<(Snapshot, Cluster)>,
}

impl<'a> Operator<'a> {
    /// Saves what there is now, if it is to be restored, and lets the history go on.
    async fn prepare(world: &'a World, way: Way) -> TestResult<Self> {
        let snapshot = match way {
            Way::Wipe => None,
            Way::Restore(cluster) => Some((Snapshot::save(&world.etcd).await?, cluster)),
        };
        write(world, 100).await?;
        Ok(Self { world, snapshot })
    }

    async fn rewinds(self) -> TestResult {
        match self.snapshot {
            None => wipe(&self.world.etcd).await,
            Some((snapshot, cluster)) => snapshot.restore(&self.world.etcd, cluster).await,
        }
    }
}

/// Writes that have nothing to do with the crate, and leave nothing.
async fn write(world: &World, count: usize) -> TestResult {
    let mut client = world.client();
    for _ in 0..count / 2 {
        client.put("other", "", None).await?;
        client.delete("other", None).await?;
    }
    Ok(())
}

async fn named(world: &World, identity: &str) -> TestResult<Session> {
    Ok(world.builder().ttl(LONG).identity(identity).open().await?)
}

/// The next list of members with this one alone, under another lease than `lease`.
async fn alone(seen: &mut tenure::Members, value: &str, lease: i64) -> TestResult {
    let is_it =
        |members: &[MemberInfo]| matches!(members, [only] if only.value() == value.as_bytes() && only.lease() != lease);
    while !is_it(&soon("a list", seen.next()).await.ok_or("the stream ended")??) {}
    Ok(())
}

/// The snapshot has a member that has left since, and lacks one that has joined.
#[tokio::test]
async fn a_group_has_those_who_are_here() -> TestResult {
    for way in ways() {
        on_etcd(async |world: &World| {
            let (one, two, three) = (world.session().await?, world.session().await?, world.session().await?);
            let leaves = two.group("workers").join("leaves").await?;
            let operator = Operator::prepare(world, way).await?;
            leaves.leave().await?;
            let stays = one.group("workers").join("stays").await?;
            let (mut seen, lease) = (three.group("workers").observe().await?, one.lease_id());
            alone(&mut seen, "stays", 0).await?;
            operator.rewinds().await?;

            alone(&mut seen, "stays", lease).await?;
            stays.update("still here").await?;
            alone(&mut seen, "still here", lease).await?;
            stays.leave().await?;
            while !soon("a list", seen.next()).await.ok_or("the stream ended")??.is_empty() {}
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The snapshot has an older value, and a key that was withdrawn since.
#[tokio::test]
async fn a_registration_has_its_newest_value() -> TestResult {
    for way in ways() {
        on_etcd(async |world: &World| {
            let session = world.session().await?;
            let registration = session.register("services/a", "one").await?;
            let withdrawn = session.register("services/b", "").await?;
            let operator = Operator::prepare(world, way).await?;
            registration.update("two").await?;
            withdrawn.withdraw().await?;
            let later = session.register("services/c", "later").await?;
            operator.rewinds().await?;

            let registered = async || {
                let options = GetOptions::new().with_prefix();
                let found = world.client().get("services/", Some(options)).await.ok()?;
                let entry = |kv: &KeyValue| (kv.value_str().unwrap().to_owned(), kv.lease() == session.lease_id());
                Some(found.kvs().iter().map(entry).collect::<Vec<_>>())
            };
            let expected = |first: &str| Some(vec![(first.to_owned(), true), ("later".to_owned(), true)]);
            equals("what is registered", expected("two"), registered).await;
            registration.update("three").await?;
            equals("what is registered", expected("three"), registered).await;
            registration.withdraw().await?;
            later.withdraw().await?;
            equals("what is registered", Some(vec![]), registered).await;
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Works on its partitions, and notes their tokens.
fn work(session: &Session, tokens: &Tokens, shutdown: &CancellationToken) -> JoinHandle<tenure::Result<()>> {
    let tokens = tokens.clone();
    let work = move |partition: Arc<tenure::Partition>| {
        tokens.lock().unwrap().insert(partition.index(), partition.token());
        async move { partition.ending().cancelled().await }
    };
    tokio::spawn(session.partitions("indexer", 6).run("", shutdown.clone(), work))
}

type Tokens = Arc<Mutex<BTreeMap<u32, FencingToken>>>;

/// The snapshot has all partitions in the hands of the first replica.
#[tokio::test]
async fn partitions_are_shared_out_again() -> TestResult {
    for way in ways() {
        on_etcd(async |world: &World| {
            let (one, two, watching) = (named(world, "one").await?, named(world, "two").await?, world.session().await?);
            let (tokens, shutdown) = (Tokens::default(), CancellationToken::new());
            // Those who work know of the holds that etcd has.
            let settled = async |shares: &[(&str, usize)]| {
                let Ok(all) = watching.partitions("indexer", 6).assignment().await else { return false };
                let tokens = tokens.lock().unwrap().clone();
                let stands = all.iter().all(|one| {
                    one.next().is_none() && one.token().is_some() && one.token() == tokens.get(&one.index()).copied()
                });
                let has = |name| all.iter().filter(|one| one.holder().is_some_and(|it| it.identity() == name)).count();
                stands && shares.iter().all(|(name, share)| has(*name) == *share)
            };
            let first = work(&one, &tokens, &shutdown);
            until("one has all", async || settled(&[("one", 6)]).await).await;
            let operator = Operator::prepare(world, way).await?;
            let second = work(&two, &tokens, &shutdown);
            until("they share", async || settled(&[("one", 3), ("two", 3)]).await).await;
            operator.rewinds().await?;

            until("they share again", async || settled(&[("one", 3), ("two", 3)]).await).await;
            shutdown.cancel();
            soon("the first stops", first).await??;
            soon("the second stops", second).await??;
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The first value that was written below `prefix` in this history.
async fn first_below(world: &World, prefix: &str) -> TestResult<String> {
    let options = WatchOptions::new().with_prefix().with_start_revision(1);
    let mut written = world.client().watch(prefix, Some(options)).await?;
    loop {
        let response = soon("what was written", written.message()).await?.ok_or("the stream ended")?;
        if let Some(kv) = response.events().first().and_then(|event| event.kv()) {
            return Ok(kv.value_str()?.to_owned());
        }
    }
}

/// A request names tokens: in another history they belong to others.
#[tokio::test]
async fn a_pending_request_for_revocation_is_void() -> TestResult {
    for way in ways() {
        on_etcd(async |world: &World| {
            let (holder, asking) = (world.session().await?, named(world, "asking").await?);
            let guard = holder.mutex("name").lock().await?;
            asking.mutex("name").request_revocation("old").await?;
            let lease = asking.lease_id();
            let operator = Operator::prepare(world, way).await?;
            for session in [&holder, &asking] {
                session.mutex("another").lock().await?.unlock().await?;
            }
            operator.rewinds().await?;

            way.assert_causes(soon("the hold is lost", guard.lost()).await);
            drop(guard);
            let guard = soon("it is free", holder.mutex("name").lock()).await?;
            let requested = ByHand::new(guard.revocation_requested()).poll_until_quiet().await;
            assert_matches!(requested, Progress::Quiet);
            until("the other session has noticed, too", async || asking.lease_id() != lease).await;
            asking.mutex("name").request_revocation("new").await?;
            assert_eq!(soon("it is asked", guard.revocation_requested()).await.reason(), "new");
            if let Way::Wipe = way {
                let first = first_below(world, "~session/revoke/").await?;
                assert!(first.contains("new"), "{first}");
            }
            guard.unlock().await?;
            equals("requests", Vec::<String>::new(), async || world.keys("~session/revoke/").await).await;
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The leader has asked a candidate to give way, which has not answered yet.
#[tokio::test]
async fn a_transfer_of_the_leadership_ends_and_the_next_one_works() -> TestResult {
    for way in ways() {
        on_etcd(async |world: &World| {
            let leader = named(world, "leader").await?;
            let term = Arc::new(leader.election("e").campaign("").await?);
            let mut tickets = Vec::new();
            for identity in ["between", "successor"] {
                tickets.push(named(world, identity).await?.election("e").enqueue("").await?);
            }
            let going = term.clone();
            let transfer = tokio::spawn(async move { going.transfer_to("successor").await });
            equals("requests", 1, async || world.keys("~session/transfer/").await.len()).await;
            let operator = Operator::prepare(world, way).await?;
            term.proclaim("later").await?;
            operator.rewinds().await?;

            let refused = soon("the transfer", transfer).await?;
            let Err(Error::Lost(loss)) = refused else { panic!("{refused:?}") };
            way.assert_causes(loss);
            drop(term);
            let mut elected = tokio::task::JoinSet::new();
            for mut ticket in tickets {
                elected.spawn(async move { ticket.granted().await });
            }
            let mut next = async || -> TestResult<Leadership> {
                Ok(soon("somebody is elected", elected.join_next()).await.ok_or("nobody is left")???)
            };
            let term = next().await?;
            term.verify().await?;
            equals("candidates", 2, async || world.keys("e/").await.len()).await;
            let mut last = leader.election("e").enqueue("").await?;
            let again = tokio::spawn(async move { last.granted().await });
            soon("the next transfer", term.transfer_to("leader")).await?;
            soon("the transfer's aim leads", again).await??.resign().await?;
            next().await?.resign().await?;
            for prefix in ["~session/transfer/", "~session/consent/"] {
                equals(prefix, Vec::<String>::new(), async || world.keys(prefix).await).await;
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The next observation whose leader has a value that begins so.
async fn leads(seen: &mut Observations, value: &str) -> TestResult {
    loop {
        let observation = soon("an observation", seen.next()).await.ok_or("the stream ended")??;
        if matches!(&observation, Observation::Leader(leader) if leader.value().starts_with(value.as_bytes())) {
            return Ok(());
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn a_viewer_sees_who_leads_now() -> TestResult {
    for way in ways() {
        on_etcd(async |world: &World| {
            // A password does not outlast a restore on the user's own client, nor a wipe of an etcd before 3.4.28.
            let client = match way {
                Way::Restore(_) if secured::is_on() => {
                    tenure::connect_client(world.etcd.endpoints(), || Ok(secured::options())).await?
                }
                _ => secured::admin(&world.etcd.endpoints()).await?,
            };
            let session = world.session().await?;
            let mut seen = Viewer::new(client).observe("office").await?;
            let term = session.election("office").campaign("first").await?;
            leads(&mut seen, "first").await?;
            let operator = Operator::prepare(world, way).await?;
            term.proclaim("second").await?;
            leads(&mut seen, "second").await?;
            operator.rewinds().await?;

            way.assert_causes(soon("the term is lost", term.lost()).await);
            drop(term);
            let term = soon("it leads again", session.election("office").campaign("third")).await?;
            leads(&mut seen, "third").await?;
            term.resign().await?;
            while soon("an observation", seen.next()).await.ok_or("the stream ended")?? != Observation::Vacant {}
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Others have written so much before the viewer is back that its watch goes on as if nothing had happened. It would
/// show the old leader for ever: that one's token is the lowest.
#[tokio::test]
async fn a_viewer_notices_a_rewind_though_revisions_have_passed_the_old_ones() -> TestResult {
    on_etcd(async |world: &World| {
        let (detour, session) = (world.detour()?, world.session().await?);
        let term = session.election("office").campaign("old").await?;
        let mut seen =
            Viewer::new(secured::admin(std::slice::from_ref(&detour.endpoint)).await?).observe("office").await?;
        leads(&mut seen, "old").await?;
        detour.link.set(Mode::Cut);
        wipe(&world.etcd).await?;
        soon("the term is lost", term.lost()).await;
        drop(term);
        write(world, 100).await?;
        let term = soon("it leads again", session.election("office").campaign("new")).await?;
        detour.link.set(Mode::Pass);

        // The watch is never silent.
        let busy = async {
            for n in 0.. {
                term.proclaim(format!("new {n}")).await?;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Ok::<_, Error>(())
        };
        tokio::select! {
            seen = leads(&mut seen, "new") => seen?,
            failed = busy => failed?,
        }
        term.resign().await?;
        Ok(())
    })
    .await
}

/// Revisions begin again, so that another leader gets the token that was ours.
#[tokio::test]
async fn a_role_knows_a_leader_with_the_token_of_its_own_last_term() -> TestResult {
    on_etcd(async |world: &World| {
        let (one, other) = (world.session().await?, world.session().await?);
        write(world, 100).await?;
        let (election, shutdown) = (one.election("office"), CancellationToken::new());
        let role = election.role();
        let work = |term: Arc<Leadership>| async move { term.ending().cancelled().await };
        let running = tokio::spawn(election.run("one", shutdown.clone(), work));
        let leads = soon("it leads", role.wait_for(|role| matches!(role, Role::Leading(_)))).await?;
        let Role::Leading(token) = leads else { return Err("it leads".into()) };
        shutdown.cancel();
        soon("it ends", running).await??;
        wipe(&world.etcd).await?;

        equals("sessions", 2, async || world.keys("~session/").await.len()).await;
        let before = i64::from(token) - 1;
        while world.revision().await < before {
            world.client().put("other", "", None).await?;
        }
        let term = other.election("office").campaign("other").await?;
        assert_eq!(term.token(), token);
        let follows = |role: &Role| matches!(role, Role::Following(Some(leader)) if leader.value() == b"other");
        soon("it follows", role.wait_for(follows)).await?;
        term.resign().await?;
        world.client().delete("other", None).await?;
        Ok(())
    })
    .await
}

/// What a command prints, a document a line.
struct Documents(Running);

impl Documents {
    fn of(endpoint: &str, args: &[&str]) -> TestResult<Self> {
        let mut command = tools::command(TENURE);
        command.args(["--endpoints", endpoint, "--json"]).args(args);
        command.stdin(Stdio::null()).kill_on_drop(true);
        Ok(Self(Running::start(command)?))
    }

    /// Waits for such a document.
    async fn until(&mut self, what: &str, is_it: impl Fn(&Value) -> bool) -> TestResult {
        while !is_it(&serde_json::from_str(&soon(what, self.0.lines.next_line()).await?.ok_or("it ended")?)?) {}
        Ok(())
    }
}

/// A proxy keeps the command's watch open over the rewind.
#[tokio::test]
#[ignore = "long"]
async fn top_shows_what_there_is() -> TestResult {
    for is_proxied in [false, true] {
        if is_proxied && skips_secured("the test's grpc-proxy has no TLS") {
            continue;
        }
        on_etcd(async |world: &World| {
            let (one, other) = (world.session().await?, world.session().await?);
            let proxy = GrpcProxy::start(&tenure::testing::Etcd::endpoints(&world.etcd), world.etcd.dir()).await?;
            let endpoint = if is_proxied { proxy.endpoint.clone() } else { world.etcd.endpoints()[0].clone() };
            write(world, 100).await?;
            let old = one.mutex("old").lock().await?;
            let mut top = Documents::of(&endpoint, &["top"])?;
            let shows = |document: &Value, name: &str| {
                let names = document["names"].as_array();
                names.is_some_and(|names| {
                    names.len() == 1 && names[0]["name"] == name && names[0]["holders"][0].is_object()
                })
            };
            top.until("the old name", |document| shows(document, "old")).await?;
            wipe(&world.etcd).await?;
            soon("the hold is lost", old.lost()).await;
            let new = soon("the lock", other.mutex("new").lock()).await?;
            top.until("the new name alone", |document| shows(document, "new")).await?;
            new.unlock().await?;
            top.0.child.kill().await?;
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn members_are_followed_over_it() -> TestResult {
    for way in ways() {
        on_etcd(async |world: &World| {
            let session = world.session().await?;
            let operator = Operator::prepare(world, way).await?;
            let member = session.group("workers").join("here").await?;
            let mut members = Documents::of(&world.etcd.endpoints()[0], &["members", "workers", "--watch"])?;
            let lease = format!("{:x}", session.lease_id());
            members.until("the member", |list| list[0]["lease"] == *lease).await?;
            operator.rewinds().await?;
            let is_back = |list: &Value| list[0]["value"] == "here" && list[0]["lease"] != *lease;
            members.until("the member under its new lease", is_back).await?;
            member.leave().await?;
            members.until("nobody", |list| list.as_array().is_some_and(Vec::is_empty)).await?;
            members.0.signal("-TERM").await?;
            soon("it ends", members.0.child.wait()).await?;
            Ok(())
        })
        .await?;
    }
    Ok(())
}
