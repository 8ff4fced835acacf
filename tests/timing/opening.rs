//! A session without patience does not wait for an etcd that is down.

use std::time::{Duration, Instant};

use crate::common::{TestResult, World};
use tenure::Error;

#[tokio::test]
#[ignore = "measures time"]
async fn an_impatient_opening_fails_within_two_seconds() -> TestResult {
    let _machine = crate::whole_machine().await;
    let world = World::start().await?;
    world.etcd.kill(0)?;
    let begun = Instant::now();
    let impatient = world.builder().patience(Duration::ZERO).open().await;
    assert!(matches!(impatient, Err(Error::Etcd { .. })), "{impatient:?}");
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
    Ok(())
}
