//! A session cannot campaign and join under one name. Its candidate would wait behind its own member for ever.
//! Nor can it run a job under the name of its election.

use std::assert_matches;
use std::fmt::Debug;
use std::future::pending;
use std::time::{Duration, UNIX_EPOCH};

use crate::common::{ByHand, LONG, TestResult, World, equals, on_both, soon, until};
use futures_util::FutureExt as _;
use tenure::testing::FakeEtcd;
use tenure::{Error, Session};
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const NAME: &str = "name";
const TTL: Duration = Duration::from_secs(10);

async fn is_refused<T: Debug>(call: impl Future<Output = tenure::Result<T>>, by: &str) {
    let refused = soon("it is refused", call).await;
    assert_matches!(refused, Err(Error::KindMismatch { stored, .. }) if stored == by);
}

async fn cannot_join(session: &Session) {
    is_refused(session.group(NAME).join(""), "election").await;
    is_refused(session.partitions(NAME, 1).run("", CancellationToken::new(), |_| pending()), "election").await;
}

async fn cannot_campaign(session: &Session) {
    let election = session.election(NAME);
    is_refused(election.campaign(""), "group").await;
    is_refused(election.try_campaign(""), "group").await;
    is_refused(election.try_campaign_for("", TTL), "group").await;
    is_refused(election.enqueue(""), "group").await;
    is_refused(election.clone().run("", CancellationToken::new(), |_| pending()), "group").await;
    is_refused(election.try_run("", CancellationToken::new(), |_| pending::<Result<(), ()>>()), "group").await;
}

#[tokio::test]
async fn a_member_uses_its_name_until_it_leaves() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let (group, election) = (session.group(NAME), session.election(NAME));
        let [first, second] = [group.join("").await?, group.join("").await?];
        first.leave().await?;
        cannot_campaign(&session).await;
        election.leader().await?;
        second.leave().await?;
        election.try_campaign("").await?.resign().await?;

        let shutdown = CancellationToken::new();
        let running = tokio::spawn(session.partitions(NAME, 1).run("", shutdown.clone(), |_| pending()));
        equals("members", 1, async || group.members().await.unwrap().len()).await;
        cannot_campaign(&session).await;
        shutdown.cancel();
        running.await??;
        Ok(election.try_campaign("").await?.resign().await?)
    })
    .await
}

#[tokio::test]
async fn a_candidate_uses_its_name_until_it_gives_up_or_its_term_ends() -> TestResult {
    on_both(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let (group, election) = (session.group(NAME), session.election(NAME));
        let theirs = other.election(NAME).campaign("").await?;
        let mut waiting = ByHand::new(election.campaign(""));
        waiting.poll_until_queued(world, "name/", 2).await;
        cannot_join(&session).await;
        drop(waiting);
        group.join("").await?.leave().await?;

        let mut ticket = election.enqueue("").await?;
        cannot_join(&session).await;
        theirs.resign().await?;
        let term = soon("it leads", ticket.granted()).await?;
        cannot_join(&session).await;
        group.members().await?;
        // The spent ticket and the lost term still exist.
        world.client().delete(term.key(), None).await?;
        soon("it is lost", term.lost()).await;
        group.join("").await?.leave().await?;

        drop(election.campaign("").await?);
        Ok(group.join("").await?.leave().await?)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_run_uses_its_name_between_its_terms() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let election = session.election(NAME);
    let (shutdown, has_led) = (CancellationToken::new(), Notify::new());
    let running = election.clone().run("", shutdown.clone(), |_| async { has_led.notify_one() });
    let joining = async {
        for _ in 0..10 {
            has_led.notified().await;
        }
        // After so many short terms, it pauses for seconds.
        sleep(TTL / 10).await;
        assert!(election.candidates().await.unwrap().is_empty());
        cannot_join(&session).await;
        shutdown.cancel();
    };
    tokio::join!(running, joining).0?;
    Ok(session.group(NAME).join("").await?.leave().await?)
}

#[tokio::test(start_paused = true)]
async fn a_member_uses_its_name_between_its_leases() -> TestResult {
    let etcd = FakeEtcd::new();
    let session = etcd.session(TTL).await?;
    let _member = session.group(NAME).join("").await?;
    etcd.disconnect(&session);
    until("the lease is lost", async || matches!(session.health().get(), tenure::Health::Lost(_))).await;
    cannot_campaign(&session).await;
    Ok(())
}

/// The job would wait behind the term whose work awaits it.
#[tokio::test]
async fn a_job_is_refused_while_its_session_campaigns_or_leads() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let (job, election) = (session.once(NAME).keep(TTL), session.election(NAME));
        let work = |_| async {
            is_refused(job.run("slot", || async {}), "election").await;
            is_refused(job.clone().every(TTL, CancellationToken::new(), async |_| Ok::<_, Error>(())), "election")
                .await;
            Ok::<_, Error>(())
        };
        election.clone().try_run("", CancellationToken::new(), work).await??;

        let theirs = world.session().await?.election(NAME).campaign("").await?;
        let ticket = election.enqueue("").await?;
        // It is ready at its first poll, so it has made no request.
        is_refused(async { job.claim("slot").now_or_never().expect("it does not wait") }, "election").await;
        is_refused(async { job.claim_every(TTL)?.next().now_or_never().expect("it does not wait") }, "election").await;
        drop((ticket, theirs));
        Ok(())
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn an_election_is_not_refused_for_a_job_and_ends_its_schedule() -> TestResult {
    let etcd = FakeEtcd::new();
    etcd.set_date(UNIX_EPOCH);
    let session = etcd.session(TTL).await?;
    let (job, election) = (session.once(NAME).keep(TTL), session.election(NAME));
    let slot = job.claim("slot").await?.ok_or("it has not run")?;
    let mut ticket = election.enqueue("").await?;
    slot.done().await?;
    soon("it leads", ticket.granted()).await?.resign().await?;

    let mut schedule = job.claim_every(TTL)?;
    schedule.next().await?.ok_or("it is due")?.1.done().await?;
    let mut next = ByHand::new(schedule.next());
    next.poll_until_quiet().await;
    let _term = election.campaign("").await?;
    is_refused(next.end(), "election").await;
    Ok(())
}

/// A replica that tries at each tick would conclude that another one leads.
#[tokio::test(start_paused = true)]
async fn a_try_that_the_sessions_own_term_refuses_warns_once() -> TestResult {
    let (log, _listening) = crate::common::log::Log::of_thread();
    let etcd = FakeEtcd::new();
    let (ours, theirs) = (etcd.session(LONG).await?, etcd.session(LONG).await?);
    let warnings = || log.written().matches("this session leads already").count();
    let _term = ours.election("e").try_campaign("").await?;
    assert_matches!(theirs.election("e").try_campaign("").await, Err(Error::NotFree { .. }));
    assert_eq!(warnings(), 0);
    for _ in 0..3 {
        assert_matches!(ours.election("e").try_campaign("").await, Err(Error::NotFree { .. }));
    }
    assert_eq!(warnings(), 1);
    Ok(())
}
