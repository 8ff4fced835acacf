//! A queue moves although a list of all its keys does not arrive in time. If no read arrives, the session warns.

use std::assert_matches;
use std::mem::take;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use http_body_util::BodyExt as _;
use tenure::etcd_client::{Channel, Client, PutOptions, Txn, TxnOp};
use tenure::testing::FakeEtcd;
use tenure::{Error, Guard, Session, Ticket};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use crate::common::log::Log;
use crate::common::proxy::Mode;
use crate::common::{LIMIT, LONG, TestResult, World, on_etcd, opened, secured, seeded};

const TTL: Duration = Duration::from_secs(10);

/// Longer than a call may take.
const TOO_LATE: Duration = Duration::from_secs(6);

const WARNING: &str = "a queue stands still";

/// How long a reply of so many bytes takes, or `None` if its stream is reset.
type Delay = Box<dyn FnMut(usize) -> Option<Duration> + Send>;

/// The way to an etcd in memory, on which the replies to lists take time. All other replies get through.
#[derive(Clone)]
struct ListLink(Arc<Mutex<Delay>>);

impl ListLink {
    async fn session(etcd: &FakeEtcd, ttl: Duration) -> TestResult<(Session, Self)> {
        let link = Self(Arc::new(Mutex::new(Box::new(|_| Some(Duration::ZERO)))));
        let (etcd, over) = (etcd.clone(), link.clone());
        let service = tower::service_fn(move |request| over.clone().carry(etcd.clone(), request));
        let client = Client::from_channel(Channel::Custom(BoxCloneSyncService::new(service)), None).await?;
        Ok((Session::builder(client).ttl(ttl).open().await?, link))
    }

    fn delay(&self, delay: impl FnMut(usize) -> Option<Duration> + Send + 'static) {
        *self.0.lock().unwrap() = Box::new(delay);
    }

    /// Lets all replies above a size come too late.
    fn block_above(&self, bytes: usize) {
        self.delay(move |size| Some(if size > bytes { TOO_LATE } else { Duration::ZERO }));
    }

