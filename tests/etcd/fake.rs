//! Sessions, locks and elections on the etcd in memory, with all its faults, in virtual time.

use std::assert_matches;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tenure::etcd_client::{Client, GetOptions, GetResponse, PutOptions, Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Health, Latest, Loss, Observation, Result};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::common::IfFree as _;

const TTL: Duration = Duration::from_secs(10);

/// etcd looks for expired leases this often.
const SCAN: Duration = Duration::from_millis(500);

#[tokio::test(start_paused = true)]
async fn a_lock_is_held_and_handed_over() -> Result<()> {
    let etcd = FakeEtcd::new();
    let (first, second) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let guard = first.mutex("jobs").lock().await?;
    assert!(second.mutex("jobs").try_lock().await.if_free()?.is_none());
    let mut ticket = second.mutex("jobs").enqueue().await?;
    assert_eq!(ticket.position().await?, 1);
    let token = guard.token();
    guard.unlock().await?;
    assert!(ticket.granted().await?.token() > token);
    Ok(())
}

/// It refuses everything until its members have caught up. That passes, unlike a full database.
#[tokio::test(start_paused = true)]
async fn an_etcd_that_is_overloaded_for_longer_than_the_ttl_costs_no_lease() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let (guard, other) = (session.mutex("jobs").lock().await?, session.mutex("other").lock().await?);
    let (lease, begun) = (session.lease_id(), Instant::now());
    for _ in 0..60 {
        etcd.fail_next(8, "etcdserver: too many requests");
    }
    guard.unlock().await?;
    assert!(begun.elapsed() > 2 * TTL, "{:?}", begun.elapsed());
    assert!(other.is_valid() && session.lease_id() == lease);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_is_cut_off_loses_before_the_next_one_holds() -> Result<()> {
    let etcd = FakeEtcd::new();
    let (first, second) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let guard = first.mutex("jobs").lock().await?;
    let next = tokio::spawn(async move { second.mutex("jobs").lock().await.map(|guard| (guard, Instant::now())) });
    sleep(Duration::from_secs(1)).await;

    let cut = Instant::now();
    etcd.disconnect(&first);
    let health = first.health();
    assert!(health.wait_for(|health| matches!(health, Health::Jeopardy(_))).await.is_ok());
    assert!(guard.is_valid());
    assert_eq!(guard.lost().await, Loss::Expired);
    let lost = Instant::now();
    let (taken, held) = next.await.expect("no panic")?;
    assert!(taken.is_valid() && !guard.is_valid());
    assert!(lost < held && held <= cut + TTL + SCAN, "lost {:?}, held {:?}", lost - cut, held - cut);

    etcd.reconnect(&first);
    assert!(health.wait_for(Health::is_safe).await.is_ok());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_leader_is_elected_and_replaced() -> Result<()> {
    let etcd = FakeEtcd::new();
    let (first, second) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let term = first.election("scheduler").campaign("a").await?;
    let election = second.election("scheduler");
    assert_eq!(election.leader().await?.expect("a leader").value(), b"a");
    assert!(etcd.expire(first.lease_id()));
    let next = election.campaign("b").await?;
    assert_matches!(term.lost().await, Loss::Revoked | Loss::Expired);
    assert!(next.token() > term.token());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_operator_who_deletes_the_key_ends_the_hold() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let guard = session.mutex("jobs").lock().await?;
    sleep(Duration::from_secs(1)).await;
    let deleted = Instant::now();
    assert!(etcd.delete(guard.key()));
    assert_eq!(guard.lost().await, Loss::Deleted);
    assert!(deleted.elapsed() < Duration::from_secs(1), "told after {:?}", deleted.elapsed());
    assert!(!etcd.delete(guard.key()));
    Ok(())
}

/// A frozen server expires nothing; once it goes on, everything whose time is over.
#[tokio::test(start_paused = true)]
async fn nothing_expires_on_a_frozen_server_until_it_goes_on() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let guard = session.mutex("jobs").lock().await?;
    let key = guard.key().to_owned();
    etcd.freeze();
    assert_eq!(guard.lost().await, Loss::Expired);
    sleep(TTL).await;
    etcd.resume();
    let mut client = etcd.client().await?;
    let stands = async |client: &mut Client| client.get(key.clone(), None).await.expect("an answer").count() == 1;
    let resumed = Instant::now();
    while stands(&mut client).await {
        assert!(resumed.elapsed() <= SCAN);
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_hold_survives_a_restart_and_a_compaction() -> Result<()> {
    let etcd = FakeEtcd::new();
    let (first, second) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let guard = first.mutex("jobs").lock().await?;
    let next = tokio::spawn(async move { second.mutex("jobs").lock().await });
    for _ in 0..3 {
        sleep(TTL).await;
        etcd.restart();
        etcd.compact();
    }
    sleep(TTL).await;
    assert!(guard.is_valid() && !next.is_finished());
    guard.unlock().await?;
    assert!(next.await.expect("no panic")?.is_valid());
    Ok(())
}

/// As after an operator has restored a backup: later keys and leases are gone, and what was deleted is back.
#[tokio::test(start_paused = true)]
async fn the_history_can_be_rewound_and_wiped() -> Result<()> {
    let etcd = FakeEtcd::new();
    let mut client = etcd.client().await?;
    let lease = client.lease_grant(60, None).await.expect("a lease").id();
    client.put("old", "1", Some(PutOptions::new().with_lease(lease))).await.expect("an answer");
    let backup = etcd.revision();
    client.lease_revoke(lease).await.expect("an answer");
    client.put("new", "1", None).await.expect("an answer");

    etcd.rewind(backup);
    let found = client.get("", Some(GetOptions::new().with_all_keys())).await.expect("an answer");
    assert_eq!(found.kvs().iter().map(|kv| kv.key()).collect::<Vec<_>>(), [b"old"]);
    assert_eq!(found.header().expect("a header").revision(), backup);
    assert!(client.lease_time_to_live(lease, None).await.expect("an answer").ttl() > 0);

    etcd.wipe();
    let empty = client.get("old", None).await.expect("an answer");
    let cluster = |reply: &GetResponse| reply.header().expect("a header").cluster_id();
    assert_eq!((empty.count(), etcd.revision()), (0, 1));
    assert_ne!(cluster(&empty), cluster(&found));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_call_can_be_refused_or_stay_unanswered() -> Result<()> {
    const NO_SPACE: i32 = 8;
    let etcd = FakeEtcd::new();
    let mut client = etcd.client().await?;
    etcd.fail_next(NO_SPACE, "etcdserver: mvcc: database space exceeded");
    let refused = client.put("a", "1", None).await.expect_err("refused");
    assert!(refused.to_string().contains("space exceeded"), "{refused}");
    assert_eq!(etcd.revision(), 1);

    etcd.lose_next_reply();
    client.put("a", "1", None).await.expect_err("no reply");
    assert_eq!(etcd.revision(), 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_refusal_in_the_words_of_a_test_is_a_refusal() -> Result<()> {
    let etcd = FakeEtcd::new();
    let guard = etcd.session(TTL).await?.mutex("jobs").lock().await?;
    sleep(SCAN).await;
    let revision = etcd.revision();
    for refused in [3, 5, 7, 9, 12, 15] {
        etcd.fail_next(refused, "denied");
        let error = guard.txn(Txn::new().and_then([TxnOp::put("a", "1", None)])).await.expect_err("refused");
        assert_matches!(error, Error::Etcd { code, .. } if code == refused);
        assert!(error.to_string().starts_with("etcd: denied") && !error.is_transient(), "{error}");
    }
    assert_eq!(etcd.revision(), revision);
    guard.unlock().await
}

#[tokio::test(start_paused = true)]
async fn latency_is_the_same_in_every_run_with_one_seed() -> Result<()> {
    let mut runs = Vec::new();
    for _ in 0..2 {
        let etcd = FakeEtcd::new();
        let mut client = etcd.client().await?;
        etcd.latency(Duration::from_millis(2));
        etcd.jitter(Duration::from_millis(20), 7);
        let mut times = Vec::new();
        for _ in 0..10 {
            let begun = Instant::now();
            client.put("a", "1", None).await.expect("an answer");
            times.push(begun.elapsed());
        }
        assert!(times.iter().all(|time| *time >= Duration::from_millis(4)));
        assert!(times.iter().any(|time| *time > Duration::from_millis(8)));
        runs.push(times);
    }
    assert_eq!(runs[0], runs[1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn what_it_does_not_do_it_refuses_by_name() -> Result<()> {
    let etcd = FakeEtcd::new();
    let mut client = etcd.client().await?;
    let refused = client.member_list().await.expect_err("not implemented").to_string();
    assert!(refused.contains("/etcdserverpb.Cluster/MemberList"), "{refused}");
    let refused = client.auth_enable().await.expect_err("no authentication").to_string();
    assert!(refused.contains("authentication is not enabled"), "{refused}");
    assert_eq!(client.status().await.expect("an answer").leader(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_server_that_was_killed_refuses_connections_until_it_starts_again() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let guard = session.mutex("jobs").lock().await?;
    etcd.kill();
    let refused = etcd.session(TTL).await.expect_err("nobody listens");
    assert_matches!(refused, Error::Etcd { .. });
    etcd.restart();
    sleep(TTL).await;
    assert!(guard.is_valid());
    guard.unlock().await
}

/// A server that is down expires nothing. When it starts again, each lease gets its full TTL.
#[tokio::test(start_paused = true)]
async fn leases_and_keys_outlive_a_server_that_is_down_for_longer_than_their_ttl() -> Result<()> {
    let etcd = FakeEtcd::new();
    let mut client = etcd.client().await?;
    let lease = client.lease_grant(10, None).await.expect("a lease").id();
    client.put("a", "1", Some(PutOptions::new().with_lease(lease))).await.expect("an answer");
    etcd.kill();
    sleep(TTL * 3).await;
    etcd.restart();
    assert!(client.lease_time_to_live(lease, None).await.expect("an answer").ttl() >= 10);
    sleep(TTL).await;
    assert_eq!(client.get("a", None).await.expect("an answer").count(), 1);
    sleep(TTL).await;
    assert_eq!(client.get("a", None).await.expect("an answer").count(), 0);
    Ok(())
}

/// Nobody waits for the TTL that etcd gives the holder's old lease when it is back.
#[tokio::test(start_paused = true)]
async fn a_lock_that_was_lost_in_an_outage_is_free_soon_after_it() -> Result<()> {
    let etcd = FakeEtcd::new();
    let (holder, next) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let guard = holder.mutex("jobs").lock().await?;
    etcd.kill();
    guard.lost().await;
    drop(guard);
    sleep(TTL).await;
    etcd.restart();
    let begun = Instant::now();
    next.mutex("jobs").lock().await?.unlock().await?;
    assert!(begun.elapsed() < TTL / 2, "{:?}", begun.elapsed());
    Ok(())
}

/// Work that returns at once must not keep etcd busy: the pauses between the terms grow up to the TTL.
#[tokio::test(start_paused = true)]
async fn a_run_whose_work_returns_at_once_campaigns_less_and_less_often() -> Result<()> {
    let etcd = FakeEtcd::new();
    let election = etcd.session(TTL).await?.election("scheduler");
    let begun = Instant::now();
    let mut terms = Vec::new();
    let run = election.run("", CancellationToken::new(), |_| {
        terms.push(begun.elapsed());
        async {}
    });
    assert!(timeout(Duration::from_hours(1), run).await.is_err(), "it goes on");
    let in_first = terms.iter().filter(|at| **at < TTL).count();
    // Each pause is at least the TTL in the end, and at most twice that, for the jitter.
    assert!((180..=360 + in_first).contains(&terms.len()), "{} terms in an hour", terms.len());
    assert!((5..=12).contains(&in_first), "{in_first} terms in the first {TTL:?}");
    Ok(())
}

/// A fail-over and a recovery, with everything that is random in them.
#[test]
fn the_same_test_gives_the_same_history() {
    let run = || {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.expect("a runtime").block_on(async {
            let (etcd, begun, mut history) = (FakeEtcd::new(), Instant::now(), Vec::new());
            let (first, second) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
            for (holder, next) in [(&first, &second), (&second, &first)] {
                let guard = holder.mutex("jobs").lock().await?;
                history.push((begun.elapsed(), guard.token()));
                sleep(TTL * 5).await;
                etcd.disconnect(holder);
                let guard = next.mutex("jobs").lock().await?;
                history.push((begun.elapsed(), guard.token()));
                etcd.reconnect(holder);
                assert!(holder.health().wait_for(Health::is_safe).await.is_ok());
                guard.unlock().await?;
            }
            Ok::<_, Error>(history)
        })
    };
    // Each test has a thread of its own.
    let [one, other] = [(); 2].map(|()| std::thread::spawn(run).join().expect("no panic").expect("no error"));
    assert_eq!(one, other);
}

#[tokio::test]
async fn without_a_paused_clock_time_is_real() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(Duration::from_secs(2)).await?;
    let guard = session.mutex("jobs").lock().await?;
    let begun = std::time::Instant::now();
    etcd.disconnect(&session);
    assert!(timeout(Duration::from_secs(30), guard.lost()).await.is_ok());
    assert!(begun.elapsed() > Duration::from_secs(1));
    Ok(())
}

/// As in the body of a loop over `buffer_unordered`.
#[tokio::test(start_paused = true)]
async fn a_lock_does_not_wait_for_futures_that_nobody_polls() -> Result<()> {
    let etcd = FakeEtcd::new();
    etcd.latency(Duration::from_millis(1));
    let session = etcd.session(TTL).await?;
    let mutexes = (0..100).map(|n| session.mutex(format!("name/{n}")));
    let mut locks: Vec<_> = mutexes.map(|mutex| Box::pin(async move { mutex.lock().await })).collect();
    for lock in &mut locks {
        assert!(poll_fn(|context| Poll::Ready(lock.as_mut().poll(context))).await.is_pending());
    }
    let free = timeout(TTL, session.mutex("free").lock()).await.expect("it is free")?;
    free.unlock().await?;
    for lock in locks {
        lock.await?.unlock().await?;
    }
    Ok(())
}

/// Each of them learns of the end of the lease by itself. Told one by the other, they would fill the stack.
#[tokio::test(start_paused = true)]
async fn a_session_closes_though_thousands_wait_for_one_lock() -> Result<()> {
    let etcd = FakeEtcd::new();
    let (holder, session) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let guard = holder.mutex("name").lock().await?;
    let mut tickets = Vec::new();
    for _ in 0..3_000 {
        tickets.push(session.mutex("name").enqueue().await?);
    }
    session.close().await?;
    drop(tickets);
    guard.unlock().await
}

#[tokio::test(start_paused = true)]
async fn a_ticket_that_was_granted_watches_nothing() -> Result<()> {
    let etcd = FakeEtcd::new();
    let (first, second) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let leading = first.election("scheduler").campaign("a").await?;
    let mut ticket = second.election("scheduler").enqueue("b").await?;
    assert!(timeout(TTL, ticket.granted()).await.is_err());
    leading.resign().await?;
    let term = ticket.granted().await?;
    sleep(TTL).await;
    let watches = etcd.watches();
    drop(ticket);
    sleep(TTL).await;
    assert_eq!(etcd.watches(), watches);
    term.resign().await
}

/// After half of its time, a call is sent again, because a member may hang. The first answer still counts.
#[tokio::test(start_paused = true)]
async fn a_slow_etcd_answers_each_call() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL * 6).await?;
    for latency in [500, 1_500, 2_200].map(Duration::from_millis) {
        etcd.latency(latency);
        let begun = Instant::now();
        let guard = session.mutex("jobs").try_lock().await?;
        assert!(begun.elapsed() < latency * 2 + Duration::from_millis(100), "{:?}", begun.elapsed());
        guard.verify().await?;
        guard.unlock().await?;
    }
    Ok(())
}

/// A revision that is gone does not come back, so it makes no sense to ask again.
#[tokio::test(start_paused = true)]
async fn a_transaction_that_reads_a_compacted_revision_fails_at_once() -> Result<()> {
    let etcd = FakeEtcd::new();
    let guard = etcd.session(TTL).await?.mutex("jobs").lock().await?;
    etcd.compact();
    let old = TxnOp::get("a", Some(GetOptions::new().with_revision(1)));
    let begun = Instant::now();
    let refused = guard.txn(Txn::new().and_then([old])).await.expect_err("the revision is gone");
    assert!(refused.to_string().contains("compacted"), "{refused}");
    assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
    guard.unlock().await
}

/// Reads the health whenever anything is logged.
struct AsksHealth(Latest<Health>);

impl<S: Subscriber> Layer<S> for AsksHealth {
    fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
        let _ = self.0.get();
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_may_ask_for_the_health_when_it_changes() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let health = session.health();
    let _subscriber = tracing_subscriber::registry().with(AsksHealth(health.clone())).set_default();
    etcd.freeze();
    health.wait_for(|health| matches!(health, Health::Jeopardy(_))).await.expect("the session lives");
    etcd.resume();
    health.wait_for(Health::is_safe).await.expect("the session lives");
    Ok(())
}

/// A paused clock runs ahead while its runtime waits for another thread. So the tests of one program must not wait for
/// each other.
#[tokio::test(start_paused = true)]
async fn sessions_that_open_in_another_test_cost_no_time() -> Result<()> {
    let other_test = Builder::new_current_thread().enable_all().start_paused(true).build().expect("a runtime");
    let begin_to_open = async {
        let etcd = Arc::new(FakeEtcd::new());
        etcd.freeze();
        for _ in 0..100 {
            let etcd = etcd.clone();
            tokio::spawn(async move { etcd.session(TTL).await });
        }
        sleep(Duration::from_millis(100)).await;
    };
    std::thread::scope(|scope| scope.spawn(|| other_test.block_on(begin_to_open)).join()).expect("it does not panic");

    let opened = timeout(Duration::from_secs(1), FakeEtcd::new().session(TTL)).await;
    other_test.shutdown_background();
    opened.expect("it waits for nobody")?.close().await?;
    Ok(())
}

/// The longest delay between two tries, and some time for the requests that follow.
const ONE_RETRY: Duration = Duration::from_millis(2_100);

/// The delays grow during an outage. They do not apply once etcd answers, even if it says that the watch must start
/// anew.
#[tokio::test(start_paused = true)]
async fn an_observer_catches_up_with_its_first_try_after_an_outage_and_a_compaction() -> Result<()> {
    let etcd = FakeEtcd::new();
    let (candidate, observer) = (etcd.session(TTL * 6).await?, etcd.session(TTL).await?);
    let mut seen = observer.election("e").observe().await?;
    assert_eq!(seen.next().await.transpose()?, Some(Observation::Vacant));
    let term = candidate.election("e").campaign("first").await?;
    seen.next().await.transpose()?;
    for round in 0..20 {
        etcd.disconnect(&observer);
        term.proclaim("missed").await?;
        term.proclaim(round.to_string()).await?;
        etcd.compact();
        etcd.kill();
        sleep(TTL / 10).await;
        etcd.reconnect(&observer);
        sleep(TTL / 2).await;
        etcd.restart();
        let next = timeout(ONE_RETRY, seen.next()).await.expect("in time").transpose()?;
        let Some(Observation::Leader(leader)) = next else { panic!("{next:?}") };
        assert_eq!(leader.value(), round.to_string().as_bytes());
        // The candidate renews its lease before the next outage.
        sleep(TTL).await;
    }
    Ok(())
}

/// The session opens its watch stream once more when it notices the restore. The delays of the outage do not apply to
/// that.
#[tokio::test(start_paused = true)]
async fn a_waiter_is_served_by_its_first_try_after_an_outage_and_a_restore() -> Result<()> {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    for _ in 0..20 {
        let backup = etcd.revision();
        for _ in 0..10 {
            session.mutex("jobs").lock().await?.unlock().await?;
        }
        sleep(TTL * 2).await;
        etcd.kill();
        sleep(TTL * 3).await;
        etcd.rewind(backup);
        sleep(ONE_RETRY).await;
        let other = etcd.session(TTL).await?;
        let guard = other.mutex("jobs").lock().await?;
        let begun = Instant::now();
        let mut ticket = session.mutex("jobs").enqueue().await?;
        assert_eq!(ticket.position().await?, 1);
        guard.unlock().await?;
        ticket.granted().await?.unlock().await?;
        assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
        other.close().await?;
    }
    Ok(())
}
