//! The rows for long names. A name can come from a request, so its refusal must cost nothing else.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Error, JobTry, Observation, Session, Viewer};
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt as _;

use crate::calls::{CALLS, Call, Kind};
use crate::common::backend::Backend;
use crate::common::grpc_proxy::{GrpcProxy, NO_PASSWORDS};
use crate::common::mesh::{Mesh, TXN};
use crate::common::{LONG, TestResult, opened, secured, skips_secured, soon, until};
use crate::stage::{Options, Order, ROUND_TRIP, Stage, USUAL, in_memory};

const LIMIT: usize = 16_384;
const AT_THE_LIMIT: Options = Options { name_length: LIMIT, ..USUAL };

/// What `docs/etcd.md` asks for.
const SMALLEST_ETCD: &str = "--max-request-bytes=524288";

/// A deletion would be sent at once, and again after some 10, 20 and 40 ms.
const QUIET: Duration = Duration::from_millis(300);

fn cannot_fail(call: &Call) -> Option<&'static str> {
    matches!(call.name, "Election::role" | "Election::step_down" | "Session::health" | "Session::close")
        .then_some("it has no refusal to return")
}

/// Also `Debug` quotes only the beginning, since `main` and `unwrap` print that.
fn assert_too_long(error: &Error) {
    assert!(format!("{error:?}").len() < 200 && error.to_string().ends_with("more than 16384 bytes"), "{error:.200}");
}

#[test]
fn a_name_past_the_limit_is_refused_before_any_request() {
    in_memory(cannot_fail, async |call| {
        let stage = Stage::new(call, Options { name_length: LIMIT + 1, ..USUAL }).await;
        assert_too_long(&stage.within(Duration::ZERO, "it returns", stage.start()).await.unwrap().unwrap_err());
    });
}

