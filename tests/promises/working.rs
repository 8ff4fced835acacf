//! The rows for calls that run work under a hold.

use std::assert_matches;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join;
use tenure::{Error, Health, Loss};
use tokio::time::{Instant, advance, sleep, timeout};

use crate::calls::{Call, Kind};
use crate::common::{soon, until};
use crate::stage::{OUTPUT, Options, Order, Run, SECOND, Stage, TTL, USUAL, everywhere, in_memory};

const GRACEFUL: Options = Options { grace: SECOND, ..USUAL };

const SHARED: Options = Options { count: 2, ..GRACEFUL };

/// Shows that work was not dropped because its grace period was over.
const PATIENT: Options = Options { grace: Duration::MAX, ..USUAL };

pub(crate) fn without_work(call: &Call) -> Option<&'static str> {
    (!call.runs_work()).then_some("it runs no work")
}

pub(crate) fn without_shutdown(call: &Call) -> Option<&'static str> {
    without_work(call).or((!call.has_shutdown()).then_some("it has no shutdown token"))
}

pub(crate) fn without_ending(call: &Call) -> Option<&'static str> {
    without_work(call).or((!call.has_ending()).then_some("its work gets no `ending`, and runs until the hold is lost"))
}

fn without_output(call: &Call) -> Option<&'static str> {
    match call.kind {
        Kind::With | Kind::TryLeader => None,
        Kind::Guarded => Some("it releases nothing"),
        _ => without_work(call).or(Some("it returns no output of its work")),
    }
}

