//! The rows for all calls: they return, they keep their limits, and they take any argument.

use std::assert_matches;
use std::time::Duration;

use tenure::Error;
use tenure::testing::FakeEtcd;
use tokio::time::{Instant, sleep, timeout};

use crate::calls::{Call, Kind};
use crate::common::{short, soon};
use crate::stage::{Options, Order, ROUND_TRIP, Running, SECOND, Stage, TTL, USUAL, in_memory};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    None,
    /// Another replica has made the same call before.
    Rival,
    Hanging,
    Full,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Close,
    Shutdown,
}

/// Lets `trouble` begin after each round trip of the call in turn, and then ends the call.
async fn returns_at_any_moment(call: &'static Call, end: End) {
    // The pauses between the runs of the work have grown long by then.
    let late = call.has_shutdown().then_some(3 * TTL);
    let round_trips = if call.has_shutdown() { 20 } else { 8 };
    let step = match end {
        End::Close if short() => 4,
        End::Shutdown if short() => 2,
        _ => 1,
    };
    for trouble in [Trouble::None, Trouble::Rival, Trouble::Hanging, Trouble::Full] {
        let early = (0..round_trips).step_by(step).map(|round_trip| round_trip * ROUND_TRIP + ROUND_TRIP / 4);
        for moment in early.chain(late) {
            let stage = Stage::new(call, USUAL).await;
            let _rival = if trouble == Trouble::Rival { Some(start_rival(&stage).await) } else { None };
            stage.order(Order::Return);
            let running = stage.start();
            sleep(moment).await;
            if running.is_finished() {
                break;
            }
            let limit = cause(trouble, stage.fake()).await;
            match end {
                End::Close => drop(timeout(Duration::ZERO, stage.caller.session.close()).await),
                End::Shutdown => stage.caller.shutdown.cancel(),
            }
            let what = format!("it returns ({trouble:?} after {moment:?})");
            let returned = stage.within(limit, &what, running).await.unwrap();
            assert!(matches!(end, End::Close) || returned.is_ok(), "{what}: {returned:?}");
        }
    }
}

async fn start_rival(stage: &Stage) -> Running {
    let running = stage.rival().await.start();
    sleep(SECOND).await;
    running
}

/// Returns when the call has run into the trouble, with the time that the call may take from then on.
async fn cause(trouble: Trouble, etcd: &FakeEtcd) -> Duration {
    match trouble {
        Trouble::None | Trouble::Rival => return SECOND,
        Trouble::Hanging => etcd.freeze(),
        Trouble::Full => {
            for _ in 0..1_000 {
                etcd.fail_next(8, "etcdserver: mvcc: database space exceeded");
            }
        }
    }
    sleep(SECOND).await;
    TTL
}

#[test]
fn every_call_returns_after_close() {
    let exception = |call: &Call| (call.name == "Viewer::observe").then_some("it has no session");
    in_memory(exception, async |call| returns_at_any_moment(call, End::Close).await);
}

#[test]
fn every_call_returns_after_its_shutdown() {
    let exception = |call: &Call| (!call.has_shutdown()).then_some("it has no shutdown token");
    in_memory(exception, async |call| returns_at_any_moment(call, End::Shutdown).await);
}

fn without_limit(call: &Call) -> Option<&'static str> {
    (!call.has_limit()).then_some("it has no limit")
}

#[test]
fn a_call_succeeds_if_etcd_comes_back_within_its_limit() {
    in_memory(without_limit, async |call| {
        type Fault = fn(&FakeEtcd);
        let faults: [(Fault, Fault); 2] = [(FakeEtcd::kill, FakeEtcd::restart), (FakeEtcd::freeze, FakeEtcd::resume)];
        for (begin, end) in faults {
            // The lease survives the first outage, and not the second.
            for outage in [8 * SECOND, 2 * TTL] {
                let stage = Stage::new(call, USUAL).await;
                stage.order(Order::Return);
                begin(stage.fake());
                let running = stage.start();
                sleep(outage).await;
                end(stage.fake());
                let returned = soon("it returns", running).await.unwrap();
                assert!(returned.is_ok(), "{}: {returned:?} after {outage:?}", call.name);
            }
        }
    });
}

