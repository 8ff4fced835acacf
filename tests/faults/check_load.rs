//! A slow check does not hinder the session's other calls, and a slow etcd gets fewer checks.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use etcd_client::{Channel, Client};
use futures_util::{FutureExt as _, StreamExt as _};
use http_body_util::{BodyExt as _, Full};
use tenure::testing::FakeEtcd;
use tenure::{Guard, Session};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use crate::common::TestResult;
use crate::common::log::Log;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// So long does a request take that meets a member that hangs.
const HANG: Duration = Duration::from_secs(1_000);

/// The tap sees the requests for all names that begin like this.
const NAME: &str = "tapped";

/// A session on a client of the user, which reaches an etcd in memory through a tap.
struct Tapped {
    etcd: FakeEtcd,
    session: Session,
    tap: Arc<Mutex<Tap>>,
}

#[derive(Default)]
struct Tap {
    arrivals: Vec<Instant>,
    next_delay: Option<Duration>,
}

impl Tapped {
    async fn start() -> TestResult<Self> {
        let etcd = FakeEtcd::new();
        let tap = Arc::<Mutex<Tap>>::default();
        let (served, tapping) = (etcd.clone(), tap.clone());
        let service = tower::service_fn(move |request| serve(served.clone(), tapping.clone(), request).map(Ok));
        let client = Client::from_channel(Channel::Custom(BoxCloneSyncService::new(service)), None).await?;
        Ok(Self { etcd, session: Session::builder(client).ttl(TTL).open().await?, tap })
    }

    fn tap(&self) -> MutexGuard<'_, Tap> {
        self.tap.lock().unwrap()
    }

    /// Takes a lock, and waits until the session has nothing more to ask.
    async fn hold(&self) -> TestResult<Guard> {
        let guard = self.session.mutex(NAME).lock().await?;
        sleep(SECOND).await;
        Ok(guard)
    }

    /// Returns in which of the next TTLs the lock is checked.
    async fn checked_rounds(&self, ttls: u32) -> Vec<u32> {
        self.tap().arrivals.clear();
        let begun = Instant::now();
        sleep(TTL * ttls).await;
        self.tap().arrivals.iter().map(|arrival| (*arrival - begun).div_duration_f64(TTL) as u32).collect()
    }
}

async fn serve(etcd: FakeEtcd, tap: Arc<Mutex<Tap>>, request: http::Request<Body>) -> http::Response<Body> {
    if !request.uri().path().starts_with("/etcdserverpb.KV/") {
        return etcd.serve(request).await;
    }
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    if String::from_utf8_lossy(&body).contains(NAME) {
        tap.lock().unwrap().arrivals.push(Instant::now());
        let delay = tap.lock().unwrap().next_delay.take();
        sleep(delay.unwrap_or_default()).await;
    }
    etcd.serve(http::Request::from_parts(head, Body::new(Full::new(body)))).await
}

#[derive(Clone, Copy, Debug)]
enum Checked {
    Queue,
    Group,
    BusyObserver,
    SilentObserver,
}

/// Gives the session something to check, until the future is dropped.
async fn keep(checked: Checked, etcd: FakeEtcd, session: Session) -> tenure::Result<()> {
    match checked {
        Checked::Queue => drop(session.mutex(NAME).lock().await?.lost().await),
        Checked::Group => drop(session.group(NAME).observe().await?.count().await),
        Checked::SilentObserver => drop(session.election(NAME).observe().await?.count().await),
        Checked::BusyObserver => {
            let _observer = session.election(NAME).observe().await?;
            let mut client = etcd.client().await?;
            loop {
                client.put(format!("{NAME}/leader"), "", None).await?;
                sleep(SECOND).await;
            }
        }
    }
    Ok(())
}

/// The call needs a hedge, and a check that has met the same member must not have taken it.
#[tokio::test(start_paused = true)]
async fn a_call_gets_round_a_member_that_has_delayed_a_check() -> TestResult {
    let mut failures = Vec::new();
    // These starts keep the tests of the silent stream away from the checks: they would fill the budget.
    for (checked, start) in
        [(Checked::Queue, 8), (Checked::Group, 8), (Checked::BusyObserver, 1), (Checked::SilentObserver, 1)]
    {
        for delay in [SECOND, HANG] {
            let world = Tapped::start().await?;
            sleep(SECOND * start).await;
            let _kept = AbortOnDropHandle::new(tokio::spawn(keep(checked, world.etcd.clone(), world.session.clone())));
            sleep(SECOND).await;
            world.tap().next_delay = Some(delay);
            let is_checked = async {
                while world.tap().next_delay.is_some() {
                    sleep(SECOND / 10).await;
                }
            };
            timeout(TTL * 8, is_checked).await?;
            sleep(delay.min(CALL_LIMIT) + SECOND / 10).await;

            world.tap().next_delay = Some(HANG);
            if let Err(error) = world.session.mutex(format!("{NAME}-other")).try_lock_for(2 * SECOND).await {
                failures.push((checked, delay, error));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:?}");
    Ok(())
}

/// Sessions that opened together check together, which would add to the backlog of an overloaded etcd.
#[tokio::test(start_paused = true)]
async fn the_round_after_a_late_call_is_left_out() -> TestResult {
    let world = Tapped::start().await?;
    let guard = world.hold().await?;
    world.etcd.latency(SECOND * 3 / 10);
    guard.verify().await?;
    world.etcd.latency(Duration::ZERO);
    // The test of the silent stream follows the first round, and is prompt.
    assert_eq!(world.checked_rounds(3).await, [1, 2]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_distant_etcd_is_checked_in_every_fourth_round() -> TestResult {
    let world = Tapped::start().await?;
    world.etcd.latency(SECOND * 3 / 10);
    let _guard = world.hold().await?;
    sleep(2 * SECOND).await;
    assert_eq!(world.checked_rounds(12).await, [3, 7, 11]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_prompt_etcd_is_checked_in_every_round() -> TestResult {
    let world = Tapped::start().await?;
    world.etcd.latency(SECOND / 5);
    let _guard = world.hold().await?;
    sleep(2 * SECOND).await;
    assert_eq!(world.checked_rounds(5).await, [0, 1, 2, 3, 4]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_round_that_is_left_out_is_logged_with_its_reason() -> TestResult {
    let world = Tapped::start().await?;
    let (log, _listening) = Log::of_target("tenure::check");
    world.etcd.latency(SECOND * 3 / 10);
    sleep(TTL * 4).await;
    assert_eq!(log.written(), "", "the session has nothing to check");

    let _guard = world.hold().await?;
    sleep(TTL * 4).await;
    let late = "a round of checks is left out reason=\"the last call was late\"";
    assert_eq!(log.written().matches(late).count(), 3, "{}", log.written());

    world.etcd.freeze();
    sleep(TTL).await;
    assert!(log.written().contains("reason=\"etcd has acknowledged no recent renewal\""), "{}", log.written());
    Ok(())
}
