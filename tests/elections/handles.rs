//! Which terms a handle answers for.

use std::future::pending;

use crate::common::{TestResult, World, equals, on_both, soon, until};
use tenure::Role;
use tokio_util::sync::CancellationToken;

/// A request handler has the session, and asks it for the election.
#[tokio::test]
async fn a_handle_that_runs_nothing_answers_for_the_run_of_its_session() -> TestResult {
    on_both(async |world: &World| {
        let (session, other) = (world.session().await?, world.session().await?);
        let early = session.election("office").role();
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(session.election("office").run("", shutdown.clone(), |_| pending()));
        let role = soon("it leads", early.wait_for(|role| matches!(role, Role::Leading(_)))).await?;

        let token = session.election("office").term().ok_or("it leads")?.token();
        assert_eq!(role, Role::Leading(token));
        let mut late = session.election("office").role();
        assert_eq!(late.get(), role);
        assert_eq!(late.next().await, Some(role), "a loop that begins after the election learns of it");
        assert!(session.election("another").term().is_none() && other.election("office").term().is_none());

        let mut next = other.election("office").enqueue("").await?;
        assert!(session.election("office").step_down().await?);
        let next = soon("the next one leads", next.granted()).await?;
        assert!(session.election("office").term().is_none() && !session.election("office").step_down().await?);
        soon("it follows", late.wait_for(|role| matches!(role, Role::Following(Some(_))))).await?;
        shutdown.cancel();
        running.await??;
        Ok(next.resign().await?)
    })
    .await
}

#[tokio::test]
async fn of_two_candidates_in_one_session_only_one_leads() -> TestResult {
    on_both(async |world: &World| {
        let session = world.session().await?;
        let (first, second) = (session.election("office"), session.election("office"));
        let shutdown = CancellationToken::new();
        let leading = tokio::spawn(first.clone().run("", shutdown.clone(), |_| pending()));
        until("it leads", async || first.term().is_some()).await;
        let role = second.role();

        let waiting = tokio::spawn(second.clone().try_run("", shutdown.clone(), |_| pending::<Result<(), ()>>()));
        // Its task has not been polled yet.
        assert!(second.term().is_none());
        assert_eq!(role.get(), Role::Unknown);
        equals("candidates", 2, async || world.keys("office/").await.len()).await;
        assert!(!second.step_down().await? && first.term().is_some());
        assert_eq!(role.get(), Role::Unknown);

        assert!(first.step_down().await?);
        soon("the second leads", role.wait_for(|role| matches!(role, Role::Leading(_)))).await?;
        assert!(first.term().is_none());
        let token = second.term().ok_or("it leads")?.token();
        assert_eq!(session.election("office").term().map(|term| term.token()), Some(token));
        shutdown.cancel();
        leading.await??;
        assert_eq!(waiting.await??, Ok(()));
        Ok(())
    })
    .await
}
