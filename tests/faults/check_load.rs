//! A slow check does not hinder the session's other calls.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use etcd_client::{Channel, Client};
use futures_util::{FutureExt as _, StreamExt as _};
use http_body_util::{BodyExt as _, Full};
use tenure::Session;
use tenure::testing::FakeEtcd;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use crate::common::TestResult;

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
