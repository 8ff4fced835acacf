//! Trouble ends with a stall of a distant etcd, also while callers keep coming.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tenure::Session;

use crate::common::proxy::Mode;
use crate::common::web_proxy::{LISTEN, Program, WebProxy};
use crate::common::{TestResult, World};
use crate::steady::{CALLS, Call, stall};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    OwnClient,
    BuiltIn,
    /// nginx may spread requests, so the built-in connection hedges them.
    BehindNginx,
}

/// Makes the stall the only fault. By default, nginx adds two, and on a busy machine the recovery then takes longer:
///
/// - It connects anew for each request. The detour serves these connections on the thread of the session.
/// - It sends GOAWAY after 1,000 requests. If that refuses rewrites of the session key, they wait for another pause.
async fn nginx_that_keeps_connections(member: &str) -> TestResult<WebProxy> {
    // One connection for each stream that nginx allows the session.
    let upstream = format!("upstream etcd {{ server {member}; keepalive 128; }}");
    let location = "location / { grpc_pass grpc://etcd; }";
    let server = format!("server {{ listen {LISTEN} http2; keepalive_requests 1000000; {location} }}");
    Ok(Program::Nginx.start(&format!("{upstream} {server}")).await?)
}

/// With a distant etcd, as here, the recovery needs spare processor time. Without it, hedged calls can go on failing.
/// The simulation's `busy_after_a_stall` has a nearby etcd, which needs none.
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
            Way::BehindNginx => Some(nginx_that_keeps_connections(&detour.endpoint).await?),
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
