//! While etcd is slow, a session does not add to its load with copies and repeats.

use std::sync::mpsc;
use std::time::Duration;

use crate::common::mesh::{Fate, Mesh, Says};
use crate::common::proxy::Mode;
use crate::common::{LONG, TestResult, World, on_etcd, soon, until};
use futures_util::future::try_join_all;
use tenure::Session;
use tenure::etcd_client::Client;
use tenure::testing::FakeEtcd;
use tokio::time::{Instant, sleep};
use tonic::Code;

/// Long enough for two copies of a read.
const SLOW: Duration = Duration::from_millis(1_600);

const OVERLOAD: &str = "etcdserver: too many requests";

async fn handled(world: &World, method: &str) -> f64 {
    world.metric("grpc_server_handled_total", &format!(r#"grpc_method="{method}""#)).await
}

#[tokio::test]
async fn slow_answers_bring_about_ten_copies_and_then_none() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        let mutex = detour.session().await?.mutex("name");
        world.settled_requests(1.0).await;
        until("a prompt answer has filled the budget", async || {
            let asked = Instant::now();
            mutex.queue().await.is_ok() && asked.elapsed() < Duration::from_millis(100)
        })
        .await;
        let mut before = world.quiet_requests().await;
        detour.link.set(Mode::LateAnswers(SLOW));
        // The copies that the budget has, and the time that pays for one more.
        for (copies, period) in [(10, Duration::from_millis(500)), (0, Duration::from_secs(5))] {
            let begun = Instant::now();
            try_join_all((0..50).map(|_| mutex.queue())).await?;
            let earned = begun.elapsed().div_duration_f64(period).ceil() as u64;
            let after = world.requests().await;
            let sent = after.since(before).reads - 50;
            assert!((copies..=copies + earned).contains(&sent), "{sent} copies");
            before = after;
        }
        detour.link.set(Mode::Pass);
        Ok(())
    })
    .await
}

/// Late answers have made the session ask on a second stream, which etcd refuses.
#[tokio::test(start_paused = true)]
async fn a_session_asks_for_no_second_stream_while_the_first_renews_in_time() -> TestResult {
    let (etcd, ttl) = (FakeEtcd::new(), Duration::from_secs(10));
    let session = etcd.session(ttl).await?;
    sleep(ttl).await;
    for _ in 0..200 {
        etcd.fail_next(8, OVERLOAD);
    }
    etcd.latency(ttl / 10);
    sleep(ttl).await;
    etcd.latency(Duration::ZERO);
    sleep(10 * ttl).await;

    assert!(session.health().borrow().is_safe());
    let mut client = etcd.client().await?;
    let mut refusals_left = 0;
    while client.get("key", None).await.is_err() {
        refusals_left += 1;
    }
    // The reads that test the watch stream and their repeats take about 35. A stream that is tried again takes them all.
    assert!(refusals_left >= 150, "{refusals_left} of 200 refusals are left");
    Ok(())
}

/// Each attempt that fails revokes the lease that it may have got.
#[tokio::test]
async fn a_session_whose_lease_has_expired_asks_once_in_each_attempt() -> TestResult {
    on_etcd(async |world: &World| {
        let detour = world.detour()?;
        // Without pings, which would end the connection.
        let client = Client::connect([&detour.endpoint], None).await?;
        let session = Session::builder(client).ttl(Duration::from_secs(2)).open().await?;
        let lease = session.lease_id();
        let before = handled(world, "LeaseGrant").await;
        detour.link.set(Mode::FreezeAnswers);
        until("it has tried several times", async || handled(world, "LeaseRevoke").await >= 4.0).await;
        let grants = handled(world, "LeaseGrant").await - before;
        assert!(grants <= handled(world, "LeaseRevoke").await + 1.0, "{grants} requests for a lease");

        detour.link.set(Mode::Pass);
        until("it has a new lease", async || session.lease_id() != lease).await;
        soon("it holds", session.mutex("name").lock()).await?.unlock().await?;
        Ok(())
    })
    .await
}

/// If thousands of sessions ask again at once, and revoke what they may have got, etcd never recovers.
#[tokio::test]
async fn a_session_without_a_lease_gives_way_to_an_overloaded_etcd() -> TestResult {
    const REFUSALS: usize = 3;
    on_etcd(async |world: &World| {
        let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let client = Client::connect([&mesh.endpoint], Some(tenure::connect_options())).await?;
        let session = Session::builder(client).ttl(Duration::from_secs(2)).open().await?;
        let lease = session.lease_id();
        let (note, noted) = mpsc::channel();
        let mut grants = 0;
        mesh.follow(move |path| {
            let method = path.rsplit('/').next()?;
            if grants <= REFUSALS && ["LeaseGrant", "LeaseRevoke"].contains(&method) {
                let _ = note.send((method.to_owned(), Instant::now()));
            }
            grants += usize::from(method == "LeaseGrant");
            let is_refused = grants <= REFUSALS && (method == "LeaseGrant" || path.contains(".KV/"));
            is_refused.then_some((Says::Status(Code::ResourceExhausted, OVERLOAD), Fate::Dropped))
        });
        world.client().lease_revoke(lease).await?;
        until("it has a new lease", async || session.lease_id() != lease).await;

        let (methods, times): (Vec<_>, Vec<_>) = noted.try_iter().unzip();
        assert_eq!(methods, ["LeaseGrant"; REFUSALS + 1]);
        // The shortest pause. On a slow machine, copies may take the other refusals.
        assert!(times[REFUSALS] - times[0] >= Duration::from_millis(500), "{times:?}");
        Ok(session.close().await?)
    })
    .await
}

/// The budget is used up by then.
#[tokio::test(start_paused = true)]
async fn all_waiters_go_on_soon_after_a_long_silence() -> TestResult {
    for ttl in [Duration::from_secs(10), 10 * LONG] {
        for silence in [20, 60, 63, 67, 71].map(Duration::from_secs) {
            let etcd = FakeEtcd::new();
            let session = etcd.session(ttl).await?;
            etcd.freeze();
            let locks = try_join_all((0..200).map(async |n| session.mutex(format!("name/{n}")).lock().await));
            let outage = async {
                sleep(silence).await;
                etcd.resume();
                Instant::now()
            };
            let (guards, resumed) = tokio::join!(locks, outage);
            guards?;
            assert!(resumed.elapsed() < Duration::from_secs(3), "{ttl:?} {silence:?}: {:?}", resumed.elapsed());
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_slow_answer_counts_while_the_read_waits_for_credit() -> TestResult {
    const ONE_WAY: Duration = Duration::from_secs(2);
    let etcd = FakeEtcd::new();
    let mutex = etcd.session(LONG).await?.mutex("name");
    etcd.latency(ONE_WAY);
    let begun = Instant::now();
    let overload = async {
        sleep(ONE_WAY + Duration::from_millis(100)).await;
        etcd.latency(Duration::ZERO);
        for _ in 0..20 {
            etcd.fail_next(8, OVERLOAD);
        }
    };
    let (queue, ()) = tokio::join!(mutex.queue(), overload);
    assert!(queue?.is_empty());
    assert_eq!(begun.elapsed(), 2 * ONE_WAY);
    Ok(())
}
