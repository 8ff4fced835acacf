//! A queue moves although a list of all its keys does not arrive in time, and a link that is well pays little for
//! that. If no read arrives, the session warns.

use std::assert_matches;
use std::mem::take;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use tenure::etcd_client::proto::PbRangeRequest;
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

/// What becomes of a reply, and after which time.
#[derive(Clone, Copy)]
enum Fate {
    Arrives(Duration),
    Reset(Duration),
}

const PROMPT: Fate = Fate::Arrives(Duration::ZERO);

/// A read that etcd has answered.
struct List {
    /// The size of the reply.
    bytes: usize,
    /// It asks for all keys of a queue.
    is_shared: bool,
}

type Delay = Box<dyn FnMut(List) -> Fate + Send>;

/// The way to an etcd in memory, on which the replies to lists take time. All other replies get through.
#[derive(Clone)]
struct ListLink(Arc<Mutex<Delay>>);

impl ListLink {
    async fn session(etcd: &FakeEtcd, ttl: Duration) -> TestResult<(Session, Self)> {
        let link = Self(Arc::new(Mutex::new(Box::new(|_| PROMPT))));
        let (etcd, over) = (etcd.clone(), link.clone());
        let service = tower::service_fn(move |request| over.clone().carry(etcd.clone(), request));
        let client = Client::from_channel(Channel::Custom(BoxCloneSyncService::new(service)), None).await?;
        Ok((Session::builder(client).ttl(ttl).open().await?, link))
    }

    fn delay(&self, delay: impl FnMut(List) -> Fate + Send + 'static) {
        *self.0.lock().unwrap() = Box::new(delay);
    }

    /// Lets all replies above a size come too late.
    fn block_above(&self, bytes: usize) {
        self.delay(move |list| if list.bytes > bytes { Fate::Arrives(TOO_LATE) } else { PROMPT });
    }

