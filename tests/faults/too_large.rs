//! What is too large for etcd is refused at once, and whatever etcd has stored can be read.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::grpc_proxy::{GrpcProxy, NO_PASSWORDS};
use crate::common::mesh::{ENVOY, Fate, Mesh, TXN};
use crate::common::tools::{self, TENURE};
use crate::common::{self, LONG, TestResult, World, on_etcd, opened, secured, soon, until};
use tenure::etcd_client::{PutOptions, Txn, TxnOp};
use tenure::testing::Etcd;
use tenure::{Error, Observation, Session};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;

const MB: usize = 1_000_000;

/// A retry would come within 160 ms.
const QUIET: Duration = Duration::from_millis(400);

/// The text of a refusal, which names the size and the limit.
fn refusal(error: &Error, size: usize) -> String {
    let Error::Etcd { message, .. } = error else { panic!("{error:?}") };
    assert!(error.to_string().contains(message.as_str()), "{error}");
    let numbers = message.split(|letter: char| !letter.is_ascii_digit()).filter_map(|number| number.parse().ok());
    let numbers: Vec<usize> = numbers.collect();
    assert!(numbers.iter().any(|number| (size..size + 1_000).contains(number)), "no size: {message}");
    let has_limit = numbers.iter().any(|number| (1_500_000..size).contains(number));
    assert!(has_limit || message.contains("--max-request-bytes"), "no limit: {message}");
    message.clone()
}

/// Between etcd's limit for a request and gRPC's for a message it is etcd that refuses, above both it is gRPC.
#[tokio::test]
async fn a_proposal_that_is_too_large_is_an_error_at_once() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let election = session.election("office");
        for size in [1_700_000, 3 * MB] {
            let value = || vec![b'x'; size];
            for error in [
                soon("an answer", election.campaign(value())).await.unwrap_err(),
                soon("an answer", election.try_campaign(value())).await.unwrap_err(),
                soon("an answer", election.try_campaign_for(value(), LONG)).await.unwrap_err(),
                soon("an answer", election.enqueue(value())).await.unwrap_err(),
            ] {
                refusal(&error, size);
            }
            let term = soon("it is elected", election.campaign("small")).await?;
            refusal(&soon("an answer", term.proclaim(value())).await.unwrap_err(), size);
            // It leads on, and may say something shorter.
            term.proclaim("shorter").await?;
            assert_eq!(election.leader().await?.expect("it leads").value(), b"shorter");
            refusal(
                &soon("an answer", session.mutex("office").request_revocation("x".repeat(size))).await.unwrap_err(),
                size,
            );
            term.resign().await?;
        }
        Ok(())
    })
    .await
}

/// Refuses every write with a [`long_name`].
async fn with_a_low_limit() -> TestResult<World> {
    World::on(Etcd::start_with(&["--max-request-bytes=10000"]).await?).await
}

fn long_name() -> String {
    "x".repeat(16_000)
}