#[test]
fn a_call_fails_at_its_limit_if_etcd_stays_away() {
    in_memory(without_limit, async |call| {
        let stage = Stage::new(call, USUAL).await;
        stage.fake().kill();
        let begun = Instant::now();
        let returned = stage.within(USUAL.limit + 2 * ROUND_TRIP, "it returns", stage.start()).await.unwrap();
        assert_matches!(returned, Err(Error::Unknown | Error::Etcd { .. }));
        assert!(begun.elapsed() >= USUAL.limit);
    });
}

#[test]
fn the_wait_for_an_answer_counts_towards_the_limit() {
    const LIMIT: Duration = Duration::from_secs(3);
    in_memory(without_limit, async |call| {
        let stage = Stage::new(call, Options { limit: LIMIT, ..USUAL }).await;
        let _rival = start_rival(&stage).await;
        // Readers do not wait for each other.
        let _writer = match call.name.contains("read") {
            true => Some(stage.rival().await.caller.rwlock().enqueue_write().await.unwrap()),
            false => None,
        };
        stage.fake().freeze();
        let begun = Instant::now();
        let running = stage.start();
        sleep(LIMIT - SECOND).await;
        stage.fake().resume();
        let returned = stage.within(SECOND + ROUND_TRIP, "it returns", running).await.unwrap();
        assert_matches!(returned, Err(Error::NotFree { .. }));
        assert!(begun.elapsed() >= LIMIT);
    });
}

#[test]
fn a_stream_that_has_ended_may_be_polled_again() {
    let exception = |call: &Call| (call.kind != Kind::Stream).then_some("it returns no stream");
    in_memory(exception, async |call| {
        let stage = Stage::new(call, USUAL).await;
        if call.name == "Viewer::observe" {
            sleep(SECOND).await;
            stage.fake().fail_next(7, "etcdserver: permission denied");
        }
        let running = stage.start();
        sleep(SECOND).await;
        stage.caller.session.close().await.unwrap();
        soon("it ends", running).await.unwrap().unwrap();
    });
}

#[test]
fn an_extreme_argument_works_or_is_refused_at_once() {
    let exception = |call: &Call| {
        let counts = ["Semaphore::", "NumberPool::", "Partitions::", "Schedule::"];
        let takes_some =
            call.has_limit() || call.has_shutdown() || counts.iter().any(|owner| call.name.starts_with(owner));
        (!takes_some).then_some("it takes no count, period or limit")
    };
    let extremes = [
        Options { limit: Duration::ZERO, period: Duration::ZERO, ..USUAL },
        Options { limit: Duration::from_nanos(1), period: Duration::from_nanos(1), ..USUAL },
        Options { limit: Duration::MAX, period: Duration::MAX, ..USUAL },
        Options { period: Duration::from_millis(1), grace: Duration::MAX, ..USUAL },
        Options { count: 0, ..USUAL },
        Options { count: u32::MAX, ..USUAL },
    ];
    in_memory(exception, async |call| {
        for options in extremes {
            let stage = Stage::new(call, options).await;
            stage.order(Order::Return);
            let begun = Instant::now();
            tokio::select! {
                returned = stage.start() => match returned.unwrap() {
                    Ok(returned) => assert_ne!(format!("{returned:?}"), "None", "{options:?}"),
                    Err(Error::InvalidOption { .. }) => assert_eq!(begun.elapsed(), Duration::ZERO),
                    Err(error) => panic!("{options:?}: {error}"),
                },
                _ = stage.run(0), if call.has_shutdown() => {}
                () = sleep(TTL) => panic!("{options:?}: nothing happens"),
            }
        }
    });
}
