//! `run` takes a request for revocation as a `step_down`, unless its work listens for one.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{LONG, TestResult, World, on_both, soon, until};
use tenure::testing::FakeEtcd;
use tenure::{Election, Leadership, Loss};
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const TTL: Duration = Duration::from_secs(10);

async fn term_of(election: &Election) -> Arc<Leadership> {
    until("it leads", async || election.term().is_some()).await;
    election.term().expect("it leads")
}

#[tokio::test]
async fn a_follower_moves_the_leadership_by_a_request() -> TestResult {
    on_both(async |world: &World| {
        let (one, other) = (world.session().await?.election("e").grace(LONG), world.session().await?.election("e"));
        let (shutdown, saved) = (CancellationToken::new(), CancellationToken::new());
        let saving = saved.clone();
        let running = tokio::spawn(one.clone().run("one", shutdown.clone(), move |term| {
            let saving = saving.clone();
            async move {
                term.ending().cancelled().await;
                sleep(Duration::from_millis(20)).await;
                saving.cancel();
            }
        }));
        term_of(&one).await;
        let trying = tokio::spawn(other.clone().try_run("other", shutdown.clone(), |_| pending::<Result<(), ()>>()));

        for (asker, leader) in [(&other, &one), (&one, &other)] {
            until("both campaign", async || one.candidates().await.unwrap().len() == 2).await;
            let term = term_of(leader).await;
            asker.request_revocation("my turn").await?;
            term_of(asker).await;
            assert_eq!(term.lost().await, Loss::Released);
            assert!(saved.is_cancelled(), "the work has had its grace period");
        }
        shutdown.cancel();
        running.await??;
        assert_eq!(trying.await??, Ok(()));
        Ok(())
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn one_request_ends_one_term_and_a_young_term_has_no_watch() -> TestResult {
    let etcd = FakeEtcd::new();
    let (election, asker) = (etcd.session(TTL).await?.election("e"), etcd.session(TTL).await?.election("e"));
    let term = election.campaign("").await?;
    sleep(Duration::from_millis(5)).await;
    let without_run = etcd.watches();
    term.resign().await?;
    sleep(TTL).await;

    tokio::spawn(election.clone().run("", CancellationToken::new(), |_| pending()));
    let first = term_of(&election).await;
    assert_eq!(etcd.watches(), without_run);
    asker.request_revocation("early").await?;
    assert_eq!(soon("it resigns", first.lost()).await, Loss::Released);
    let second = term_of(&election).await;
    sleep(3 * TTL).await;
    assert!(second.is_valid() && !second.ending().is_cancelled());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn work_that_listens_for_requests_decides_itself_but_only_in_that_term() -> TestResult {
    let etcd = FakeEtcd::new();
    let (election, asker) = (etcd.session(TTL).await?.election("e"), etcd.session(TTL).await?.election("e"));
    let saved = Arc::new(Notify::new());
    let mut saving = Some(saved.clone());
    tokio::spawn(election.clone().run("", CancellationToken::new(), move |term| {
        let saving = saving.take();
        async move {
            let Some(saving) = saving else { return pending().await };
            // By then `run` watches for requests.
            sleep(TTL).await;
            term.revocation_requested().await;
            saving.notified().await;
        }
    }));
    let first = term_of(&election).await;
    sleep(2 * TTL).await;
    asker.request_revocation("please").await?;
    sleep(TTL).await;
    assert!(first.is_valid() && !first.ending().is_cancelled());
    saved.notify_one();
    soon("it resigns", first.lost()).await;

    let second = term_of(&election).await;
    asker.request_revocation("again").await?;
    soon("it resigns", second.lost()).await;
    Ok(())
}