#[tokio::test(start_paused = true)]
async fn other_texts_past_the_limit_are_refused_before_any_request() -> TestResult {
    let etcd = FakeEtcd::new();
    let (client, session) = (etcd.client().await?, etcd.session(LONG).await?);
    let term = session.election("office").campaign("").await?;
    let (long, numbered) = ("x".repeat(LIMIT) + "/", "x".repeat(LIMIT) + "/7");
    etcd.latency(ROUND_TRIP);
    let begun = Instant::now();
    for error in [
        Session::builder(client.clone()).namespace(&long).open().await.unwrap_err(),
        Session::builder(client.clone()).identity(&long).open().await.unwrap_err(),
        Viewer::new(client).namespace(&long).leader("office").await.unwrap_err(),
        term.transfer_to(&long).await.unwrap_err(),
        session.once("job").run(&long, || async { panic!("it runs") }).await.unwrap_err(),
        session.once("job").keep(LONG).claim(&long).await.unwrap_err(),
        session.once("job").forget(&long).await.unwrap_err(),
        session.register(&numbered, "").await.unwrap_err(),
        session.numbers(&numbered, 1).take().await.unwrap_err(),
        session.partitions(&numbered, 1).assignment().await.unwrap_err(),
    ] {
        assert_too_long(&error);
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn every_call_works_with_everything_at_the_limit() -> TestResult {
    let etcd = Etcd::start_with(&[SMALLEST_ETCD]).await?;
    let mut endpoints = etcd.endpoints();
    let dir = tempfile::tempdir()?;
    let proxy = if skips_secured(NO_PASSWORDS) { None } else { Some(GrpcProxy::start(&endpoints, dir.path()).await?) };
    endpoints.extend(proxy.as_ref().map(|proxy| proxy.endpoint.clone()));
    let etcd = Arc::new(Backend::Real(etcd));
    for (endpoint, letter) in endpoints.iter().zip(["a", "b"]) {
        let namespace = letter.repeat(LIMIT - 1) + "/";
        let open = || opened(|| secured::builder(endpoint).ttl(LONG).namespace(&namespace).identity("i".repeat(LIMIT)));
        for call in CALLS.iter().filter(|call| ends_on_one_name(call)) {
            let stage = Stage::with(open().await?, etcd.clone(), call, AT_THE_LIMIT).await;
            let running = if call.runs_work() { stage.start_work(Order::Return).await } else { stage.start() };
            if call.has_shutdown() {
                stage.caller.shutdown.cancel();
            }
            if let Err(error) = soon(call.name, running).await? {
                panic!("{}: {error:.300}", call.name);
            }
            stage.caller.session.close().await?;
        }
        let session = open().await?;
        the_longest_slots_are_recorded(&session, &namespace).await?;
        the_longest_names_are_watched(&session).await?;
    }
    Ok(())
}

fn ends_on_one_name(call: &Call) -> bool {
    let has_several_names = call.name.contains("_all") || call.name.starts_with("MultiGuard");
    let waits_for_others = matches!(call.name, "Guard::lost" | "Group::wait_for" | "Schedule::next");
    !has_several_names && !waits_for_others && call.kind != Kind::Stream
}

/// A slash takes three bytes in a key.
async fn the_longest_slots_are_recorded(session: &Session, namespace: &str) -> TestResult {
    let name = "j".repeat(LIMIT);
    let job = session.once(&name).keep(LONG);
    let viewer = Viewer::new(session.client().clone()).namespace(namespace);
    for slot in ["/".repeat(LIMIT), "%".repeat(LIMIT)] {
        assert_eq!(job.try_run(&slot, || async { Err::<(), _>("failed") }).await?, Err("failed"));
        assert_eq!(job.run(&slot, || async {}).await?, Some(()));
        assert_eq!(job.run(&slot, || async {}).await?, None);
        let last = async || viewer.job(&name).await.ok()??.last_try().cloned();
        let is_done = |last: JobTry| slot.starts_with(last.slot()) && last.ended().is_some() && last.error().is_none();
        until("the status has it", async || last().await.is_some_and(is_done)).await;
    }
    assert!(job.forget("/".repeat(LIMIT)).await?);
    Ok(())
}

/// One request cannot name the keys of all these waiters.
async fn the_longest_names_are_watched(session: &Session) -> TestResult {
    let election = session.election("e".repeat(LIMIT));
    let mut seen = election.observe().await?;
    assert_matches!(soon("a vacancy", seen.next()).await, Some(Ok(Observation::Vacant)));
    let mut tickets = Vec::new();
    for _ in 0..70 {
        tickets.push(election.enqueue("").await?);
    }
    assert_matches!(soon("a leader", seen.next()).await, Some(Ok(Observation::Leader(_))));
    let mut last = election.enqueue("").await?;
    drop(tickets);
    soon("its turn", last.granted()).await?.resign().await?;

    let group = session.group("g".repeat(LIMIT));
    let (members, _member) = soon("a member", async { tokio::try_join!(group.wait_for(1), group.join("")) }).await?;
    assert_eq!(members.len(), 1);
    Ok(session.close().await?)
}

/// The deletion of a key that cannot exist is refused, too. After one TTL, that would cost the session its lease.
#[tokio::test]
async fn after_an_etcd_with_a_lower_limit_has_refused_a_name_no_write_is_sent() -> TestResult {
    let etcd = Arc::new(Backend::Real(Etcd::start_with(&["--max-request-bytes=10000"]).await?));
    let mut refused = Vec::new();
    let writes = |call: &&Call| call.runs_work() || matches!(call.name, "Group::join" | "Session::register");
    for call in CALLS.iter().filter(writes) {
        let mesh = Mesh::start(&etcd.endpoints()[0]).await?;
        let session = opened(|| secured::builder(&mesh.endpoint).ttl(LONG)).await?;
        let stage = Stage::with(session, etcd.clone(), call, Options { name_length: 16_000, ..USUAL }).await;
        let error = soon(call.name, stage.start()).await?.unwrap_err();
        assert!(error.to_string().contains("--max-request-bytes"), "{}: {error:.300}", call.name);
        let writes = Arc::new(AtomicUsize::new(0));
        let counted = writes.clone();
        mesh.follow_unless_health_check(move |path| {
            counted.fetch_add(usize::from(path == TXN || path.ends_with("/DeleteRange")), Ordering::SeqCst);
            None
        });
        refused.push((stage, mesh, writes));
    }
    sleep(QUIET).await;
    let writing = refused.iter().filter(|(.., writes)| writes.load(Ordering::SeqCst) > 0);
    assert_eq!(Vec::from_iter(writing.map(|(stage, ..)| stage.call.name)), [""; 0]);
    join_all(refused.iter().map(|(stage, ..)| stage.caller.session.close())).await;
    Ok(())
}
