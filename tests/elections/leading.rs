//! What a service does with `run` and `try_run`: work that fails, ends or panics, and what the rest of the service sees
//! of it and can do about it.

use std::assert_matches;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use self::ScriptedTerm::{PanicsAfter, ReturnsAfter};
use crate::common::log::Log;
use crate::common::{self, DropFlag, TestResult, World, endless, equals, on_etcd, soon};
use tenure::testing::FakeEtcd;
use tenure::{Election, Error, Latest, Leadership, Loss, Role};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const STOPPED: &str = "this replica has stopped taking part";

async fn heed(term: Arc<Leadership>) {
    term.ending().cancelled().await;
}

/// Waits for a role that is like this one, and returns it.
async fn becomes(role: &Latest<Role>, what: &str, is: impl FnMut(&Role) -> bool) -> Role {
    let found = soon(what, role.wait_for(is)).await;
    found.expect("the session is open")
}

async fn leads(role: &Latest<Role>) -> tenure::FencingToken {
    let role = becomes(role, "it leads", |role| matches!(role, Role::Leading(_))).await;
    let Role::Leading(token) = role else { unreachable!("waited for") };
    token
}

#[tokio::test]
async fn work_that_fails_resigns_and_its_error_comes_back() -> TestResult {
    on_etcd(async |world: &World| {
        let election = world.session().await?.election("e");
        let terms = AtomicUsize::new(0);
        let work = |_| async {
            terms.fetch_add(1, Ordering::SeqCst);
            Err(io::Error::other("the port is taken"))
        };
        let ended = soon("it ends", election.clone().try_run("us", CancellationToken::new(), work)).await?;
        assert_eq!(ended.unwrap_err().to_string(), "the port is taken");
        assert_eq!(terms.load(Ordering::SeqCst), 1);
        assert!(election.leader().await?.is_none(), "it has resigned before");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn work_that_is_done_ends_a_try_run() -> TestResult {
    on_etcd(async |world: &World| {
        let election = world.session().await?.election("e");
        let work = |_| async { Ok::<(), !>(()) };
        soon("it ends", election.clone().try_run("us", CancellationToken::new(), work)).await??;
        assert!(election.leader().await?.is_none());
        Ok(())
    })
    .await
}

/// It was told to end, and is not done: a service that leaves then would never lead again.
#[tokio::test]
async fn a_try_run_goes_on_after_a_term_that_was_ended_by_others() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        let election = session.election("e").grace(common::LONG);
        let shutdown = CancellationToken::new();
        let work = |term| async {
            heed(term).await;
            Ok::<(), !>(())
        };
        let role = election.role();
        let running = tokio::spawn(election.clone().try_run("us", shutdown.clone(), work));
        let first = leads(&role).await;
        assert!(election.step_down().await?);
        let second = becomes(&role, "another term", |role| matches!(role, Role::Leading(now) if *now != first));
        second.await;
        // The same for a term that is lost.
        let term = election.term().expect("it leads");
        world.client().delete(term.key(), None).await?;
        assert_eq!(soon("it is lost", term.lost()).await, Loss::Deleted);
        let third = |role: &Role| matches!(role, Role::Leading(now) if *now > term.token());
        becomes(&role, "a third term", third).await;
        shutdown.cancel();
        soon("it ends", running).await???;
        Ok(())
    })
    .await
}

/// Before, the task of the service was gone, and nobody noticed that it never stood again.
#[tokio::test]
async fn work_that_panics_resigns_and_is_an_error_that_says_so() -> TestResult {
    on_etcd(async |world: &World| {
        let election = world.session().await?.election("e");
        let panics = |_| async { panic!("index {} is out of bounds", 7) };
        let ended = soon("it ends", election.clone().run("us", CancellationToken::new(), panics)).await;
        let error = ended.expect_err("it has panicked");
        assert_matches!(&error, Error::Panicked { message, .. } if message == "index 7 is out of bounds");
        assert!(election.leader().await?.is_none(), "it has resigned before");

        // Where the closure itself panics, too.
        let panics = |_: Arc<Leadership>| -> std::future::Ready<Result<(), !>> { panic!("at once") };
        let ended = soon("it ends", election.clone().try_run("us", CancellationToken::new(), panics)).await;
        assert_matches!(ended, Err(Error::Panicked { .. }));
        assert!(election.leader().await?.is_none());
        Ok(())
    })
    .await
}

