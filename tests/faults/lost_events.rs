//! A session finds the events that etcd has lost, within their bounds, and its checks cost little.

use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use futures_util::{FutureExt as _, StreamExt as _};
use tenure::testing::FakeEtcd;
use tenure::{Guard, Health, Loss, Session};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::common::log::Log;
use crate::common::{TestResult, today, until};

const TTL: Duration = Duration::from_secs(10);

/// Long enough for all watches to start, and for all events to arrive.
const MOMENT: Duration = Duration::from_secs(2);

/// gRPC's codes.
const PERMISSION_DENIED: i32 = 7;
const UNAVAILABLE: i32 = 14;

async fn start() -> TestResult<(FakeEtcd, Session, Session)> {
    let etcd = FakeEtcd::new();
    let (ours, theirs) = (etcd.session(TTL).await?, etcd.session(TTL * 1000).await?);
    Ok((etcd, ours, theirs))
}

/// Loses the events of a `change`. Then `wait` has to end, within so many TTLs of the change.
async fn finds<T>(
    etcd: &FakeEtcd,
    ttls: u32,
    wait: impl Future<Output = T>,
    change: impl Future<Output = TestResult>,
) -> TestResult<T> {
    let mut wait = pin!(wait);
    assert!(timeout(MOMENT, &mut wait).await.is_err(), "it does not wait");
    etcd.lose_events(true);
    change.await?;
    assert!(timeout(MOMENT, &mut wait).await.is_err(), "no event was lost");
    etcd.lose_events(false);
    Ok(timeout(TTL * ttls - MOMENT, wait).await?)
}

async fn unlock(guard: Guard) -> TestResult {
    Ok(guard.unlock().await?)
}

async fn delete(etcd: &FakeEtcd, key: &str) -> TestResult {
    assert!(etcd.delete(key));
    Ok(())
}

/// Returns how many calls etcd gets in so many TTLs.
async fn calls_in(etcd: &FakeEtcd, ttls: u32) -> u64 {
    let before = etcd.calls();
    sleep(TTL * ttls).await;
    etcd.calls() - before
}

