//! A term that has ended changes nothing and counts for nothing, also before a watch has reported its end.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use crate::common::{LONG, TestResult, soon, until};
use futures_util::FutureExt as _;
use tenure::testing::FakeEtcd;
use tenure::{Error, Role, Session};
use tokio::time::{advance, sleep, timeout};
use tokio_util::sync::CancellationToken;

const LATENCY: Duration = Duration::from_millis(10);

#[tokio::test(start_paused = true)]
async fn a_proclamation_does_not_overwrite_a_newer_key_of_the_same_name() -> TestResult {
    let etcd = FakeEtcd::new();
    let mut operator = etcd.client().await?;
    let term = etcd.session(LONG).await?.election("office").campaign("old").await?;
    operator.delete(term.key(), None).await?;
    operator.put(term.key(), "foreign", None).await?;
    assert!(term.is_valid(), "the key of so young a term has no watch");

    let proclaimed = term.proclaim("new").await;
    assert_matches!(proclaimed, Err(Error::Lost(_)));
    // The name is the session's own, so the session may have deleted the key by now.
    assert!(operator.get(term.key(), None).await?.kvs().iter().all(|kv| kv.value() == b"foreign"));
    Ok(())
}

/// The key is deleted during each request and each reply in turn.
#[tokio::test(start_paused = true)]
async fn a_transfer_succeeds_only_if_the_leader_still_has_its_key() -> TestResult {
    for step in 0.. {
        let etcd = FakeEtcd::new();
        let term = etcd.session(LONG).await?.election("office").campaign("").await?;
        let next = Session::builder(etcd.client().await?).identity("next").open().await?;
        let _ticket = next.election("office").enqueue("").await?;
        etcd.latency(LATENCY);
        let delete = async {
            sleep(step * LATENCY + LATENCY / 2).await;
            etcd.delete(term.key())
        };
        let (transferred, was_deleted) = tokio::join!(soon("the transfer", term.transfer_to("next")), delete);
        assert_eq!(transferred.is_err(), was_deleted, "step {step}: {transferred:?}");
        if !was_deleted {
            break;
        }
    }
    Ok(())
}

/// Its resignation may have reached etcd, and then another replica leads.
#[tokio::test(start_paused = true)]
async fn a_role_ends_with_its_term_although_etcd_is_silent() -> TestResult {
    let etcd = FakeEtcd::new();
    let election = etcd.session(LONG).await?.election("office");
    let role = election.role();
    let shutdown = CancellationToken::new();
    tokio::spawn(election.clone().run("", shutdown.clone(), |_| pending()));
    soon("it leads", role.wait_for(|role| matches!(role, Role::Leading(_)))).await?;
    let term = election.term().ok_or("it has no term")?;
    // On a paused clock, all events have arrived after this.
    sleep(Duration::from_secs(1)).await;

    etcd.freeze();
    shutdown.cancel();
    soon("it resigns", term.lost()).await;
    assert!(election.term().is_none());
    timeout(LATENCY, role.wait_for(|role| *role == Role::Unknown)).await??;
    Ok(())
}

/// A probe on another thread asks while the runtime is stuck.
#[tokio::test(start_paused = true)]
async fn a_term_ends_at_its_deadline_although_no_task_runs() -> TestResult {
    let etcd = FakeEtcd::new();
    let election = etcd.session(LONG).await?.election("office");
    tokio::spawn(election.clone().run("", CancellationToken::new(), |_| pending()));
    until("it leads", async || election.term().is_some()).await;
    // The first poll moves the clock, and lets no other task run.
    advance(LONG).now_or_never();
    assert!(election.term().is_none());
    Ok(())
}
