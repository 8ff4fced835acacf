//! While a proxy passes everything on but watches, or loses their events, a session reads what it would watch.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use tenure::etcd_client::Client;
use tenure::testing::Etcd;
use tenure::{Guard, Loss, Session, SessionBuilder, Ticket};
use tokio::time::Instant;

use crate::common::mesh::{Fate, Mesh, Requests, Says, Sickness, Symptom, TXN};
use crate::common::{TestResult, World, holds, opened, soon, until};

const TTL: Duration = Duration::from_secs(3);

const WATCH: &str = "/etcdserverpb.Watch/Watch";

async fn start() -> TestResult<(World, Mesh)> {
    let world = World::start().await?;
    let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
    Ok((world, mesh))
}

async fn connect(mesh: &Mesh) -> TestResult<Session> {
    Ok(opened(|| SessionBuilder::connect(&mesh.endpoint).ttl(TTL)).await?)
}

async fn on_own_client(mesh: &Mesh) -> TestResult<Session> {
    let client = Client::connect([&mesh.endpoint], Some(tenure::connect_options())).await?;
    Ok(opened(|| Session::builder(client.clone()).ttl(TTL)).await?)
}

fn refuse_watches(mesh: &Mesh) {
    mesh.follow(|path| (path == WATCH).then_some((Says::Page(503), Fate::Dropped)));
}

/// Also ends the streams that are open.
fn time_out(mesh: &Mesh, kinds: &[Requests]) {
    mesh.suffer(Sickness { kinds: kinds.to_vec(), symptom: Symptom::TimedOut });
}

/// Counts the requests with this path from now on.
fn count(mesh: &Mesh, counted: &'static str) -> Arc<AtomicUsize> {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    mesh.follow_unless_health_check(move |path| {
        counter.fetch_add(usize::from(path == counted), SeqCst);
        None
    });
    requests
}

/// Each session waits for a lock, a term and a member.
async fn waiters_get_their_turn(fail: impl Fn(&Mesh)) -> TestResult {
    let (world, mesh) = start().await?;
    fail(&mesh);
    let direct = world.session().await?;
    let waits = async |session: Session, name: &str| -> TestResult {
        let (lock, office, group) = (format!("{name}/lock"), format!("{name}/office"), format!("{name}/group"));
        let (guard, term) = (direct.mutex(&lock).lock().await?, direct.election(&office).campaign("").await?);
        let mut ticket = session.mutex(&lock).enqueue().await?;
        let mut candidate = session.election(&office).enqueue("").await?;
        let _member = direct.group(&group).join("").await?;
        guard.unlock().await?;
        term.resign().await?;
        let group = session.group(&group);
        let all = async { tokio::try_join!(ticket.granted(), candidate.granted(), group.wait_for(1)) };
        let _held = soon("all waits end", all).await?;
        Ok(session.close().await?)
    };
    tokio::try_join!(waits(connect(&mesh).await?, "built-in"), waits(on_own_client(&mesh).await?, "own"))?;
    Ok(())
}

#[tokio::test]
async fn waiters_get_their_turn_while_watches_are_refused() -> TestResult {
    waiters_get_their_turn(refuse_watches).await
}

#[tokio::test]
async fn waiters_get_their_turn_while_watches_get_no_answer() -> TestResult {
    waiters_get_their_turn(|mesh| mesh.suffer(Sickness { kinds: vec![Requests::Watches], symptom: Symptom::Silence }))
        .await
}

#[tokio::test]
async fn a_holder_learns_that_its_key_was_deleted() -> TestResult {
    let (world, mesh) = start().await?;
    refuse_watches(&mesh);
    let guard = connect(&mesh).await?.mutex("name").lock().await?;
    world.client().delete(guard.key(), None).await?;
    assert_eq!(soon("the loss", guard.lost()).await, Loss::Deleted);
    Ok(())
}

/// After a break, a ticket holds only when a read has shown its key again.
#[tokio::test]
async fn a_ticket_whose_turn_came_before_the_break_is_granted() -> TestResult {
    let (world, mesh) = start().await?;
    let session = on_own_client(&mesh).await?;
    let mut ticket = session.mutex("name").enqueue().await?;
    until("its key is watched", async || world.watches().await >= 2.0).await;
    let streams = count(&mesh, WATCH);
    time_out(&mesh, &[Requests::Watches]);
    until("the session knows of the break", async || streams.load(SeqCst) > 0).await;
    holds(&mut ticket).await?.unlock().await?;
    Ok(session.close().await?)
}

