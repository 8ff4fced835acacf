//! Promises that only one call makes, or that need more than one replica.

use std::assert_matches;
use std::cell::RefCell;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt as _;
use tenure::etcd_client::{AlarmAction, AlarmOptions, AlarmType, Txn, TxnOp};
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Error, Leadership, Loss, Role, Session};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::common::log::Log;
use crate::common::{LONG, TestResult, equals, soon, until};
use crate::stage::{ROUND_TRIP, SECOND, TTL, busy};

const HOUR: Duration = Duration::from_hours(1);

fn distant_etcd() -> FakeEtcd {
    let etcd = FakeEtcd::new();
    etcd.latency(ROUND_TRIP / 2);
    etcd
}

/// Waits until the partitions are divided so: each letter stands for one, and is the value of its holder.
async fn are_held(session: Session, expected: &str) {
    let partitions = session.partitions("p", expected.len() as u32);
    let holders = async move || {
        let all = partitions.assignment().await.unwrap();
        let mut holders: Vec<_> = all.iter().map(|one| one.holder().map_or(b'-', |holder| holder.value()[0])).collect();
        holders.sort_unstable();
        String::from_utf8(holders).unwrap()
    };
    equals("holders", expected.to_owned(), holders).await;
}

/// The future of `main` is no task: tokio polls it again at once when it has used up its budget.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn partitions_with_a_backlog_move_and_all_get_their_turns() -> TestResult {
    let etcd = Etcd::start().await?;
    let (ours, theirs) = (etcd.session(LONG).await?, etcd.session(LONG).await?);
    let turns: Arc<[AtomicUsize; 6]> = Arc::default();
    let seen = turns.clone();
    let other_replica = async move || {
        until("all have turns", async move || seen.iter().all(|turns| turns.load(Ordering::Relaxed) > 100)).await;
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(theirs.partitions("p", 6).run("b", shutdown.clone(), |_| pending()));
        are_held(theirs.clone(), "aaabbb").await;
        shutdown.cancel();
        running.await.unwrap().unwrap();
        are_held(theirs, "aaaaaa").await;
    };
    let other_replica = tokio::task::spawn_blocking(move || Handle::current().block_on(other_replica()));
    let running = ours.partitions("p", 6).run("a", CancellationToken::new(), |partition| {
        let turns = &turns[partition.index() as usize];
        busy(move || {
            turns.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(1));
        })
    });
    tokio::select! {
        biased;
        checked = other_replica => Ok(checked?),
        ended = running => panic!("{ended:?}"),
    }
}

