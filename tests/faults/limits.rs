//! Calls return although etcd does not: those with a time limit within it, those that give something up at the
//! deadline.

use std::assert_matches;
use std::time::Duration;

use crate::common::{IfFree as _, LIMIT, LONG, TestResult, World, equals, on_both, on_etcd, soon, until};
use futures_util::future::join_all;
use tenure::{Error, Loss};
use tokio::time::{Instant, timeout};

/// More than a call may be late on a loaded machine, and less than any limit of the crate's own.
const LATE: Duration = Duration::from_millis(800);

/// Runs `work` while etcd hangs. Checks that it takes `least`, and little longer.
async fn takes<T>(world: &World, least: Duration, work: impl Future<Output = T>) -> TestResult<T> {
    let begun = Instant::now();
    world.etcd.pause(0)?;
    let outcome = timeout(least + LATE, work).await;
    let took = begun.elapsed();
    world.etcd.resume(0)?;
    let outcome = outcome.map_err(|_| format!("it takes longer than {least:?}"))?;
    assert!(took + Duration::from_millis(50) >= least, "{took:?} of {least:?}");
    Ok(outcome)
}

#[tokio::test]
async fn a_limit_is_kept_by_each_kind_of_lock_while_etcd_hangs() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        // A short limit leaves etcd a second to answer.
        for (limit, least) in [(Duration::from_millis(1_500), 1_500), (Duration::from_millis(100), 1_000)] {
            let least = Duration::from_millis(least);
            let (mutex, lock, semaphore) = (session.mutex("m"), session.rwlock("r"), session.semaphore("s", 2));
            let (mut reentrant, election) = (session.mutex("o").reentrant(), session.election("e"));
            let calls: Vec<(&str, tenure::Result<()>)> = takes(world, least, async {
                let (mutex, read, write, permit, reentrant, term, all) = tokio::join!(
                    mutex.try_lock_for(limit),
                    lock.try_read_for(limit),
                    lock.try_write_for(limit),
                    semaphore.try_acquire_for(limit),
                    reentrant.try_lock_for(limit),
                    election.try_campaign_for("here", limit),
                    session.try_lock_all_for(["a", "b"], limit),
                );
                vec![
                    ("mutex", mutex.map(drop)),
                    ("read", read.map(drop)),
                    ("write", write.map(drop)),
                    ("semaphore", permit.map(drop)),
                    ("reentrant", reentrant.map(drop)),
                    ("election", term.map(drop)),
                    ("several", all.map(drop)),
                ]
            })
            .await?;
            for (call, outcome) in calls {
                assert_matches!(outcome, Err(Error::Unknown | Error::Etcd { .. }), "{call}");
            }
        }
        Ok(soon("it is closed", session.close()).await?)
    })
    .await
}

/// Who knows that the lock is not free is told so at the limit, not by an error.
#[tokio::test]
async fn a_wait_that_began_before_etcd_hangs_ends_at_its_limit() -> TestResult {
    on_etcd(async |world: &World| {
        let (holding, waiting) = (world.session().await?, world.session().await?);
        let guard = holding.mutex("name").lock().await?;
        let mutex = waiting.mutex("name");
        let limit = Duration::from_secs(2);
        let (begun, wait) = (Instant::now(), tokio::spawn(async move { mutex.try_lock_for(limit).await.if_free() }));
        // Two of them are the waiter's: it has heard that it must wait.
        equals("watches", 5.0, async || world.watches().await).await;
        let none = takes(world, limit.saturating_sub(begun.elapsed()), wait).await???;
        assert!(none.is_none());
        guard.unlock().await?;
        Ok(())
    })
    .await
}

/// Otherwise a service that leaves its group and closes its session would hang at its end.
#[tokio::test]
async fn what_gives_a_key_up_returns_at_the_deadline_while_etcd_hangs() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.etcd.session(Duration::from_secs(3)).await?;
        let member = session.group("workers").join("one").await?;
        let registration = session.register("services/a", "one").await?;
        let other = session.group("others").join("one").await?;
        world.etcd.pause(0)?;
        let left = session.deadline().remaining();
        let begun = Instant::now();
        let all = async { tokio::join!(member.leave(), registration.withdraw(), other.update("two"), session.close()) };
        let (left_group, withdrawn, updated, closed) =
            timeout(left + Duration::from_secs(2), all).await.map_err(|_| "one of them hangs")?;
        println!("after {:?} of {left:?}", begun.elapsed());
        world.etcd.resume(0)?;
        // The session is closed meanwhile, which ends them, too.
        for outcome in [left_group, withdrawn, updated] {
            assert_matches!(outcome, Err(Error::Closed | Error::Unknown | Error::Lost(Loss::Expired)));
        }
        closed?;
        Ok(())
    })
    .await
}

/// One after the other, as services do.
#[tokio::test]
async fn leaving_and_then_closing_ends_while_etcd_hangs() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.etcd.session(Duration::from_secs(3)).await?;
        let lasting = world.etcd.session(LONG).await?;
        let (member, kept) =
            (session.group("workers").join("one").await?, lasting.register("services/a", "one").await?);
        world.etcd.pause(0)?;
        let limit = session.deadline().remaining() + Duration::from_secs(1);
        let left = timeout(limit, member.leave()).await.map_err(|_| "it does not leave")?;
        assert_matches!(left, Err(Error::Lost(Loss::Expired)));
        timeout(Duration::from_secs(4), session.close()).await.map_err(|_| "it does not close")??;
        world.etcd.resume(0)?;
        soon("etcd answers again", kept.withdraw()).await?;
        Ok(())
    })
    .await
}

/// Most of them wait for a turn to send their request, and have no time left for it.
#[tokio::test]
async fn a_thousand_tries_of_a_frozen_etcd_send_little_and_leave_nothing() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let before = world.revision().await;
        let tries: Vec<_> = (0..1_000).map(|n| session.mutex(format!("name/{n}"))).collect();
        world.etcd.pause(0)?;
        let tries = join_all(tries.iter().map(|mutex| mutex.try_lock_for(Duration::from_millis(100))));
        // Only virtual time is independent of the load of the machine.
        let limit = if world.is_fake() { Duration::from_secs(3) } else { LIMIT };
        let outcomes = timeout(limit, tries).await;
        world.etcd.resume(0)?;
        assert!(outcomes?.into_iter().all(|tried| tried.if_free().is_err()), "somebody has heard of etcd");
        until("nothing is left", async || world.keys("name/").await.is_empty()).await;
        let written = world.revision().await - before;
        assert!(written < 500, "{written} writes for 1,000 tries");
        Ok(())
    })
    .await
}