#[tokio::test]
#[ignore = "long"]
async fn a_name_that_etcd_refuses_costs_no_other_lock() -> TestResult {
    let world = with_a_low_limit().await?;
    let session = world.etcd.session(Duration::from_secs(4)).await?;
    let guard = session.mutex("name").lock().await?;
    let error = session.mutex(long_name()).try_lock().await.unwrap_err();
    assert!(error.to_string().contains("--max-request-bytes"), "{error}");
    // A session gives its lease up if etcd refuses a deletion for one TTL. It tries at least every 2 s.
    let lost = timeout(session.ttl() + Duration::from_secs(3), guard.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
    Ok(guard.unlock().await?)
}

/// Makes a call that is refused, and checks that the session sends exactly so many `writes` for it. The first `lost` of
/// them get no answer of etcd.
async fn costs(endpoint: &str, lost: usize, writes: usize, call: impl AsyncFn(&Session) -> Error) -> TestResult {
    let mesh = Mesh::start(endpoint).await?;
    let session = opened(|| secured::builder(&mesh.endpoint).ttl(LONG)).await?;
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = sent.clone();
    mesh.follow_unless_health_check(move |path| {
        let is_write = path == TXN || path.ends_with("/DeleteRange");
        let earlier = counted.fetch_add(usize::from(is_write), Ordering::SeqCst);
        (is_write && earlier < lost).then_some((ENVOY, Fate::Dropped))
    });
    let error = soon("a refusal", call(&session)).await;
    assert!(error.to_string().contains("too l"), "{error}");
    until("it has written", async || sent.load(Ordering::SeqCst) >= writes).await;
    sleep(QUIET).await;
    assert_eq!(sent.load(Ordering::SeqCst), writes);
    Ok(session.close().await?)
}

async fn campaign(session: &Session, size: usize) -> Error {
    session.election("office").campaign(vec![b'x'; size]).await.unwrap_err()
}

async fn register(session: &Session, size: usize) -> Error {
    session.register("key", vec![b'x'; size]).await.unwrap_err()
}

#[tokio::test]
async fn a_value_that_is_too_large_is_sent_once() -> TestResult {
    on_etcd(async |world: &World| {
        let member = &world.etcd.endpoints()[0];
        costs(member, 0, 1, async |session| campaign(session, 3 * MB).await).await?;
        costs(member, 0, 1, async |session| register(session, 3 * MB).await).await
    })
    .await
}

/// The proxy reads these requests, and has words of its own when it does not pass them on.
#[tokio::test]
async fn a_value_that_is_too_large_for_grpc_proxy_is_sent_once() -> TestResult {
    if common::skips_secured(NO_PASSWORDS) {
        return Ok(());
    }
    let world = World::start().await?;
    let dir = tempfile::tempdir()?;
    let proxy = GrpcProxy::start(&world.etcd.endpoints(), dir.path()).await?;
    costs(&proxy.endpoint, 0, 1, async |session| campaign(session, 3 * MB).await).await?;
    costs(&proxy.endpoint, 0, 1, async |session| register(session, 3 * MB).await).await
}

/// The first request may still come. So the second one is followed by a deletion with the session key, and by one
/// without it.
#[tokio::test]
async fn after_a_lost_request_a_key_that_etcd_refuses_is_not_deleted_for_ever() -> TestResult {
    let world = with_a_low_limit().await?;
    let member = &world.etcd.endpoints()[0];
    tokio::try_join!(
        costs(member, 1, 4, async |session| session.mutex(long_name()).lock().await.unwrap_err()),
        costs(member, 1, 4, async |session| session.register(long_name(), "").await.unwrap_err()),
    )?;
    Ok(())
}

/// Several proposals that etcd took are together more than a client accepts by default.
#[tokio::test]
#[ignore = "long"]
async fn large_proposals_are_listed_observed_and_waited_behind() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let election = session.election("office");
        let value = |number: u8| vec![b'0' + number; MB];
        let mut tickets = Vec::new();
        for number in 0..6 {
            tickets.push(election.enqueue(value(number)).await?);
        }
        let candidates = election.candidates().await?;
        assert_eq!(candidates.len(), 6);
        for (number, candidate) in (0..).zip(&candidates) {
            assert!(candidate.value() == value(number), "of candidate {number}");
        }
        assert_eq!(session.mutex("office").queue().await?.len(), 6);
        let mut seen = election.observe().await?;
        let first = soon("an observation", seen.next()).await.expect("it goes on")?;
        assert_matches!(first, Observation::Leader(leader) if leader.value() == value(0));
        for args in [["ls", "--json"], ["show", "office"]] {
            let mut command = tools::command(TENURE);
            command.arg("--endpoints").arg(world.etcd.endpoints().join(",")).args(args);
            let output = soon("it ends", command.output()).await?;
            assert!(output.status.success() && output.stdout.len() > MB, "{args:?}: {}", output.stdout.len());
        }
        // A lock in the same queue asks what kind of locks are before it.
        let mutex = session.mutex("office");
        let locking = tokio::spawn(async move { mutex.lock().await });
        until("it queues", async || election.candidates().await.is_ok_and(|queue| queue.len() == 7)).await;
        drop(tickets);
        soon("it is its turn", locking).await??.unlock().await?;
        Ok(())
    })
    .await
}

/// After a break etcd sends in one piece what an observer has missed.
#[tokio::test]
async fn an_observer_catches_up_with_large_proclamations() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let (leading, observing) = (world.session().await?, detour.session().await?);
        let term = leading.election("office").campaign("first").await?;
        let mut seen = observing.election("office").observe().await?;
        soon("an observation", seen.next()).await.expect("it goes on")?;
        detour.link.set(common::proxy::Mode::Cut);
        for number in 0..6 {
            term.proclaim(vec![b'0' + number; MB]).await?;
        }
        detour.link.set(common::proxy::Mode::Pass);
        let last = async {
            while let Some(observation) = seen.next().await {
                if matches!(observation?, Observation::Leader(leader) if leader.value()[0] == b'5') {
                    return Ok::<_, Error>(());
                }
            }
            panic!("the observation has ended")
        };
        soon("the last proclamation", last).await?;
        term.resign().await?;
        Ok(())
    })
    .await
}

/// Longer than one request reads.
#[tokio::test]
async fn a_long_queue_is_listed_whole_and_in_order() -> TestResult {
    on_etcd(async |world: &World| {
        const KEYS: usize = 2_500;
        let session = world.session().await?;
        let guard = session.mutex("name").lock().await?;
        let mut client = world.client();
        let mut keys: Vec<String> = (0..KEYS).map(|number| format!("name/{number:x}")).collect();
        common::seeded().shuffle(&mut keys);
        for chunk in keys.chunks(100) {
            let options = || Some(PutOptions::new().with_lease(session.lease_id()));
            let puts: Vec<_> = chunk.iter().map(|key| TxnOp::put(key.as_str(), "value", options())).collect();
            client.txn(Txn::new().and_then(puts)).await?;
        }
        let queue = session.mutex("name").queue().await?;
        assert_eq!(queue.len(), KEYS + 1);
        assert_eq!(queue[0].key(), guard.key());
        assert!(queue.is_sorted_by_key(tenure::Waiter::token));
        guard.unlock().await?;
        // With the lease of the session go the other keys.
        session.close().await?;
        Ok(())
    })
    .await
}
