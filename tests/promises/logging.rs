//! The rows for the log. A call that was spawned can tell nobody else what has become of it.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::sleep;
use tonic::Code;

use crate::calls::{Call, Kind};
use crate::common::log::Log;
use crate::common::soon;
use crate::stage::{Options, Order, ROUND_TRIP, SECOND, Stage, TTL, USUAL, in_memory};
use crate::working::without_shutdown;

/// Returns how many lines have this level. Each must have the name.
fn count(log: &Log, level: &str, call: &Call) -> usize {
    let log = log.written();
    let lines: Vec<_> = log.lines().filter(|line| line.contains(level)).collect();
    assert!(lines.iter().all(|line| line.contains(call.name)), "{log}");
    lines.len()
}

/// etcd refuses everything from some moment on.
#[test]
fn an_error_that_ends_a_call_is_logged_once() {
    in_memory(without_shutdown, async |call| {
        for round_trips in 0..16 {
            let (log, _logging) = Log::of_thread();
            let stage = Stage::new(call, USUAL).await;
            stage.order(Order::Return);
            let running = stage.start();
            sleep(round_trips * ROUND_TRIP).await;
            for _ in 0..100 {
                stage.fake().fail_next(Code::PermissionDenied.into(), "etcdserver: permission denied");
            }
            sleep(SECOND).await;
            let has_failed = running.is_finished() && running.await.unwrap().is_err();
            assert!(has_failed || round_trips > 0);
            assert_eq!(count(&log, "ERROR", call), usize::from(has_failed), "{}", log.written());
        }
    });
}

#[test]
fn a_wrong_argument_is_logged_once() {
    let exception = |call: &Call| (!matches!(call.name, "Once::every" | "Partitions::run")).then_some("it has none");
    in_memory(exception, async |call| {
        let (log, _logging) = Log::of_thread();
        let stage = Stage::new(call, Options { count: 0, period: Duration::ZERO, ..USUAL }).await;
        soon("it returns", stage.start()).await.unwrap().unwrap_err();
        assert_eq!(count(&log, "ERROR", call), 1);
    });
}

#[test]
fn work_that_ends_a_leader_is_logged_once() {
    in_memory(
        |call| (call.kind != Kind::TryLeader).then_some("its work cannot end it in both ways"),
        async |call| {
            let (log, _logging) = Log::of_thread();
            let stage = Stage::new(call, USUAL).await;
            soon("it returns", stage.start_work(Order::Panic).await).await.unwrap().unwrap_err();
            assert_eq!(count(&log, "ERROR", call), 1);
            let failing = stage.caller.election.clone().try_run("", Default::default(), async |_| Err(()));
            soon("it returns", failing).await.unwrap().unwrap_err();
            assert_eq!(count(&log, "ERROR", call), 2);
        },
    );
}

#[test]
fn a_shutdown_or_close_logs_no_error() {
    in_memory(without_shutdown, async |call| {
        for (round_trips, closes) in (0..16).flat_map(|round_trips| [(round_trips, false), (round_trips, true)]) {
            for order in [Order::Wait, Order::Return] {
                let (log, _logging) = Log::of_thread();
                let stage = Stage::new(call, USUAL).await;
                stage.order(order);
                let running = stage.start();
                sleep(round_trips * ROUND_TRIP).await;
                if closes {
                    stage.caller.session.close().await.unwrap();
                } else {
                    stage.caller.shutdown.cancel();
                }
                let _ = soon("it returns", running).await.unwrap();
                assert_eq!(count(&log, "ERROR", call), 0, "{}", log.written());
            }
        }
    });
}

#[test]
fn work_that_fails_because_of_a_shutdown_or_close_logs_no_error() {
    let exception = |call: &Call| (call.kind != Kind::TryLeader).then_some("an error of its work does not end it");
    in_memory(exception, async |call| {
        for closes in [false, true] {
            let (log, _logging) = Log::of_thread();
            let stage = Stage::new(call, USUAL).await;
            let caller = &stage.caller;
            let failing = caller.election.clone().try_run("", caller.shutdown.clone(), |_| async {
                if closes {
                    assert!(caller.session.close().now_or_never().is_none(), "it waits for the work");
                } else {
                    caller.shutdown.cancel();
                }
                Err(())
            });
            soon("it returns", failing).await.unwrap().unwrap_err();
            assert_eq!(count(&log, "ERROR", call), 0, "{}", log.written());
        }
    });
}

#[test]
fn a_standby_logs_its_campaign_once() {
    let exception = |call: &Call| match call.name.strip_prefix("Election::") {
        Some("run" | "try_run" | "campaign" | "try_campaign_for" | "enqueue") => None,
        _ => Some("it waits for no leadership"),
    };
    in_memory(exception, async |call| {
        let stage = Stage::new(call, USUAL).await;
        let _term = stage.rival().await.caller.election.campaign("").await.unwrap();
        let (log, _logging) = Log::of_thread();
        let _running = stage.start();
        sleep(2 * TTL).await;
        assert_eq!(count(&log, "INFO", call), 1);
    });
}