/// Lets `session` wait for a lock, until it has nothing more to ask.
async fn queue(world: &World, session: &Session) -> TestResult<(Guard, Ticket)> {
    let guard = world.session().await?.mutex("name").lock().await?;
    let ticket = session.mutex("name").enqueue().await?;
    world.settled_requests(5.0).await;
    Ok((guard, ticket))
}

async fn renewal(session: &Session) {
    let deadline = session.deadline();
    until("a renewal", async || session.deadline() != deadline).await;
}

#[tokio::test]
async fn a_queue_is_checked_once_per_ttl_and_not_polled_while_watches_work() -> TestResult {
    let (world, mesh) = start().await?;
    let session = connect(&mesh).await?;
    let _queue = queue(&world, &session).await?;
    let (reads, begun) = (count(&mesh, TXN), Instant::now());
    until("it has read twice", async || reads.load(SeqCst) >= 2).await;
    assert!(begun.elapsed() > TTL, "{:?}", begun.elapsed());
    Ok(())
}

#[tokio::test]
async fn a_waiter_and_a_holder_find_the_deletions_whose_events_were_lost() -> TestResult {
    let (world, mesh) = start().await?;
    let session = connect(&mesh).await?;
    let (held, mut ticket) = queue(&world, &session).await?;
    mesh.lose_events(1, held.unlock()).await?;
    let guard = holds(&mut ticket).await?;
    mesh.lose_events(1, world.client().delete(guard.key(), None)).await?;
    assert_eq!(soon("the loss", guard.lost()).await, Loss::Deleted);
    Ok(())
}

/// The check of a list rests on how etcd counts and filters the keys of a range.
#[tokio::test]
#[ignore = "long"]
async fn groups_find_the_changes_whose_events_were_lost() -> TestResult {
    let (world, mesh) = start().await?;
    let (session, direct) = (connect(&mesh).await?, world.session().await?);
    let (leaving, updating) = (direct.group("left").join("").await?, direct.group("updated").join("").await?);
    let (mut left, mut updated) = (session.group("left").observe().await?, session.group("updated").observe().await?);
    soon("both are listed", async { tokio::join!(left.next(), updated.next()) }).await;
    mesh.lose_events(2, async { tokio::try_join!(leaving.leave(), updating.update("new")) }).await?;
    let (left, updated) = soon("both are checked", async { tokio::join!(left.next(), updated.next()) }).await;
    assert!(left.unwrap()?.is_empty() && updated.unwrap()?[0].value() == b"new");
    Ok(())
}

/// `--max-txn-ops` may be lower than a probe is long.
#[tokio::test]
#[ignore = "long"]
async fn a_check_with_too_many_operations_shortens_the_next_one() -> TestResult {
    let world = World::on(Etcd::start_with(&["--max-txn-ops=4"]).await?).await?;
    let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let lock = connect(&mesh).await?.rwlock("name");
    let guards = try_join_all((0..6).map(|_| lock.read())).await?;
    world.settled_requests(2.0).await;
    mesh.lose_events(1, world.client().delete(guards[5].key(), None)).await?;
    assert_eq!(soon("the loss", guards[5].lost()).await, Loss::Deleted);
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn a_queue_is_read_once_per_ttl_until_renewals_fail_too() -> TestResult {
    let (world, mesh) = start().await?;
    let session = connect(&mesh).await?;
    let _queue = queue(&world, &session).await?;
    // The list after the break is no transaction.
    let (reads, begun) = (count(&mesh, TXN), Instant::now());
    time_out(&mesh, &[Requests::Watches]);
    until("it has read three times", async || reads.load(SeqCst) >= 3).await;
    assert!(begun.elapsed() > 2 * TTL, "{:?}", begun.elapsed());

    // So the lease outlives the time of the next read.
    renewal(&session).await;
    renewal(&session).await;
    // With a new lease, the waiter would queue again.
    time_out(&mesh, &[Requests::Watches, Requests::Renewals, Requests::Grants]);
    let deadline = session.deadline();
    until("the lease is over", async || deadline.has_passed()).await;
    assert_eq!(reads.load(SeqCst), 3);
    Ok(())
}
