//! Trouble ends with a stall of a distant etcd, also while callers keep coming.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tenure::Session;

use crate::common::proxy::Mode;
use crate::common::web_proxy::Program;
use crate::common::{TestResult, World};
use crate::steady::{CALLS, Call, stall};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    OwnClient,
    BuiltIn,
    /// nginx may spread requests, so the built-in connection hedges them.
    BehindNginx,
}

#[tokio::test]
#[ignore = "measures time"]
async fn steady_callers_succeed_again_after_a_stall() -> TestResult {
    let _machine = crate::whole_machine().await;
    let mut table = Vec::new();
    for (way, calls, round_trip, rate) in [
        (Way::OwnClient, &CALLS[..], 200, 40),
        (Way::OwnClient, &[Call::TryLockFor], 100, 120),
        (Way::BuiltIn, &CALLS, 200, 40),
        (Way::BehindNginx, &[Call::TryLockFor], 100, 120),
    ] {
        let world = World::start().await?;
        let detour = world.detour()?;
        let proxy = match way {
            Way::BehindNginx if Program::Nginx.is_missing() => continue,
            Way::BehindNginx => Some(Program::Nginx.before(&detour.endpoint).await?),
            Way::OwnClient | Way::BuiltIn => None,
        };
        let open = async |_| -> TestResult<Session> {
            Ok(match &proxy {
                Some(proxy) => Session::connect([&proxy.endpoint]).await?,
                None if way == Way::OwnClient => Session::open(detour.client().await?).await?,
                None => detour.builder().open().await?,
            })
        };
        detour.link.set(Mode::LateAnswers(Duration::from_millis(round_trip)));
        let sessions = try_join_all(calls.iter().map(open)).await?;
        let calling = join_all(calls.iter().zip(&sessions).map(|(call, session)| call.late_failures(session, rate)));
        let stalling = stall(|| world.etcd.pause(0).unwrap(), || world.etcd.resume(0).unwrap());
        let (failures, ()) = tokio::join!(calling, stalling);
        table.extend(calls.iter().zip(failures).map(|(call, failures)| (way, *call, rate, failures)));
    }
    assert!(table.iter().all(|(.., failures)| *failures == 0), "{table:?}");
    Ok(())
}
