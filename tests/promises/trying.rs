//! The rows for tries: `NotFree` means that somebody else was in the way, and another error that etcd did not say.

use std::assert_matches;
use std::time::Duration;

use tenure::Error;
use tokio::time::{sleep, timeout};

use crate::calls::{Call, Returned};
use crate::common::soon;
use crate::stage::{Options, Order, ROUND_TRIP, SECOND, Stage, TTL, USUAL, in_memory};

const IMPATIENT: Options = Options { limit: Duration::ZERO, ..USUAL };

fn without_try(call: &Call) -> Option<&'static str> {
    (!call.name.contains("::try_") || call.name.ends_with("try_run")).then_some("it is no try")
}

async fn answer(stage: &Stage) -> Returned {
    stage.order(Order::Return);
    soon("it returns", (stage.call.start)(stage.caller.clone())).await
}

/// With `Ok(None)`, the code after a plain `?` would run beside the holder.
#[test]
fn a_try_fails_with_the_name_if_another_replica_holds() {
    in_memory(without_try, async |call| {
        let stage = Stage::new(call, IMPATIENT).await;
        let rival = stage.rival().await;
        let _writer =
            if call.name.contains("read") { Some(rival.caller.rwlock().write().await.unwrap()) } else { None };
        let _holding = rival.start();
        sleep(SECOND).await;
        let error = answer(&stage).await.expect_err("the lock is not free");
        assert_matches!(&error, Error::NotFree { name, .. } if *name == stage.caller.name);
        assert_eq!(error.to_string(), format!("the lock {:?} is not free", stage.caller.name));
        assert!(!error.is_transient());
    });
}

/// Nobody will release that key, so a caller must not skip its work as if the lock were busy.
#[test]
fn a_try_fails_with_the_key_if_one_without_a_lease_is_in_the_way() {
    in_memory(without_try, async |call| {
        for limit in [Duration::ZERO, 3 * SECOND] {
            let stage = Stage::new(call, Options { limit, ..USUAL }).await;
            let stray = format!("{}/data", stage.caller.name);
            stage.client.clone().put(stray.as_str(), "", None).await.unwrap();
            let error = answer(&stage).await.expect_err("the lock is blocked");
            assert_matches!(&error, Error::KeyTaken { key, lease: 0, .. } if *key == stray);
        }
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
            assert!(answer.is_ok(), "{}: {answer:?} after {halves} half round trips", call.name);
        }
    });
}

#[test]
fn a_try_fails_if_etcd_does_not_answer() {
    in_memory(without_try, async |call| {
        let stage = Stage::new(call, IMPATIENT).await;
        stage.fake().freeze();
        let returned = stage.within(TTL, "it returns", stage.start()).await.unwrap();
        assert_matches!(returned, Err(Error::Unknown | Error::Etcd { .. }));
    });
}