    async fn carry(
        self,
        etcd: FakeEtcd,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, tower::BoxError> {
        let is_list = request.uri().path().ends_with("/Range");
        let response = etcd.serve(request).await;
        if !is_list {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let whole = body.collect().await?;
        let trailers = whole.trailers().cloned().map(Ok);
        let bytes = whole.to_bytes();
        let delay = self.0.lock().unwrap()(bytes.len());
        sleep(delay.ok_or("connection reset")?).await;
        let body = http_body_util::Full::new(bytes).with_trailers(std::future::ready(trailers));
        Ok(http::Response::from_parts(head, Body::new(body)))
    }
}

/// Adds the keys of so many foreign waiters to a queue. Returns their lease.
async fn fill(mut client: Client, name: &str, keys: usize) -> TestResult<i64> {
    const VALUE: &str = r#"{"identity":"worker-of-another-service-7f9c6d5b8-x2k4q","kind":"mutex","since":1800000000}"#;
    let lease = client.lease_grant(3_600, None).await?.id();
    let mut rng = seeded();
    let options = PutOptions::new().with_lease(lease);
    let put = |_| TxnOp::put(format!("{name}/{:x}-0", rng.i64(1..)), VALUE, Some(options.clone()));
    for puts in (0..keys).map(put).collect::<Vec<_>>().chunks(100) {
        client.txn(Txn::new().and_then(puts)).await?;
    }
    Ok(lease)
}

/// Returns a hold of `theirs`, and the tickets of `ours` behind it. Foreign keys have come and gone between the
/// tickets, so each one needs a list.
async fn line_up(ours: &Session, theirs: &Session, waiters: usize) -> TestResult<(Guard, Vec<Ticket>)> {
    let held = theirs.mutex("name").lock().await?;
    let mut tickets = Vec::new();
    for _ in 0..waiters {
        tickets.push(ours.mutex("name").enqueue().await?);
        theirs.mutex("name").enqueue().await.map(drop)?;
    }
    Ok((held, tickets))
}

async fn all_hold(held: Guard, tickets: Vec<Ticket>, limit: Duration) -> TestResult {
    held.unlock().await?;
    let turns = tickets.into_iter().map(async |mut ticket| ticket.granted().await?.unlock().await);
    timeout(limit, try_join_all(turns)).await.map_err(|_| "the queue stands still")??;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn waiters_before_many_keys_hold_on_a_narrow_link() -> TestResult {
    for (waiters, behind, bytes_per_second, ttl) in [(7, 336, 8_000.0, 6), (3, 5_000, 125_000.0, 10)] {
        let etcd = FakeEtcd::new();
        let (ours, link) = ListLink::session(&etcd, Duration::from_secs(ttl)).await?;
        let (held, tickets) = line_up(&ours, &etcd.session(LONG).await?, waiters).await?;
        fill(etcd.client().await?, "name", behind).await?;
        link.delay(move |size| Some(Duration::from_secs_f64(size as f64 / bytes_per_second)));
        all_hold(held, tickets, TTL * 3).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn waiters_before_many_keys_hold_on_a_real_connection_that_trickles() -> TestResult {
    for is_own_client in [true, false] {
        on_etcd(async |world: &World| {
            let detours = [world.detour()?, world.detour()?, world.detour()?];
            let endpoints = detours.each_ref().map(|detour| &detour.endpoint);
            let set = |mode| {
                for detour in &detours {
                    detour.link.set(mode);
                }
            };
            let client = Client::connect(endpoints, Some(secured::options())).await?;
            let builder = || if is_own_client { Session::builder(client.clone()) } else { detours[0].builder() };
            let ours = opened(|| builder().ttl(LONG)).await?;
            let (held, tickets) = line_up(&ours, &world.session().await?, 7).await?;
            let others = fill(world.client(), "name", 336).await?;
            set(Mode::Trickle(Duration::from_millis(6)));
            all_hold(held, tickets, LIMIT).await?;
            set(Mode::Pass);
            world.client().lease_revoke(others).await?;
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Asks for a name at an interval, until it is dropped.
struct Callers {
    outcomes: Arc<Mutex<Vec<tenure::Result<()>>>>,
    _asking: AbortOnDropHandle<()>,
}

impl Callers {
    fn start(session: &Session, name: &str, interval: Duration, limit: Duration, work: Duration) -> Self {
        let outcomes = Arc::<Mutex<Vec<_>>>::default();
        let (mutex, collected) = (session.mutex(name), outcomes.clone());
        let asking = tokio::spawn(async move {
            let mut calls = JoinSet::new();
            loop {
                let (mutex, collected) = (mutex.clone(), collected.clone());
                calls.spawn(async move {
                    let outcome = mutex.try_with_for(limit, async |_| sleep(work).await).await;
                    collected.lock().unwrap().push(outcome);
                });
                sleep(interval).await;
            }
        });
        Self { outcomes, _asking: AbortOnDropHandle::new(asking) }
    }

    /// Returns the outcomes of the calls that end in the next `period`.
    async fn during(&self, period: Duration) -> Vec<tenure::Result<()>> {
        self.outcomes.lock().unwrap().clear();
        sleep(period).await;
        take(&mut self.outcomes.lock().unwrap())
    }
}

/// The session believes that most keys of the queue are its own, and only a list that does not arrive would correct it.
#[tokio::test(start_paused = true)]
async fn timed_calls_behind_a_sudden_crowd_hear_that_the_lock_is_not_free() -> TestResult {
    let etcd = FakeEtcd::new();
    let (ours, link) = ListLink::session(&etcd, TTL).await?;
    let _held = etcd.session(LONG).await?.mutex("name").lock().await?;
    etcd.latency(Duration::from_millis(1));
    link.block_above(100_000);
    let callers = Callers::start(&ours, "name", Duration::from_millis(40), Duration::from_secs(4), Duration::ZERO);
    callers.during(Duration::from_secs(5)).await;
    fill(etcd.client().await?, "name", 4_000).await?;
    // Until the first list and its hedges have timed out, nobody can know.
    sleep(TTL * 3 / 2).await;
    let outcomes = callers.during(TTL * 2).await;
    assert!(outcomes.len() > 300);
    for outcome in outcomes {
        assert_matches!(outcome, Err(Error::NotFree { .. }));
    }
    Ok(())
}

/// Each first waiter gives up while it lists its parts. So no grant would end the time in which the queue asks for less.
#[tokio::test(start_paused = true)]
async fn an_overloaded_name_is_granted_again_after_one_lost_list() -> TestResult {
    const PERIOD: Duration = Duration::from_secs(1);
    let etcd = FakeEtcd::new();
    let (ours, link) = ListLink::session(&etcd, TTL).await?;
    etcd.latency(Duration::from_millis(10));
    // A call with a shorter limit would wait longer without an answer. That gives one waiter the time for its parts.
    let callers = Callers::start(&ours, "name", Duration::from_millis(1), PERIOD, PERIOD / 100);
    let holds = async || callers.during(PERIOD / 2).await.into_iter().flatten().count();
    // The queue reaches its length.
    sleep(PERIOD * 3 / 2).await;
    let before = holds().await;

    let mut has_lost = false;
    link.delay(move |size| {
        let loses = !has_lost && size > 30_000;
        has_lost |= loses;
        (!loses).then_some(Duration::ZERO)
    });
    sleep(PERIOD).await;
    let meanwhile = holds().await;
    sleep(PERIOD * 3 / 2).await;
    let after = holds().await;
    assert!(meanwhile < before / 2 && after > before / 2, "{before}, {meanwhile} and {after} holds");
    Ok(())
}

fn warnings(log: &Log) -> usize {
    log.written().matches(WARNING).count()
}

/// No single waiter lasts for a TTL.
#[tokio::test(start_paused = true)]
async fn a_session_whose_reads_fail_warns_after_a_ttl_and_then_once_in_a_ttl() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let etcd = FakeEtcd::new();
    let (ours, link) = ListLink::session(&etcd, TTL).await?;
    let mut callers = Vec::new();
    for name in ["one", "two", "three"] {
        fill(etcd.client().await?, name, 100).await?;
        callers.push(Callers::start(&ours, name, Duration::from_millis(700), TTL / 5, Duration::ZERO));
    }
    link.block_above(0);
    sleep(TTL).await;
    assert_eq!(warnings(&log), 0);
    sleep(TTL * 2).await;
    let written = log.written();
    let line = written.lines().find(|line| line.contains(WARNING)).ok_or("there is no warning")?;
    assert!(line.contains("WARN") && line.contains("name") && line.contains("no answer in time"), "{line}");

    let before = warnings(&log);
    sleep(TTL * 6).await;
    assert_matches!(warnings(&log) - before, 3..=6);
    Ok(())
}

/// The reads fail twice for less than a TTL, and together for more.
#[tokio::test(start_paused = true)]
async fn an_answer_an_outage_and_an_empty_queue_each_put_the_warning_off() -> TestResult {
    const TTL: Duration = Duration::from_secs(30);
    for between in ["nothing", "an answer", "an outage", "an empty queue"] {
        let (log, _listening) = Log::of_thread();
        let etcd = FakeEtcd::new();
        let (ours, link) = ListLink::session(&etcd, TTL).await?;
        fill(etcd.client().await?, "name", 100).await?;
        let ask = || Callers::start(&ours, "name", Duration::from_millis(700), TTL / 10, Duration::ZERO);
        link.block_above(0);
        let mut callers = ask();
        sleep(TTL).await;
        match between {
            "an answer" => {
                link.block_above(usize::MAX);
                while !callers.during(TTL / 5).await.iter().any(|outcome| matches!(outcome, Err(Error::NotFree { .. })))
                {
                }
                link.block_above(0);
            }
            "an outage" => {
                etcd.kill();
                sleep(Duration::from_millis(100)).await;
                etcd.restart();
            }
            "an empty queue" => {
                drop(callers);
                sleep(Duration::from_millis(100)).await;
                callers = ask();
            }
            _ => {}
        }
        callers.during(TTL * 5 / 6).await;
        assert_eq!(warnings(&log), usize::from(between == "nothing"), "with {between} in between");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_forgotten_when_only_a_holder_is_left() -> TestResult {
    let (log, _listening) = Log::of_thread();
    let etcd = FakeEtcd::new();
    let (ours, link) = ListLink::session(&etcd, TTL).await?;
    let semaphore = ours.semaphore("name", 2);
    let _held = semaphore.acquire().await?;
    fill(etcd.client().await?, "name", 100).await?;
    for _ in 0..2 {
        sleep(TTL * 2).await;
        link.block_above(0);
        assert_matches!(semaphore.try_acquire_for(TTL * 4 / 5).await, Err(error) if error.is_transient());
        sleep(TTL).await;
        link.block_above(usize::MAX);
    }
    assert_eq!(warnings(&log), 0);
    Ok(())
}