#[tokio::test]
async fn partitions_are_shared_in_proportion_to_the_weights() -> TestResult {
    let etcd = Etcd::start().await?;
    let shutdown = CancellationToken::new();
    let mut replicas = Vec::new();
    for (value, weight) in [("a", 2), ("b", 1), ("c", 0)] {
        let partitions = etcd.session(LONG).await?.partitions("p", 6).weight(weight);
        replicas.push(tokio::spawn(partitions.run(value, shutdown.clone(), |_| pending())));
    }
    let watching = etcd.session(LONG).await?;
    equals("members", 3, async || watching.group("p").members().await.map_or(0, |members| members.len())).await;
    are_held(watching, "aaaabb").await;
    shutdown.cancel();
    for replica in replicas {
        soon("it stops", replica).await??;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_oldest_member_decides_the_number_of_partitions() -> TestResult {
    let etcd = distant_etcd();
    let start = |session: &Session, value: &'static str, count| {
        tokio::spawn(session.partitions("p", count).run(value, CancellationToken::new(), |_| pending()))
    };
    let _oldest = start(&etcd.session(TTL).await?, "a", 4);
    // It crashes before it is refused, so its key stays for a TTL.
    let wrong = etcd.session(TTL).await?;
    let _crashed = start(&wrong, "w", 8);
    sleep(2 * ROUND_TRIP).await;
    etcd.disconnect(&wrong);
    let observer = etcd.session(TTL).await?;
    assert_eq!(observer.group("p").members().await?.len(), 2);

    let right = start(&etcd.session(TTL).await?, "b", 4);
    let refused = start(&etcd.session(TTL).await?, "x", 8).await?;
    assert_matches!(refused, Err(Error::CapacityMismatch { stored: 4, asked: 8, .. }));
    are_held(observer, "aabb").await;
    assert!(!right.is_finished());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn step_down_fails_unless_etcd_confirms() -> TestResult {
    let etcd = distant_etcd();
    let election = etcd.session(TTL).await?.election("e");
    let _running = tokio::spawn(election.clone().run("", CancellationToken::new(), |_| pending()));
    until("it leads", async || election.term().is_some()).await;
    etcd.kill();
    let stepped_down = soon("it returns", election.step_down()).await;
    assert_matches!(stepped_down, Err(Error::Lost(Loss::Expired)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn step_down_succeeds_if_the_work_hands_over() -> TestResult {
    let etcd = distant_etcd();
    let election = etcd.session(TTL).await?.election("e").grace(TTL);
    let work = |term: Arc<Leadership>| async move {
        term.ending().cancelled().await;
        let _ = term.transfer_to("successor").await;
    };
    let _running = tokio::spawn(election.clone().run("", CancellationToken::new(), work));
    until("it leads", async || election.term().is_some()).await;
    let successor = Session::builder(etcd.client().await?).identity("successor").open().await?;
    let _ticket = successor.election("e").enqueue("").await?;
    assert!(soon("it returns", election.step_down()).await?);
    Ok(())
}

/// It would forward requests to itself.
#[tokio::test(start_paused = true)]
async fn a_replica_never_follows_itself() -> TestResult {
    let etcd = distant_etcd();
    let (ours, theirs) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let election = ours.election("e");
    let role = election.role();
    let watching = tokio::spawn(async move {
        let _ = role.wait_for(|role| matches!(role, Role::Following(Some(leader)) if leader.value() == b"us")).await;
    });
    let term = theirs.election("e").campaign("them").await?;
    let mut running = Box::pin(election.clone().run("us", CancellationToken::new(), |_| pending()));
    assert!(timeout(SECOND, &mut running).await.is_err());
    // Its observer learns of the term before `run` does.
    term.resign().await?;
    sleep(SECOND).await;
    assert!(timeout(SECOND, &mut running).await.is_err());
    assert!(!watching.is_finished());
    assert_matches!(election.role().get(), Role::Leading(_));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn several_locks_that_come_too_late_are_not_blamed_on_etcd() -> TestResult {
    let etcd = distant_etcd();
    let (ours, theirs) = (etcd.session(TTL).await?, etcd.session(TTL).await?);
    let names: Vec<_> = (100..200).map(|number| number.to_string()).collect();
    let first = theirs.mutex(&names[0]).lock().await?;
    let release = async {
        sleep(SECOND - 2 * ROUND_TRIP).await;
        first.unlock().await
    };
    let (locked, released) = tokio::join!(ours.try_lock_all_for(&names, SECOND), release);
    released?;
    assert_matches!(locked, Err(Error::NotFree { name, .. }) if name == names[0]);

    // All are free, so `NotFree` would be false.
    sleep(SECOND).await;
    etcd.latency(SECOND / 5);
    let error = ours.try_lock_all_for(&names, SECOND).await.expect_err("they take three round trips");
    assert!(error.to_string().contains("of 100 locks"), "{error}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slot_whose_work_panics_is_a_failed_try() -> TestResult {
    let log = Log::default();
    let _logging = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.clone()).finish());
    let etcd = distant_etcd();
    let tries = RefCell::new(0);
    let work = async |_| -> TestResult {
        *tries.borrow_mut() += 1;
        panic!("out of paper")
    };
    etcd.session(TTL).await?.once("job").at([SystemTime::now() - HOUR], CancellationToken::new(), work).await?;
    assert_eq!(tries.take(), 6);
    assert_eq!(String::from_utf8(log.0.lock().unwrap().clone())?.matches("out of paper").count(), 6);
    Ok(())
}

#[tokio::test]
async fn a_schedule_is_shut_down_although_etcd_has_no_space_for_its_record() -> TestResult {
    let etcd = Etcd::start().await?;
    let mut client = etcd.client().await?;
    let mut member = AlarmOptions::new();
    member.with_member(client.member_list().await?.members()[0].id());
    let shutdown = CancellationToken::new();
    let work = async |_| {
        client.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(member.clone())).await?;
        shutdown.cancel();
        Ok::<_, Error>(())
    };
    let job = etcd.session(3 * SECOND).await?.once("job");
    Ok(soon("it returns", job.every(HOUR, shutdown.clone(), work)).await?)
}

#[tokio::test(start_paused = true)]
async fn a_period_that_is_shorter_than_a_run_takes_runs_late_and_never_twice() -> TestResult {
    let etcd = distant_etcd();
    let (ran, mut runs) = mpsc::unbounded_channel();
    for _ in 0..2 {
        let ran = ran.clone();
        let job = etcd.session(TTL).await?.once("job");
        tokio::spawn(job.every(2 * ROUND_TRIP, CancellationToken::new(), async move |due| ran.send(due)));
    }
    let mut last = UNIX_EPOCH;
    for _ in 0..20 {
        let due = timeout(SECOND, runs.recv()).await?.ok_or("no run")?;
        assert!(due > last);
        last = due;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn times_in_the_past_do_not_block_the_thread() -> TestResult {
    let session = FakeEtcd::new().session(TTL).await?;
    let passed = AtomicUsize::new(0);
    let times = (0..100_000).map(|_| UNIX_EPOCH + SECOND * passed.fetch_add(1, Ordering::Relaxed) as u32);
    let mut schedule = session.once("job").claim_at(times)?;
    assert!(schedule.next().now_or_never().is_none());
    assert!(passed.load(Ordering::Relaxed) < 10_000);
    assert!(schedule.next().await?.is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_errors_for_extreme_arguments_name_the_limits() -> TestResult {
    let session = FakeEtcd::new().session(TTL).await?;
    let error = session.once("job").claim_every(Duration::from_nanos(1)).expect_err("no timer is that fine");
    assert!(error.to_string().contains("1 ms"), "{error}");
    let error = session.partitions("p", u32::MAX).assignment().await.expect_err("no memory is that large");
    assert!(error.to_string().contains("100000"), "{error}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn scheduled_work_writes_fenced_and_knows_when_it_is_due() -> TestResult {
    let etcd = distant_etcd();
    let due = SystemTime::now() - HOUR;
    let schedule = etcd.session(TTL).await?.once("job").claim_at([due])?;
    let work = |slot: Arc<tenure::ScheduledSlot>| async move {
        assert_eq!(slot.due(), due);
        slot.txn(Txn::new().and_then([TxnOp::put("report", slot.id(), None)])).await.map(drop)
    };
    schedule.run(CancellationToken::new(), work).await?;
    let written = etcd.client().await?.get("report", None).await?;
    assert_eq!(written.kvs()[0].value_str()?, humantime::format_rfc3339(due).to_string());
    assert!(etcd.session(TTL).await?.once("job").claim_at([due])?.next().await?.is_none(), "it is recorded");
    Ok(())
}

/// Otherwise a rolling update would use up all five.
#[tokio::test(start_paused = true)]
async fn work_that_hears_the_shutdown_and_fails_uses_up_no_try() -> TestResult {
    let etcd = distant_etcd();
    let due = SystemTime::now() - HOUR;
    for _ in 0..6 {
        let shutdown = &CancellationToken::new();
        let begun = Instant::now();
        let schedule = etcd.session(TTL).await?.once("job").grace(TTL).claim_at([due])?;
        let work = |slot: Arc<tenure::ScheduledSlot>| async move {
            shutdown.cancel();
            slot.ending().cancelled().await;
            Err("interrupted")
        };
        schedule.run(shutdown.clone(), work).await?;
        assert!(shutdown.is_cancelled() && begun.elapsed() < SECOND, "each is a first try, without a pause");
    }
    Ok(())
}

/// The shutdown comes while the work computes, and the work looks at the service's own token.
#[tokio::test(start_paused = true)]
async fn a_slot_that_the_shutdown_has_broken_off_is_tried_again() -> TestResult {
    let etcd = distant_etcd();
    let job = etcd.session(TTL).await?.once("job").grace(TTL);
    let due = SystemTime::now() - HOUR;
    let shutdown = &CancellationToken::new();
    let work = |_| async move {
        std::thread::scope(|scope| drop(scope.spawn(|| shutdown.cancel())));
        Ok::<_, Error>(())
    };
    job.claim_at([due])?.run(shutdown.clone(), work).await?;
    assert!(etcd.session(TTL).await?.once("job").claim_at([due])?.next().await?.is_some());
    Ok(())
}

/// The work and the task that fires `ending` are woken in any order.
#[tokio::test(start_paused = true)]
async fn work_that_returns_because_it_sees_the_jeopardy_has_not_finished() -> TestResult {
    for _ in 0..16 {
        let etcd = distant_etcd();
        let session = &etcd.session(TTL).await?;
        let work = async |_| {
            etcd.disconnect(session);
            session.health().wait_for(|health| !health.is_safe()).await.map(drop)
        };
        let running = session.election("e").grace(TTL).try_run("", CancellationToken::new(), work);
        assert!(timeout(2 * TTL, running).await.is_err());
    }
    Ok(())
}

/// With `every`, the compiler says of each that `Send` "is not general enough".
#[tokio::test(start_paused = true)]
async fn a_schedule_can_be_spawned_with_work_that_borrows() -> TestResult {
    trait Job: Send + Sync {
        fn name(&self) -> &str;
    }

    struct Service(Session);

    impl Job for Service {
        fn name(&self) -> &str {
            "job"
        }
    }

    impl Service {
        async fn serve(&self, due: SystemTime) -> tenure::Result<()> {
            let schedule = self.0.once("self").claim_at([due])?;
            schedule.run(CancellationToken::new(), |_| async move { report(self.name()).await }).await
        }
    }

    async fn by_name(session: Session, name: &'static str) -> tenure::Result<()> {
        let shutdown = CancellationToken::new();
        shutdown.cancel();
        session.once(name).claim_every(HOUR)?.run(shutdown, |_| async move { report(name).await }).await
    }

    async fn by_trait(session: Session, job: Arc<dyn Job>, due: SystemTime) -> tenure::Result<()> {
        let work = move |_| {
            let job = job.clone();
            async move { report(job.name()).await }
        };
        session.once("trait").claim_at([due])?.run(CancellationToken::new(), work).await
    }

    /// Its error is not `Send`.
    async fn report(_: &str) -> TestResult {
        sleep(SECOND).await;
        Ok(())
    }

    let session = FakeEtcd::new().session(TTL).await?;
    let due = SystemTime::now() - HOUR;
    let service = Service(session.clone());
    tokio::spawn(async move { service.serve(due).await }).await??;
    tokio::spawn(by_name(session.clone(), "name")).await??;
    tokio::spawn(by_trait(session.clone(), Arc::new(Service(session)), due)).await??;
    Ok(())
}