#[test]
fn work_begins_only_when_renewals_are_acknowledged() {
    let exception = |call: &Call| without_work(call).or((call.kind == Kind::Guarded).then_some("its caller decides"));
    in_memory(exception, async |call| {
        // No request passes while renewals fail. So the call is held back before the poll that would begin the work.
        let rehearsal = Stage::new(call, USUAL).await;
        let mut calling = (call.start)(rehearsal.caller.clone());
        let mut polls = 0;
        let counting = poll_fn(|context| {
            polls += 1;
            assert!(calling.as_mut().poll(context).is_pending());
            if rehearsal.runs() > 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        soon("the work begins", counting).await;

        let stage = Stage::new(call, USUAL).await;
        let mut calling = (call.start)(stage.caller.clone());
        let mut left = polls - 1;
        let preparing = poll_fn(|context| {
            left -= 1;
            assert!(calling.as_mut().poll(context).is_pending());
            if left == 0 { Poll::Ready(()) } else { Poll::Pending }
        });
        preparing.await;
        sleep(SECOND).await;
        stage.fake().disconnect(&stage.caller.session);
        stage.caller.session.health().wait_for(|health| matches!(health, Health::Jeopardy(_))).await.unwrap();
        assert!((&mut calling).now_or_never().is_none());
        assert_eq!(stage.runs(), 0);
        let keys = stage.keys().await;

        stage.fake().reconnect(&stage.caller.session);
        tokio::select! {
            returned = calling => panic!("{returned:?}"),
            _ = stage.run(0) => {}
        }
        assert_eq!(stage.keys().await, keys, "it is the same hold");
    });
}

async fn loses_its_key(stage: Stage, order: Order) {
    let running = stage.start_work(order).await;
    let run = stage.run(0).await;
    for key in stage.keys().await {
        stage.client.clone().delete(key, None).await.unwrap();
    }
    stage.within(SECOND, "the work is dropped", run.over.cancelled()).await;
    assert_eq!(run.ending.is_cancelled(), stage.call.has_ending());
    if stage.call.has_shutdown() {
        stage.run(1).await;
    } else {
        let returned = soon("it returns", running).await.unwrap();
        assert_matches!(returned, Err(Error::Lost(Loss::Deleted)));
    }
}

async fn reaches_its_deadline(stage: Stage, order: Order) {
    let _running = stage.start_work(order).await;
    stage.fake().freeze();
    stage.within(TTL, "the work is dropped", stage.run(0).await.over.cancelled()).await;
    assert!(stage.caller.session.deadline().has_passed());
}

#[test]
fn work_is_dropped_at_once_if_its_key_is_deleted() {
    everywhere(without_work, PATIENT, async |stage| loses_its_key(stage, Order::Wait).await);
}

#[test]
fn work_is_dropped_at_the_deadline() {
    in_memory(without_work, async |call| reaches_its_deadline(Stage::new(call, PATIENT).await, Order::Wait).await);
}

/// Checks what follows once the work has to end.
async fn ends_after_the_grace_period(stage: &Stage, run: Run, since: Instant) {
    if stage.call.has_ending() {
        stage.within(SECOND / 2, "`ending` fires", run.ending.cancelled()).await;
    }
    stage.within(GRACEFUL.grace + SECOND / 2, "the work is dropped", run.over.cancelled()).await;
    assert!(since.elapsed() >= GRACEFUL.grace);
}

async fn is_shut_down(stage: Stage, order: Order) {
    let running = stage.start_work(order).await;
    let since = Instant::now();
    stage.caller.shutdown.cancel();
    ends_after_the_grace_period(&stage, stage.run(0).await, since).await;
    stage.within(SECOND, "it returns", running).await.unwrap().unwrap();
    until("the hold is released", async || stage.keys().await.is_empty()).await;
}

async fn is_in_jeopardy(stage: Stage, order: Order) {
    let _running = stage.start_work(order).await;
    stage.fake().freeze();
    let since = Instant::now();
    stage.caller.session.health().wait_for(|health| !health.is_safe()).await.unwrap();
    let run = stage.run(0).await;
    assert!(!run.over.is_cancelled());
    ends_after_the_grace_period(&stage, run, since).await;
}

async fn has_to_move(stage: Stage, order: Order) {
    let _running = stage.start_work(order).await;
    let since = Instant::now();
    let rival = stage.rival().await;
    let _waiting = rival.start();
    let moves = async {
        let ends = async |index| {
            let run = stage.run(index).await;
            run.ending.cancelled().await;
            run
        };
        let run = tokio::select! {
            run = ends(0) => run,
            run = ends(1) => run,
        };
        ends_after_the_grace_period(&stage, run, since).await;
        rival.run(0).await;
    };
    // One of two partitions moves by itself, and there is no leader that could step down.
    let (stepped_down, ()) = soon("it moves", join(stage.caller.election.step_down(), moves)).await;
    assert_eq!(stepped_down.unwrap(), stage.call.kind != Kind::Partitions);
}

pub(crate) fn without_moves(call: &Call) -> Option<&'static str> {
    without_ending(call).or((call.kind == Kind::Schedule).then_some("a slot never moves"))
}

#[test]
fn at_shutdown_work_ends_after_the_grace_period() {
    everywhere(without_shutdown, GRACEFUL, async |stage| is_shut_down(stage, Order::Wait).await);
}

#[test]
fn in_jeopardy_work_ends_after_the_grace_period() {
    in_memory(without_ending, async |call| is_in_jeopardy(Stage::new(call, GRACEFUL).await, Order::Wait).await);
}

#[test]
fn if_the_hold_has_to_move_work_ends_after_the_grace_period() {
    everywhere(without_moves, SHARED, async |stage| has_to_move(stage, Order::Wait).await);
}

/// Returns each run of the work, once it has got its order.
async fn obeying(stage: &Stage) -> Vec<Run> {
    let mut runs = Vec::new();
    for index in 0..if stage.call.kind == Kind::Partitions { stage.caller.count() } else { 1 } {
        let run = stage.run(index as usize).await;
        run.obeys.cancelled().await;
        runs.push(run);
    }
    runs
}

/// Returns how many of these runs have noted their end before they were dropped.
async fn noted(runs: &[Run]) -> usize {
    for run in runs {
        soon("the work is dropped", run.over.cancelled()).await;
    }
    runs.iter().filter(|run| run.has_noted.is_cancelled()).count()
}

async fn notes_the_shutdown(stage: Stage) {
    let running = stage.start_work(Order::NoteTheEnd).await;
    let runs = obeying(&stage).await;
    stage.caller.shutdown.cancel();
    assert_eq!(noted(&runs).await, runs.len());
    stage.within(SECOND, "it returns", running).await.unwrap().unwrap();
}

/// On a paused clock, no time passes in between.
#[test]
fn without_a_grace_period_work_is_polled_once_more() {
    everywhere(without_shutdown, USUAL, notes_the_shutdown);
    // Each partition uses up the budget that the next one needs.
    in_memory(without_shutdown, async |call| {
        notes_the_shutdown(Stage::new(call, Options { count: 5, ..USUAL }).await).await;
    });
    in_memory(without_ending, async |call| {
        let stage = Stage::new(call, USUAL).await;
        let _running = stage.start_work(Order::NoteTheEnd).await;
        let runs = obeying(&stage).await;
        stage.fake().freeze();
        assert_eq!(noted(&runs).await, 1, "in jeopardy");
    });
}

/// Each turn takes a round trip, so one for each would take a second.
#[test]
fn busy_partitions_do_not_add_up_their_last_turns() {
    let exception = |call: &Call| (call.kind != Kind::Partitions).then_some("its work takes no turns");
    in_memory(exception, async |call| {
        let stage = Stage::new(call, Options { count: 50, ..USUAL }).await;
        let _running = stage.start();
        stage.run(49).await;
        stage.order(Order::BeBusy);
        let runs = obeying(&stage).await;
        stage.caller.shutdown.cancel();
        stage.within(SECOND / 2, "all work is dropped", noted(&runs)).await;
    });
}

#[test]
fn after_a_loss_work_is_not_polled_again() {
    everywhere(without_ending, USUAL, async |stage| {
        let _running = stage.start_work(Order::NoteTheEnd).await;
        let runs = obeying(&stage).await;
        for key in stage.keys().await {
            stage.client.clone().delete(key, None).await.unwrap();
        }
        assert_eq!(noted(&runs).await, 0);
    });
    in_memory(without_shutdown, async |call| {
        let stage = Stage::new(call, USUAL).await;
        let _running = stage.start_work(Order::NoteTheEnd).await;
        let runs = obeying(&stage).await;
        // As in a process that was frozen: the deadline has passed when the call sees the shutdown.
        advance(TTL).now_or_never();
        stage.caller.shutdown.cancel();
        assert_eq!(noted(&runs).await, 0);
    });
}

#[test]
fn busy_work_ends_like_any_other() {
    in_memory(without_work, async |call| {
        loses_its_key(Stage::new(call, PATIENT).await, Order::BeBusy).await;
        reaches_its_deadline(Stage::new(call, PATIENT).await, Order::BeBusy).await;
        if without_shutdown(call).is_none() {
            is_shut_down(Stage::new(call, GRACEFUL).await, Order::BeBusy).await;
        }
        if without_ending(call).is_none() {
            is_in_jeopardy(Stage::new(call, GRACEFUL).await, Order::BeBusy).await;
        }
        if without_moves(call).is_none() {
            has_to_move(Stage::new(call, SHARED).await, Order::BeBusy).await;
        }
    });
}

#[test]
fn a_panic_releases_the_hold_and_ends_only_the_work() {
    everywhere(without_work, USUAL, async |stage| {
        let running = stage.start_work(Order::Wait).await;
        let held = stage.keys().await;
        stage.order(Order::Panic);
        match stage.call.kind {
            Kind::Every | Kind::Schedule | Kind::Leader | Kind::Partitions => {
                stage.run(1).await;
                return assert!(!running.is_finished());
            }
            Kind::TryLeader => {
                let returned = soon("it returns", running).await.unwrap();
                assert_matches!(&returned, Err(Error::Panicked { message, .. }) if message == OUTPUT);
            }
            _ => {
                let panic = soon("it panics", running).await.unwrap_err().into_panic();
                assert_eq!(panic.downcast_ref::<String>().unwrap(), OUTPUT);
            }
        }
        until("the hold is released", async || !stage.keys().await.contains(&held[0])).await;
    });
}

#[test]
fn finished_work_returns_its_output_although_etcd_confirms_nothing() {
    in_memory(without_output, async |call| {
        for is_closed in [false, true] {
            let stage = Stage::new(call, USUAL).await;
            let running = stage.start_work(Order::Return).await;
            stage.fake().freeze();
            if is_closed {
                sleep(SECOND).await;
                let _ = timeout(SECOND, stage.caller.session.close()).await;
            }
            let returned = format!("{:?}", stage.within(TTL, "it returns", running).await.unwrap().unwrap());
            assert!(returned.contains(if call.kind == Kind::With { OUTPUT } else { "Ok(())" }), "{returned}");
        }
    });
}

#[test]
fn finished_work_fails_if_etcd_says_that_its_hold_had_ended() {
    in_memory(without_output, async |call| {
        let stage = Stage::new(call, USUAL).await;
        let running = stage.start_work(Order::Wait).await;
        assert!(stage.fake().delete(stage.keys().await.remove(0)));
        stage.order(Order::Return);
        let returned = soon("it returns", running).await.unwrap();
        assert_matches!(returned, Err(Error::Lost(Loss::Deleted)));
    });
}

#[test]
fn work_that_was_told_to_end_has_not_succeeded() {
    let exception = |call: &Call| {
        let has_result = matches!(call.kind, Kind::Schedule | Kind::TryLeader);
        without_ending(call).or((!has_result).then_some("its work has no result"))
    };
    everywhere(exception, PATIENT, async |stage| {
        let running = stage.start_work(Order::ReturnAtEnding).await;
        if stage.call.kind == Kind::TryLeader {
            assert!(stage.caller.election.step_down().await.unwrap());
            stage.run(1).await;
        } else {
            stage.caller.shutdown.cancel();
            soon("it returns", running).await.unwrap().unwrap();
            let _again = stage.rival().await.start_work(Order::Wait).await;
        }
    });
}
