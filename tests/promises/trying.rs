//! The rows for tries: `None` means that somebody else was in the way, and an error that etcd did not say.

use std::time::Duration;

use tenure::Error;
use tokio::time::{sleep, timeout};

use crate::calls::Call;
use crate::common::soon;
use crate::stage::{Options, Order, ROUND_TRIP, SECOND, Stage, TTL, USUAL, in_memory};

const IMPATIENT: Options = Options { limit: Duration::ZERO, ..USUAL };

fn without_try(call: &Call) -> Option<&'static str> {
    (!call.name.contains("::try_") || call.name.ends_with("try_run")).then_some("it is no try")
}

async fn answer(stage: &Stage) -> String {
    stage.order(Order::Return);
    format!("{:?}", soon("it returns", (stage.call.start)(stage.caller.clone())).await)
}

#[test]
fn a_try_returns_none_if_another_replica_holds() {
    let exception = |call: &Call| without_try(call).or(call.name.contains("read").then_some("readers share"));
    in_memory(exception, async |call| {
        let stage = Stage::new(call, IMPATIENT).await;
        let _holding = stage.rival().await.start();
        sleep(SECOND).await;
        assert_eq!(answer(&stage).await, "Ok(None)");
    });
}

/// The same call was dropped a moment ago, or its guard was. Its key is still there.
#[test]
fn a_try_succeeds_if_only_an_abandoned_key_of_its_session_is_in_the_way() {
    in_memory(without_try, async |call| {
        for halves in 0..8 {
            let stage = Stage::new(call, IMPATIENT).await;
            stage.fake().jitter(ROUND_TRIP / 4, halves.into());
            drop(timeout(halves * ROUND_TRIP / 2, (call.start)(stage.caller.clone())).await);
            let answer = answer(&stage).await;
            assert!(answer.starts_with("Ok(Some("), "{}: {answer} after {halves} half round trips", call.name);
        }
    });
}

#[test]
fn a_try_fails_if_etcd_does_not_answer() {
    in_memory(without_try, async |call| {
        let stage = Stage::new(call, IMPATIENT).await;
        stage.fake().freeze();
        let returned = stage.within(TTL, "it returns", stage.start()).await.unwrap();
        assert!(matches!(returned, Err(Error::Unknown | Error::Etcd { .. })), "{returned:?}");
    });
}