/// How a term of [`run_through`] goes.
#[derive(Clone, Copy)]
enum ScriptedTerm {
    ReturnsAfter(Duration),
    PanicsAfter(Duration),
}

/// Leads for all `terms`, with a TTL of 10 s, and then shuts down. Also returns the log.
async fn run_through(terms: &[ScriptedTerm]) -> TestResult<(tenure::Result<()>, String)> {
    let (log, _listening) = Log::of_thread();
    let election = FakeEtcd::new().session(Duration::from_secs(10)).await?.election("e");
    let shutdown = CancellationToken::new();
    let mut terms = terms.iter().copied().enumerate();
    let work = |_| {
        let (term, shutdown) = (terms.next(), &shutdown);
        async move {
            match term {
                None => shutdown.cancel(),
                Some((_, ReturnsAfter(length))) => sleep(length).await,
                Some((number, PanicsAfter(length))) => {
                    sleep(length).await;
                    panic!("term {number}");
                }
            }
        }
    };
    let ended = election.run("", shutdown.clone(), work).await;
    Ok((ended, log.written()))
}

/// As with a poisoned mutex, which the work locks after a while. Only a restart mends that.
#[tokio::test(start_paused = true)]
async fn the_third_panic_in_a_row_ends_a_run() -> TestResult {
    for lengths in [[0, 0, 0], [11, 11, 11], [301, 299, 299]] {
        let (ended, log) = run_through(&lengths.map(Duration::from_secs).map(PanicsAfter)).await?;
        assert_matches!(ended, Err(Error::Panicked { message, .. }) if message == "term 2", "{lengths:?}");
        assert_eq!(log.matches("the work of a leader has panicked").count(), 3);
        assert_eq!(log.matches(STOPPED).count(), 1, "{log}");
    }
    Ok(())
}

/// Nobody looks at a spawned `run`. If rare panics ended one, nobody would lead after a few.
#[tokio::test(start_paused = true)]
async fn a_run_survives_panics_with_a_long_or_a_good_term_in_between() -> TestResult {
    let soon = PanicsAfter(Duration::from_secs(1));
    let late = PanicsAfter(Duration::from_secs(301));
    let good = ReturnsAfter(Duration::from_secs(1));
    for terms in [&[late; 10][..], &[soon, soon, late, soon, late], &[soon, soon, good, soon, soon]] {
        let (ended, log) = run_through(terms).await?;
        ended?;
        assert!(!log.contains(STOPPED), "{log}");
    }
    Ok(())
}

/// There is no next term, and the work may not have saved its state.
#[tokio::test(start_paused = true)]
async fn a_panic_after_the_shutdown_is_returned() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let election = FakeEtcd::new().session(Duration::from_secs(10)).await?.election("e");
    let shutdown = CancellationToken::new();
    let work = |_| async {
        shutdown.cancel();
        panic!("while saving")
    };
    assert_matches!(election.run("", shutdown.clone(), work).await, Err(Error::Panicked { .. }));
    assert!(!log.written().contains(STOPPED), "it was told to stop");
    Ok(())
}