#[tokio::test(start_paused = true)]
async fn a_waiter_of_each_kind_finds_the_release_within_two_ttls() -> TestResult {
    for kind in ["mutex", "read", "write", "semaphore", "election"] {
        let (etcd, ours, theirs) = start().await?;
        let held = match kind {
            "semaphore" => theirs.semaphore("name", 2).acquire_many(2).await?,
            _ => theirs.mutex("name").lock().await?,
        };
        let wait = async {
            match kind {
                "mutex" => ours.mutex("name").lock().await.map(drop),
                "read" => ours.rwlock("name").read().await.map(drop),
                "write" => ours.rwlock("name").write().await.map(drop),
                "semaphore" => ours.semaphore("name", 2).acquire().await.map(drop),
                _ => ours.election("name").campaign("").await.map(drop),
            }
        };
        finds(&etcd, 2, wait, unlock(held)).await??;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_job_finds_the_end_of_another_run_within_two_ttls() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let slot = theirs.once("job").claim(today()).await?;
    let job = ours.once("job");
    let give_up = async {
        drop(slot);
        Ok(())
    };
    assert_eq!(finds(&etcd, 2, job.run(today(), async || ()), give_up).await??, Some(()));
    Ok(())
}

/// A test after silence would never come.
#[tokio::test(start_paused = true)]
async fn a_holder_finds_its_deletion_within_two_ttls_although_its_watch_is_busy() -> TestResult {
    let (etcd, ours, _) = start().await?;
    let lock = ours.rwlock("name");
    let (guard, others) = (lock.read().await?, try_join_all((0..60).map(|_| lock.read())).await?);
    let _busy = AbortOnDropHandle::new(tokio::spawn(async move {
        for _released in others {
            sleep(MOMENT / 4).await;
        }
    }));
    assert_eq!(finds(&etcd, 2, guard.lost(), delete(&etcd, guard.key())).await?, Loss::Deleted);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_group_finds_each_change_within_eight_ttls() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let (leaving, staying) = (theirs.group("group").join("").await?, ours.group("group").join("old").await?);
    let mut members = ours.group("group").observe().await?;
    members.next().await;
    let left = finds(&etcd, 8, members.next(), async { Ok(leaving.leave().await?) }).await?;
    assert_eq!(left.unwrap()?.len(), 1);
    // This one leaves the number of keys as it is.
    let updated = finds(&etcd, 8, members.next(), async { Ok(staying.update("new").await?) }).await?;
    assert_eq!(updated.unwrap()?[0].value(), b"new");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_pool_finds_a_free_number_within_eight_ttls() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let number = theirs.numbers("pool", 1).take().await?;
    let pool = ours.numbers("pool", 1);
    finds(&etcd, 8, pool.take(), async { Ok(number.unlock().await?) }).await??.unlock().await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_holder_finds_a_request_for_revocation_within_eight_ttls() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let (guard, mutex) = (ours.mutex("name").lock().await?, theirs.mutex("name"));
    let request = async { Ok(mutex.request_revocation("please").await.map(drop)?) };
    finds(&etcd, 8, guard.revocation_requested(), request).await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_registration_finds_its_deletion_within_eight_ttls() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let _registration = ours.register("key", "").await?;
    let is_back = async {
        while theirs.client().get("key", None).await.unwrap().kvs().iter().all(|kv| kv.create_revision() < 5) {
            sleep(MOMENT / 2).await;
        }
    };
    assert_eq!(etcd.revision(), 4);
    finds(&etcd, 8, is_back, delete(&etcd, "key")).await
}

#[tokio::test(start_paused = true)]
async fn a_leader_finds_a_higher_priority_within_eight_ttls() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let (leads, shutdown) = (CancellationToken::new(), CancellationToken::new());
    let leader = ours.election("name").min_term(Duration::ZERO).run("", shutdown.clone(), |_| pending());
    let _leader = AbortOnDropHandle::new(tokio::spawn(leader));
    let signal = leads.clone();
    let better = theirs.election("name").priority(1).min_term(Duration::ZERO).run("", shutdown, move |_| {
        signal.cancel();
        pending()
    });
    let stand = async {
        tokio::spawn(better);
        Ok(())
    };
    finds(&etcd, 8, leads.cancelled(), stand).await
}

#[tokio::test(start_paused = true)]
async fn a_replica_finds_that_another_has_left_its_partitions_within_eight_ttls() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let worked = Arc::new(Mutex::new(BTreeSet::new()));
    let leave = CancellationToken::new();
    let other = tokio::spawn(theirs.partitions("name", 2).run("", leave.clone(), |_| pending()));
    let work = worked.clone();
    let _replica = AbortOnDropHandle::new(tokio::spawn(ours.partitions("name", 2).run(
        "",
        CancellationToken::new(),
        move |one| {
            work.lock().unwrap().insert(one.index());
            pending()
        },
    )));
    let has_both = async {
        while worked.lock().unwrap().len() < 2 {
            sleep(MOMENT / 2).await;
        }
    };
    let leave = async {
        leave.cancel();
        Ok(other.await??)
    };
    finds(&etcd, 8, has_both, leave).await
}