    async fn carry(
        self,
        etcd: FakeEtcd,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, tower::BoxError> {
        if !request.uri().path().ends_with("/Range") {
            return Ok(etcd.serve(request).await);
        }
        let (head, body) = request.into_parts();
        let message = body.collect().await?.to_bytes();
        // gRPC puts five bytes before it.
        let range = PbRangeRequest::decode(&message[5..])?;
        let is_shared = range.key.ends_with(b"/") && range.limit == 0;

        let (head, body) =
            etcd.serve(http::Request::from_parts(head, Body::new(Full::new(message)))).await.into_parts();
        let whole = body.collect().await?;
        let trailers = whole.trailers().cloned().map(Ok);
        let bytes = whole.to_bytes();
        let fate @ (Fate::Arrives(delay) | Fate::Reset(delay)) =
            self.0.lock().unwrap()(List { bytes: bytes.len(), is_shared });
        sleep(delay).await;
        if matches!(fate, Fate::Reset(_)) {
            return Err("connection reset".into());
        }
        let body = Full::new(bytes).with_trailers(std::future::ready(trailers));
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
        link.delay(move |list| Fate::Arrives(Duration::from_secs_f64(list.bytes as f64 / bytes_per_second)));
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
    behind_a_sudden_crowd(Fate::Arrives(TOO_LATE)).await
}

/// That is why a list counts although it has failed quickly.
#[tokio::test(start_paused = true)]
async fn timed_calls_hear_that_the_lock_is_not_free_if_each_large_reply_is_reset_at_once() -> TestResult {
    behind_a_sudden_crowd(Fate::Reset(Duration::ZERO)).await
}

async fn behind_a_sudden_crowd(large_reply: Fate) -> TestResult {
    let etcd = FakeEtcd::new();
    let (ours, link) = ListLink::session(&etcd, TTL).await?;
    let _held = etcd.session(LONG).await?.mutex("name").lock().await?;
    etcd.latency(Duration::from_millis(1));
    link.delay(move |list| if list.bytes > 100_000 { large_reply } else { PROMPT });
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

    // The list is slow, and its hedge fails, too.
    let mut fates = [Fate::Reset(Duration::from_millis(400)), Fate::Reset(Duration::ZERO)].into_iter();
    link.delay(move |list| if list.bytes > 30_000 { fates.next().unwrap_or(PROMPT) } else { PROMPT });
    sleep(PERIOD).await;
    let meanwhile = holds().await;
    sleep(PERIOD * 3 / 2).await;
    let after = holds().await;
    assert!(meanwhile < before / 2 && after > before / 2, "{before}, {meanwhile} and {after} holds");
    Ok(())
}

/// A first break makes the waiters share a list, and the connection is closed again while that is on its way.
#[tokio::test(start_paused = true)]
async fn a_closed_connection_costs_a_busy_name_few_reads() -> TestResult {
    const LIMIT: Duration = Duration::from_secs(1);
    let etcd = FakeEtcd::new();
    let (ours, link) = ListLink::session(&etcd, TTL).await?;
    etcd.latency(Duration::from_millis(10));
    let callers = Callers::start(&ours, "name", LIMIT / 150, LIMIT, Duration::from_millis(1));
    let mut cuts = 0;
    for _ in 0..120 {
        // For each list, whether it was a shared one.
        let lists = Arc::<Mutex<Vec<bool>>>::default();
        let (seen, closed) = (lists.clone(), etcd.clone());
        link.delay(move |list| {
            let mut seen = seen.lock().unwrap();
            let is_cut = list.is_shared && !seen.contains(&true);
            seen.push(list.is_shared);
            if is_cut {
                closed.restart();
                return Fate::Reset(Duration::ZERO);
            }
            PROMPT
        });
        etcd.restart();
        let outcomes = callers.during(LIMIT * 2).await;
        assert!(outcomes.len() > 200 && outcomes.iter().all(Result::is_ok), "{outcomes:?}");
        // The reads between the list that was cut and the next shared one, if the waiters have needed any.
        if let Some(between) = lists.lock().unwrap().split(|is_shared| *is_shared).nth(1) {
            assert!(between.len() < 32, "{} reads", between.len());
            cuts += 1;
        }
        if cuts == 12 {
            return Ok(());
        }
    }
    Err(format!("only {cuts} shared lists were cut").into())
}

/// The short queue of the patient tasks needs no shared list, whose answer would end the pause.
#[tokio::test(start_paused = true)]
async fn outages_of_the_past_cost_later_calls_nothing() -> TestResult {
    const LIMIT: Duration = Duration::from_secs(3);
    const LONG_WORK: Duration = Duration::from_millis(160);
    const SHORT_WORK: Duration = Duration::from_millis(5);
    let etcd = FakeEtcd::new();
    let sessions = [etcd.session(TTL).await?, etcd.session(TTL).await?];
    etcd.latency(Duration::from_millis(20));
    let semaphores = sessions.each_ref().map(|session| session.semaphore("name", 16));
    let mut patient = JoinSet::new();
    for task in 0..24 {
        let semaphore = semaphores[task % 2].clone();
        patient.spawn(async move { while semaphore.with(async |_| sleep(LONG_WORK).await).await.is_ok() {} });
    }
    for _ in 0..4 {
        sleep(Duration::from_secs(10)).await;
        etcd.kill();
        sleep(Duration::from_millis(200)).await;
        etcd.restart();
    }
    sleep(Duration::from_secs(2)).await;

    let mut timed = JoinSet::new();
    for (calls, per_second) in [(288, 240), (350, 70)] {
        for call in 0..calls {
            let semaphore = semaphores[call % 2].clone();
            timed.spawn(async move { semaphore.try_with_for(LIMIT, async |_| sleep(SHORT_WORK).await).await });
            sleep(Duration::from_secs(1) / per_second).await;
        }
    }
    assert_eq!(timed.join_all().await.iter().filter(|outcome| outcome.is_err()).count(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_log_says_for_how_many_reads_a_queue_asks_for_less() -> TestResult {
    for (fate, reads) in [(Fate::Reset(Duration::ZERO), 1), (Fate::Arrives(TOO_LATE), 64)] {
        let (log, _listening) = Log::of_target("tenure::session::driver");
        let etcd = FakeEtcd::new();
        let (ours, link) = ListLink::session(&etcd, TTL).await?;
        let (held, tickets) = line_up(&ours, &etcd.session(LONG).await?, 7).await?;
        fill(etcd.client().await?, "name", 100).await?;
        link.delay(move |list| if list.is_shared { fate } else { PROMPT });
        all_hold(held, tickets, TTL * 3).await?;
        let written = log.written();
        let mut lines = written.lines().filter(|line| line.contains("a queue asks for less"));
        let first = lines.next().ok_or("there is no line")?;
        assert!(first.contains("DEBUG") && first.ends_with(&format!(r#"name="name" reads={reads}"#)), "{first}");
        assert!(lines.all(|line| !line.ends_with(&format!("reads={reads}"))), "each pause has one line: {written}");
    }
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