/// For an operator who moves the leader away, or a replica that finds itself slow.
#[tokio::test]
async fn a_leader_steps_down_with_grace_and_stands_again_at_the_back() -> TestResult {
    on_etcd(async |world: &World| {
        let one = world.session().await?.election("e").grace(common::LONG);
        let other = world.session().await?.election("e");
        assert!(!one.step_down().await?, "nobody leads");
        let shutdown = CancellationToken::new();
        let (terms, mut elected) = mpsc::unbounded_channel();
        let (finish, finished) = (CancellationToken::new(), CancellationToken::new());
        let work = {
            let (finish, finished) = (finish.clone(), finished.clone());
            move |term: Arc<Leadership>| {
                let (terms, finish, finished) = (terms.clone(), finish.clone(), finished.clone());
                async move {
                    terms.send(term.token()).expect("the test listens");
                    heed(term).await;
                    finish.cancelled().await;
                    finished.cancel();
                }
            }
        };
        let first = tokio::spawn(one.clone().run("one", shutdown.clone(), work));
        let token = soon("a term", elected.recv()).await.expect("it runs");
        let second = tokio::spawn(other.clone().run("other", shutdown.clone(), heed));
        equals("both stand", 2, async || one.candidates().await.unwrap().len()).await;
        assert!(!other.step_down().await?, "it does not lead");

        let stepping = tokio::spawn({
            let one = one.clone();
            async move { one.step_down().await }
        });
        let ending = one.term().expect("it leads").ending();
        soon("the work is told", ending.cancelled()).await;
        assert_eq!(other.leader().await?.expect("it still leads").token(), token);
        finish.cancel();
        assert!(soon("it has stepped down", stepping).await??);
        assert!(finished.is_cancelled());
        let next = other.leader().await?.expect("the other one stands");
        assert_eq!(next.value(), b"other");
        equals("it stands again", 2, async || one.candidates().await.unwrap().len()).await;
        assert_eq!(other.leader().await?.expect("it leads").token(), next.token());
        shutdown.cancel();
        soon("it ends", first).await??;
        soon("it ends", second).await??;
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_role_follows_what_a_replica_is() -> TestResult {
    on_etcd(async |world: &World| {
        let (one, other) = (world.session().await?.election("e"), world.session().await?.election("e"));
        let (ours, theirs) = (one.role(), other.role());
        becomes(&ours, "nobody leads", |role| *role == Role::Following(None)).await;
        let [stop_one, stop_other] = [CancellationToken::new(), CancellationToken::new()];
        let first = tokio::spawn(one.clone().run("one", stop_one.clone(), heed));
        let token = leads(&ours).await;
        let is_one = |role: &Role| matches!(role, Role::Following(Some(leader)) if leader.value() == b"one");
        becomes(&theirs, "it follows", is_one).await;
        let second = tokio::spawn(other.clone().run("other", stop_other.clone(), heed));
        equals("both stand", 2, async || one.candidates().await.unwrap().len()).await;

        stop_one.cancel();
        soon("it ends", first).await??;
        assert!(leads(&theirs).await > token);
        let is_other = |role: &Role| matches!(role, Role::Following(Some(leader)) if leader.value() == b"other");
        becomes(&ours, "it follows", is_other).await;
        stop_other.cancel();
        soon("it ends", second).await??;
        becomes(&ours, "nobody leads", |role| *role == Role::Following(None)).await;

        // The channel outlives the handle, and not the session.
        let session = world.session().await?;
        let mut role = session.election("e").role();
        becomes(&role, "nobody leads", |role| *role == Role::Following(None)).await;
        session.close().await?;
        soon("it closes", async { while role.next().await.is_some() {} }).await;
        assert_eq!(role.get(), Role::Unknown);
        Ok(())
    })
    .await
}

/// Whoever routes requests by the role must not be told "leading" by a replica that etcd cannot reach.
#[tokio::test]
async fn a_replica_that_is_cut_off_leads_no_longer_than_its_deadline() -> TestResult {
    on_etcd(async |world: &World| {
        let session = world.etcd.session(Duration::from_secs(2)).await?;
        let election = session.election("e").grace(common::LONG);
        let shutdown = CancellationToken::new();
        let (flag, _) = DropFlag::new();
        let mut work = Some(endless(flag));
        let role = election.role();
        let running = tokio::spawn(election.clone().run("us", shutdown.clone(), move |_| {
            let work = work.take();
            async move {
                if let Some(work) = work {
                    work.await;
                }
            }
        }));
        leads(&role).await;
        let deadline = election.term().expect("it leads").deadline();
        world.etcd.pause(0)?;
        becomes(&role, "it cannot tell", |role| *role == Role::Unknown).await;
        assert!(!election.term().is_some_and(|term| term.is_valid()));
        assert!(deadline.has_passed());
        shutdown.cancel();
        world.etcd.resume(0)?;
        soon("it ends", running).await??;
        Ok(())
    })
    .await
}

/// Nobody has to stop the task that follows the office.
#[tokio::test]
async fn a_role_that_nobody_listens_to_costs_nothing_and_can_be_asked_for_again() -> TestResult {
    on_etcd(async |world: &World| {
        let election: Election = world.session().await?.election("e");
        // On the session key.
        equals("watches", 1.0, async || world.watches().await).await;
        for _ in 0..3 {
            let role = election.role();
            let again = election.role();
            becomes(&role, "nobody leads", |role| *role == Role::Following(None)).await;
            becomes(&again, "nobody leads", |role| *role == Role::Following(None)).await;
            drop((role, again));
            equals("watches", 1.0, async || world.watches().await).await;
        }
        Ok(())
    })
    .await
}