#[tokio::test(start_paused = true)]
async fn a_check_that_fails_is_not_retried_and_ends_nothing() -> TestResult {
    for (code, text) in [(PERMISSION_DENIED, "etcdserver: permission denied"), (UNAVAILABLE, "etcdserver: no leader")] {
        let (etcd, ours, theirs) = start().await?;
        let held = theirs.mutex("name").lock().await?;
        let mut ticket = ours.mutex("name").enqueue().await?;
        let mut members = ours.group("group").observe().await?;
        members.next().await;
        // The event keeps the tests of the silent stream away from the rounds.
        sleep(MOMENT).await;
        let _member = theirs.group("group").join("").await?;
        members.next().await;
        sleep(TTL - MOMENT * 2).await;
        // Goes to just before a round that checks both. Two further calls in each TTL test the stream.
        timeout(TTL * 8, async { while calls_in(&etcd, 1).await < 2 + 2 {} }).await?;
        sleep(TTL * 5).await;
        let before = etcd.calls();
        etcd.fail_next(code, text);
        etcd.fail_next(code, text);
        assert!(timeout(MOMENT * 3 / 2, members.next()).await.is_err() && ticket.granted().now_or_never().is_none());
        assert_eq!(etcd.calls() - before, 2, "the queue and the group are checked once");
        held.unlock().await?;
        timeout(MOMENT, ticket.granted()).await??.unlock().await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_check_that_finds_no_change_yields_nothing_and_logs_nothing() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let _held = (theirs.mutex("name").lock().await?, theirs.group("group").join("").await?);
    let _ticket = ours.mutex("name").enqueue().await?;
    let mut members = ours.group("group").observe().await?;
    members.next().await;
    sleep(MOMENT).await;
    let (log, _listening) = Log::of_thread();
    let (calls, item) = tokio::join!(calls_in(&etcd, 60), timeout(TTL * 60, members.next()));
    assert!(item.is_err());
    assert_eq!(log.written(), "");
    // The queue, the group, and the test of the silent stream.
    assert!((60 + 9 + 119..=60 + 10 + 120).contains(&calls), "{calls}");
    Ok(())
}

/// Nothing else tells why a grant has come late.
#[tokio::test(start_paused = true)]
async fn only_a_check_that_finds_a_change_is_logged() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let (held, member) = (theirs.mutex("name").lock().await?, theirs.group("group").join("").await?);
    let mut ticket = ours.mutex("name").enqueue().await?;
    let mut members = ours.group("group").observe().await?;
    members.next().await;
    let (log, _listening) = Log::of_target("tenure::check");
    sleep(TTL * 8).await;
    assert_eq!(log.written(), "");

    let gone = format!("a check found that a key is gone name=\"name\" key={:?}", held.key());
    let _guard = finds(&etcd, 2, ticket.granted(), unlock(held)).await??;
    finds(&etcd, 8, members.next(), async { Ok(member.leave().await?) }).await?;
    let log = log.written();
    assert!(log.contains(&gone) && log.contains("a check found that a list has changed key=\"group/"), "{log}");
    assert_eq!(log.lines().count(), 2, "{log}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_session_with_many_names_checks_32_in_a_ttl_and_each_in_its_turn() -> TestResult {
    let (etcd, ours, _) = start().await?;
    let names = (0..96).map(|n| ours.mutex(format!("name-{n}")));
    let guards = try_join_all(names.map(async |mutex| mutex.lock().await)).await?;
    sleep(MOMENT).await;
    // One more call in each TTL tests the silent stream.
    assert_eq!(calls_in(&etcd, 4).await, 4 * (32 + 1));
    for guard in [&guards[95], &guards[50], &guards[0]] {
        finds(&etcd, 2 + 2, guard.lost(), delete(&etcd, guard.key())).await?;
    }
    Ok(())
}

/// Its probes take several rounds, and must not begin anew before the others have had their turn.
#[tokio::test(start_paused = true)]
async fn a_large_queue_leaves_the_others_their_turns() -> TestResult {
    let (etcd, ours, _) = start().await?;
    let readers = ours.rwlock("a");
    let _readers = try_join_all((0..3_200).map(|_| readers.read())).await?;
    let mut members = ours.group("b").observe().await?;
    members.next().await;
    let (guard, group) = (ours.mutex("c").lock().await?, ours.group("b"));
    let mut member = None;
    let change = async {
        member = Some(group.join("").await?);
        delete(&etcd, guard.key()).await
    };
    let found = async { tokio::join!(members.next(), timeout(TTL * 3 + MOMENT, guard.lost())) };
    assert_eq!(finds(&etcd, 8 + 1, found, change).await?.1?, Loss::Deleted);
    Ok(())
}

/// The first of them are due again before the last have had their turn.
#[tokio::test(start_paused = true)]
async fn many_watchers_of_one_key_leave_the_others_their_turns() -> TestResult {
    let (etcd, ours, _) = start().await?;
    let group = ours.group("a");
    let mut observers = try_join_all((0..320).map(|_| group.observe())).await?;
    join_all(observers.iter_mut().map(|members| members.next())).await;
    let guard = ours.mutex("b").lock().await?;
    sleep(TTL * 20).await;
    finds(&etcd, 2 + 10, guard.lost(), delete(&etcd, guard.key())).await?;
    Ok(())
}

/// Each check makes etcd read all members.
#[tokio::test(start_paused = true)]
async fn the_members_of_a_group_spread_their_checks() -> TestResult {
    const MEMBERS: u64 = 60;
    let etcd = FakeEtcd::new();
    let mut observers = Vec::new();
    for _ in 0..MEMBERS {
        let mut members = etcd.session(TTL).await?.group("group").observe().await?;
        members.next().await;
        observers.push(members);
    }
    sleep(MOMENT).await;
    for _ in 0..12 {
        // Each session also tests its silent stream.
        let checks = calls_in(&etcd, 1).await - MEMBERS;
        assert!(checks < MEMBERS / 2, "{checks}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_semaphore_with_a_thousand_holders_and_a_waiter_takes_eleven_probes() -> TestResult {
    let (etcd, ours, theirs) = start().await?;
    let semaphore = theirs.semaphore("name", 1_000);
    let mut held = try_join_all((0..1_000).map(|_| semaphore.acquire())).await?;
    let mut ticket = ours.semaphore("name", 1_000).enqueue().await?;
    sleep(MOMENT).await;
    // Two more calls in each TTL test the silent stream.
    assert_eq!(calls_in(&etcd, 3).await, 3 * (11 + 2));
    finds(&etcd, 2, ticket.granted(), unlock(held.remove(500))).await??.unlock().await?;
    Ok(())
}

/// The guide's tests act at such times.
#[tokio::test(start_paused = true)]
async fn no_check_uses_up_a_fault_that_follows_a_sleep_of_whole_seconds() -> TestResult {
    const MARGIN: Duration = Duration::from_millis(10);
    for ttl in [1, 2, 3, 10] {
        let etcd = FakeEtcd::new();
        let session = etcd.session(Duration::from_secs(ttl)).await?;
        let guard = session.mutex("name").lock().await?;
        let begun = Instant::now();
        for second in 1..=100 {
            // Within one instant, the order of the tasks would decide.
            sleep_until(begun + Duration::from_secs(second) - MARGIN).await;
            etcd.fail_next(PERMISSION_DENIED, "etcdserver: permission denied");
            sleep(MARGIN * 2).await;
            assert!(guard.verify().await.is_err(), "TTL {ttl}, second {second}");
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn nothing_is_checked_while_renewals_fail() -> TestResult {
    let (etcd, ours, _) = start().await?;
    let names = (0..20).map(|n| ours.mutex(format!("name-{n}")));
    let _guards = try_join_all(names.map(async |mutex| mutex.lock().await)).await?;
    // The round comes after more than half a TTL without a renewal, and before the streams break.
    sleep(TTL * 2 / 5).await;
    let before = etcd.calls();
    etcd.freeze();
    sleep(TTL * 3 / 5).await;
    etcd.resume();
    until("renewals are acknowledged", async || ours.health().get() == Health::Safe).await;
    sleep(MOMENT).await;
    assert!(etcd.calls() - before < 20, "{} calls", etcd.calls() - before);
    Ok(())
}
