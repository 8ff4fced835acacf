//! The line `resigned` says why a term has ended.

use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use tenure::testing::FakeEtcd;
use tenure::{Leadership, Session};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::common::log::Log;
use crate::common::{TestResult, soon, until};

const TTL: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn each_end_of_a_term_has_its_reason() -> TestResult {
    for reason in ["returned", "panic", "shutdown", "step_down", "priority", "jeopardy", "transfer"] {
        let (log, _listening) = Log::of_thread();
        let etcd = FakeEtcd::new();
        let session = etcd.session(TTL).await?;
        let election = session.election("office").min_term(TTL).grace(TTL / 2);
        let other = Session::builder(etcd.client().await?).identity("other").open().await?.election("office");
        let shutdown = CancellationToken::new();
        let work = move |term: Arc<Leadership>| async move {
            sleep(TTL / 10).await;
            match reason {
                "returned" => {}
                "panic" => resume_unwind(Box::new("on purpose")),
                // The jeopardy is over before the grace period is.
                "jeopardy" => pending().await,
                _ => term.ending().cancelled().await,
            }
        };
        let running = tokio::spawn(election.clone().run("", shutdown.clone(), work));
        until("it leads", async || election.term().is_some()).await;
        let term = election.term().unwrap();

        match reason {
            "shutdown" => shutdown.cancel(),
            "step_down" => assert!(election.step_down().await?),
            "priority" => drop(tokio::spawn(other.priority(1).run("", shutdown.clone(), |_| pending()))),
            "jeopardy" => {
                etcd.disconnect(&session);
                soon("renewals fail", term.ending().cancelled()).await;
                sleep(TTL / 100).await;
                etcd.reconnect(&session);
            }
            "transfer" => {
                let _ticket = other.enqueue("").await?;
                term.transfer_to("other").await?;
            }
            _ => {}
        }
        until(reason, async || log.written().contains("resigned")).await;
        let written = log.written();
        let line = written.lines().find(|line| line.contains("resigned")).unwrap();
        assert!(line.contains(&format!("\"{reason}\"")), "{line}");
        running.abort();
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_first_reason_counts() -> TestResult {
    for reasons in [
        ["jeopardy", "shutdown"],
        ["shutdown", "jeopardy"],
        ["jeopardy", "transfer"],
        ["shutdown", "transfer"],
        ["transfer", "shutdown"],
    ] {
        let (log, _listening) = Log::of_thread();
        let etcd = FakeEtcd::new();
        let session = etcd.session(TTL).await?;
        let election = session.election("office").grace(2 * TTL);
        let other = Session::builder(etcd.client().await?).identity("other").open().await?.election("office");
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(election.clone().run("", shutdown.clone(), |_| pending()));
        until("it leads", async || election.term().is_some()).await;
        let term = election.term().unwrap();
        let _ticket = other.enqueue("").await?;

        for reason in reasons {
            match reason {
                "shutdown" => shutdown.cancel(),
                "transfer" => term.transfer_to("other").await?,
                _ => {
                    etcd.disconnect(&session);
                    session.health().wait_for(|health| !health.is_safe()).await?;
                    etcd.reconnect(&session);
                    session.health().wait_for(tenure::Health::is_safe).await?;
                }
            }
        }
        term.lost().await;
        until("it resigns", async || log.written().contains("resigned")).await;
        let written = log.written();
        let line = written.lines().find(|line| line.contains("resigned")).unwrap();
        assert!(line.contains(&format!("\"{}\"", reasons[0])), "{reasons:?}: {line}");
        running.abort();
    }
    Ok(())
}
