//! An observer finds the true leader after its watch has lost an event, and its checks do no harm.

use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{BufMut as _, BytesMut};
use etcd_client::proto::{PbAuthenticateResponse, PbRangeRequest};
use etcd_client::{Channel, Client, ConnectOptions};
use futures_util::future::try_join_all;
use futures_util::{FutureExt as _, TryStreamExt as _};
use http_body_util::{BodyExt as _, BodyStream, Full, StreamBody};
use prost::Message as _;
use tenure::testing::{Etcd, FakeEtcd};
use tenure::{Observation, Observations, Role, Session, SessionBuilder, Viewer};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;
use tonic::{Status, body::Body};
use tower::util::BoxCloneSyncService;
use tracing::Level;

use crate::common::log::Log;
use crate::common::mesh::Mesh;
use crate::common::{self, TestResult, World, opened, soon};

/// The TTL on a real etcd.
const SHORT_TTL: Duration = Duration::from_secs(3);

/// The TTL on a paused clock. A viewer has the same.
const TTL: Duration = Duration::from_secs(10);

const SECOND: Duration = Duration::from_secs(1);

/// Plays a candidate of the election `e`, whose value is its name.
async fn enter(client: &Client, candidate: &str) -> TestResult {
    client.clone().put(format!("e/{candidate}"), candidate, None).await?;
    Ok(())
}

async fn resign(client: &Client, candidate: &str) -> TestResult {
    client.clone().delete(format!("e/{candidate}"), None).await?;
    Ok(())
}

/// Lets the last candidate write its key again and again, until `work` is done.
async fn while_busy<T>(client: &Client, pause: Duration, work: impl Future<Output = T>) -> T {
    let writing = async {
        loop {
            enter(client, "last").await.expect("etcd answers");
            sleep(pause).await;
        }
    };
    tokio::select! {
        biased;
        outcome = work => outcome,
        never = writing => never,
    }
}

async fn next_leader(observer: &mut Observations) -> TestResult<String> {
    match soon("an observation", observer.next()).await.ok_or("the observer has ended")?? {
        Observation::Leader(leader) => Ok(String::from_utf8(leader.value().to_vec())?),
        Observation::Vacant => Err("nobody leads".into()),
    }
}

/// Returns an observer that has seen `a` lead.
async fn started(observing: impl Future<Output = tenure::Result<Observations>>) -> TestResult<Observations> {
    let mut observer = observing.await?;
    assert_eq!(next_leader(&mut observer).await?, "a");
    Ok(observer)
}

async fn behind_mesh() -> TestResult<(World, Mesh, Session)> {
    let world = World::start().await?;
    let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let session = opened(|| SessionBuilder::connect(&mesh.endpoint).ttl(SHORT_TTL)).await?;
    enter(&world.client(), "a").await?;
    Ok((world, mesh, session))
}

#[tokio::test]
async fn a_busy_observer_and_a_role_find_out_that_the_leader_has_gone() -> TestResult {
    let (world, mesh, session) = behind_mesh().await?;
    let client = world.client();
    let follows = |role: &Role, value: &[u8]| matches!(role, Role::Following(Some(leader)) if leader.value() == value);
    enter(&client, "b").await?;
    let mut observer = started(session.election("e").observe()).await?;
    let role = session.election("e").role();
    soon("it follows", role.wait_for(|role| follows(role, b"a"))).await?;

    mesh.lose_events(2, resign(&client, "a")).await?;
    let both = async { tokio::join!(next_leader(&mut observer), role.wait_for(|role| follows(role, b"b"))) };
    let (leader, role) = while_busy(&client, SHORT_TTL / 10, soon("the true leader", both)).await;
    assert_eq!(leader?, "b");
    role?;
    Ok(())
}

#[tokio::test]
async fn a_busy_observer_corrects_a_wrong_leader() -> TestResult {
    let (world, mesh, session) = behind_mesh().await?;
    let client = world.client();
    let mut observer = started(session.election("e").observe()).await?;

    mesh.lose_events(1, enter(&client, "b")).await?;
    enter(&client, "c").await?;
    resign(&client, "a").await?;
    // It has reported `c`, unless its watch broke.
    let corrected = async {
        while next_leader(&mut observer).await? != "b" {}
        Ok(())
    };
    while_busy(&client, SHORT_TTL / 10, corrected).await
}

/// An etcd in memory, in which `a` leads and `b` waits. Observers reach it through a tap.
struct Tapped {
    etcd: Arc<FakeEtcd>,
    /// It bypasses the tap.
    direct: Client,
    tapped: Client,
    tap: Arc<Mutex<Tap>>,
}

#[derive(Default)]
struct Tap {
    /// When each read at a past revision arrived.
    checks: Vec<Instant>,
    reads_of_the_present: usize,
    check_delay: Duration,
    check_refusal: Option<Status>,
    loses_events: bool,
    loses_renewals: bool,
    /// All reads are refused, until a login succeeds.
    is_token_expired: bool,
    logins: Vec<Instant>,
    refuses_logins: bool,
}

impl Tapped {
    async fn start() -> TestResult<Self> {
        let etcd = Arc::new(FakeEtcd::new());
        let tap = Arc::<Mutex<Tap>>::default();
        let (served, tapping) = (etcd.clone(), tap.clone());
        let service = tower::service_fn(move |request| serve(served.clone(), tapping.clone(), request).map(Ok));
        let tapped = Client::from_channel(Channel::Custom(BoxCloneSyncService::new(service)), None).await?;
        let direct = etcd.client().await?;
        enter(&direct, "a").await?;
        enter(&direct, "b").await?;
        Ok(Self { etcd, direct, tapped, tap })
    }

    fn tap(&self) -> MutexGuard<'_, Tap> {
        self.tap.lock().unwrap()
    }

    async fn session(&self, ttl: Duration) -> tenure::Result<Session> {
        Session::builder(self.tapped.clone()).ttl(ttl).open().await
    }

    async fn observers(&self, count: usize) -> TestResult<Vec<Observations>> {
        let viewer = Viewer::new(self.tapped.clone());
        try_join_all((0..count).map(|_| started(viewer.observe("e")))).await
    }

    /// Gives the client a password. It does not log in again by itself.
    async fn with_user(mut self) -> TestResult<Self> {
        self.tapped.update_user(Some(("user".into(), "password".into()))).await?;
        self.tap().logins.clear();
        Ok(self)
    }

    async fn stay_busy(&self, time: Duration) {
        while_busy(&self.direct, SECOND, sleep(time)).await;
    }

    /// Lets `a` resign, and loses that event.
    async fn lose_resignation(&self) -> TestResult {
        self.tap().loses_events = true;
        resign(&self.direct, "a").await?;
        sleep(Duration::from_millis(1)).await;
        self.tap().loses_events = false;
        Ok(())
    }
}

async fn serve(etcd: Arc<FakeEtcd>, tap: Arc<Mutex<Tap>>, request: http::Request<Body>) -> http::Response<Body> {
    let lossy = |body: Body, loses: fn(&Tap) -> bool| {
        let tap = tap.clone();
        Body::new(StreamBody::new(BodyStream::new(body).try_filter(move |_| ready(!loses(&tap.lock().unwrap())))))
    };
    match request.uri().path().rsplit('/').next() {
        Some("Watch") => etcd.serve(request).await.map(|body| lossy(body, |tap| tap.loses_events)),
        Some("LeaseKeepAlive" | "LeaseGrant") => {
            etcd.serve(request.map(|body| lossy(body, |tap| tap.loses_renewals))).await
        }
        Some("Range") => serve_read(&etcd, &tap, request).await,
        Some("Authenticate") => serve_login(&mut tap.lock().unwrap()),
        _ => etcd.serve(request).await,
    }
}

fn expired_token() -> Status {
    Status::unauthenticated("etcdserver: invalid auth token")
}

fn serve_login(tap: &mut Tap) -> http::Response<Body> {
    tap.logins.push(Instant::now());
    if tap.refuses_logins {
        return Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password").into_http();
    }
    tap.is_token_expired = false;
    let reply = PbAuthenticateResponse { header: None, token: "token".into() };
    // gRPC puts a flag and the length before each message.
    let mut body = BytesMut::zeroed(1);
    body.put_u32(reply.encoded_len() as u32);
    reply.encode(&mut body).unwrap();
    let mut trailers = http::HeaderMap::new();
    Status::ok("").add_header(&mut trailers).unwrap();
    http::Response::new(Body::new(Full::new(body.freeze()).with_trailers(ready(Some(Ok(trailers))))))
}

async fn serve_read(etcd: &FakeEtcd, tap: &Mutex<Tap>, request: http::Request<Body>) -> http::Response<Body> {
    if tap.lock().unwrap().is_token_expired {
        return expired_token().into_http();
    }
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    // gRPC puts five bytes before each message.
    if PbRangeRequest::decode(&body[5..]).unwrap().revision == 0 {
        tap.lock().unwrap().reads_of_the_present += 1;
    } else {
        tap.lock().unwrap().checks.push(Instant::now());
        let delay = tap.lock().unwrap().check_delay;
        sleep(delay).await;
        if let Some(refusal) = tap.lock().unwrap().check_refusal.clone() {
            return refusal.into_http();
        }
    }
    etcd.serve(http::Request::from_parts(head, Body::new(Full::new(body)))).await
}

/// The next event can also come while the observer awaits the change that its read after silence has shown.
#[tokio::test(start_paused = true)]
async fn the_true_leader_comes_within_three_ttls_whenever_the_next_events_come() -> TestResult {
    const LEAST_TTL: Duration = Duration::from_secs(2);
    for first in (0..30).map(|tenths| SECOND * tenths / 10) {
        for pause in [LEAST_TTL / 4, LEAST_TTL * 19 / 20, LEAST_TTL * 6 / 5, LEAST_TTL * 10] {
            let world = Tapped::start().await?;
            let mut observer = started(world.session(LEAST_TTL).await?.election("e").observe()).await?;
            world.lose_resignation().await?;
            let busy = sleep(first).then(|()| while_busy(&world.direct, pause, sleep(LEAST_TTL * 3 - first)));
            tokio::select! {
                leader = next_leader(&mut observer) => assert_eq!(leader?, "b"),
                () = busy => panic!("a dead leader, with an event after {first:?} and then every {pause:?}"),
            }
        }
    }
    Ok(())
}

/// Events are on their way during each check, and the present differs from what the observer knows.
#[tokio::test(start_paused = true)]
async fn a_slow_check_delays_no_event_and_changes_no_item() -> TestResult {
    let world = Tapped::start().await?;
    let mut observer = world.observers(1).await?.remove(0);
    world.tap().check_delay = 3 * SECOND;
    for value in (0..40).map(|value| value.to_string()) {
        let begun = Instant::now();
        world.direct.clone().put("e/a", value.clone(), None).await?;
        assert_eq!(next_leader(&mut observer).await?, value);
        assert_eq!(begun.elapsed(), Duration::ZERO);
        sleep(SECOND).await;
    }
    assert_eq!(world.tap().checks.len(), 3);
    assert_eq!(world.tap().reads_of_the_present, 1, "it has started afresh");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_check_that_agrees_or_fails_has_no_effect() -> TestResult {
    for refusal in [
        None,
        Some(Status::out_of_range("etcdserver: mvcc: required revision has been compacted")),
        Some(Status::permission_denied("etcdserver: permission denied")),
        Some(expired_token()),
        Some(Status::unavailable("etcdserver: no leader")),
    ] {
        let world = Tapped::start().await?;
        let mut observer = world.observers(1).await?.remove(0);
        world.tap().check_refusal = refusal.clone();
        let log = Log::default();
        let subscriber = tracing_subscriber::fmt().with_max_level(Level::DEBUG).with_writer(log.clone()).finish();
        let _listening = tracing::subscriber::set_default(subscriber);

        world.stay_busy(TTL * 7 / 2).await;
        // A check that has logged in is followed by another one.
        let logs_in = refusal.as_ref().is_some_and(|refusal| refusal.code() == expired_token().code());
        let checks = if logs_in { 6 } else { 3 };
        assert_eq!(world.tap().checks.len(), checks, "{refusal:?}");
        assert_eq!(world.tap().reads_of_the_present, 1, "{refusal:?}");
        assert!(observer.next().now_or_never().is_none(), "{refusal:?}");
        let failures = if refusal.is_some() { checks } else { 0 };
        assert_eq!(log.written().matches("a check failed").count(), failures, "{}", log.written());
        assert_eq!(log.written().lines().count(), failures, "{}", log.written());

        world.tap().check_refusal = None;
        world.lose_resignation().await?;
        let next = timeout(2 * TTL, next_leader(&mut observer));
        assert_eq!(while_busy(&world.direct, SECOND, next).await??, "b");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_check_that_finds_a_change_is_logged() -> TestResult {
    let world = Tapped::start().await?;
    let mut observer = world.observers(1).await?.remove(0);
    let (log, _listening) = Log::of_target("tenure::check");
    world.lose_resignation().await?;
    assert_eq!(while_busy(&world.direct, SECOND, next_leader(&mut observer)).await?, "b");
    assert!(log.written().contains("a check found that the candidates have changed name=\"e\""), "{}", log.written());
    Ok(())
}

/// An open watch outlives its token, and a viewer makes no other call that would log in. The new token may last
/// less than a TTL, so the next check does not wait.
#[tokio::test(start_paused = true)]
async fn a_check_with_an_expired_token_logs_in_and_the_next_one_finds_the_leader() -> TestResult {
    let world = Tapped::start().await?.with_user().await?;
    let mut observer = world.observers(1).await?.remove(0);
    world.tap().is_token_expired = true;
    world.lose_resignation().await?;
    let next = timeout(TTL * 3 / 2, next_leader(&mut observer));
    assert_eq!(while_busy(&world.direct, 2 * SECOND, next).await??, "b");
    assert_eq!(world.tap().logins.len(), 1);
    Ok(())
}

/// The same on a real etcd, where a change of the users voids all JWT tokens.
#[tokio::test]
#[ignore = "long"]
async fn a_viewer_with_a_void_jwt_finds_the_leader() -> TestResult {
    if common::skips_secured("its proxy has no TLS") {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let key = dir.path().join("key");
    std::fs::write(&key, "secret")?;
    let tokens = format!("jwt,priv-key={},sign-method=HS256", key.display());
    let world = World::on(Etcd::start_with(&["--bcrypt-cost", "4", "--auth-token", &tokens]).await?).await?;
    common::enable_auth(&world).await?;
    let mesh = Mesh::start(&world.etcd.endpoints()[0]).await?;
    let as_root = || Some(ConnectOptions::new().with_user("root", "root"));
    let mut root = Client::connect(world.etcd.endpoints(), as_root()).await?;
    enter(&root, "a").await?;
    enter(&root, "b").await?;
    let mut own = Client::connect([&mesh.endpoint], as_root()).await?;
    let mut observer = started(Viewer::new(own.clone()).observe("e")).await?;

    root.user_add("another", "another", None).await?;
    root.refresh_token().await?;
    assert!(own.get("e/a", None).await.is_err(), "its token is still valid");
    mesh.lose_events(1, resign(&root, "a")).await?;
    assert_eq!(while_busy(&root, 2 * SECOND, next_leader(&mut observer)).await?, "b");
    Ok(())
}

/// To check a password costs etcd much time. Here no token helps, and the checks come one after the other.
#[tokio::test(start_paused = true)]
async fn the_checks_of_many_observers_log_in_once_in_a_ttl() -> TestResult {
    let world = Tapped::start().await?.with_user().await?;
    let _observers = world.observers(40).await?;
    world.tap().check_refusal = Some(expired_token());
    world.tap().check_delay = SECOND / 10;
    world.stay_busy(TTL * 4).await;
    let logins = world.tap().logins.clone();
    assert_eq!(logins.len(), 3);
    assert!(world.tap().checks.len() <= 3 * (40 + 1), "only a check that has logged in is repeated");
    assert!(logins.is_sorted_by(|earlier, later| *later - *earlier >= TTL), "{logins:?}");
    Ok(())
}

/// The watch still works, and the user may have a new password soon.
#[tokio::test(start_paused = true)]
async fn a_refused_login_of_a_check_ends_nothing() -> TestResult {
    let world = Tapped::start().await?.with_user().await?;
    let mut observer = world.observers(1).await?.remove(0);
    world.tap().is_token_expired = true;
    world.tap().refuses_logins = true;
    world.stay_busy(TTL * 7 / 2).await;
    assert_eq!(world.tap().logins.len(), 3);
    resign(&world.direct, "a").await?;
    assert_eq!(timeout(SECOND, next_leader(&mut observer)).await??, "b");
    Ok(())
}

/// The streams warn only of the first refusal in a row. That of a check must not count as the first.
#[tokio::test(start_paused = true)]
async fn a_refused_login_of_a_check_does_not_hide_that_of_a_stream() -> TestResult {
    let world = Tapped::start().await?.with_user().await?;
    let _observer = world.observers(1).await?;
    let (log, _listening) = Log::of_thread();
    world.tap().is_token_expired = true;
    world.tap().refuses_logins = true;
    world.stay_busy(TTL / 2).await;
    sleep(TTL * 3 / 4).await;
    assert_eq!(world.tap().logins.len(), 1);
    assert_eq!(log.written(), "");

    // The read after silence fails, and the next stream logs in.
    sleep(TTL / 2).await;
    assert_eq!(log.written().matches("observers cannot log in").count(), 1, "{}", log.written());
    Ok(())
}

/// So many observers wait for their turns to read that a check would be due meanwhile. The last one reads alone, so
/// a turn would be free for its check.
#[tokio::test(start_paused = true)]
async fn an_idle_observer_makes_no_check_also_after_a_single_event() -> TestResult {
    let world = Tapped::start().await?;
    let _observers = world.observers(41).await?;
    world.etcd.latency(SECOND / 10);
    for _ in 0..2 {
        enter(&world.direct, "last").await?;
        sleep(TTL * 5 / 2).await;
    }
    assert_eq!(world.tap().checks.len(), 0);
    assert_eq!(world.tap().reads_of_the_present, 5 * 41);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_observer_that_has_read_after_a_break_needs_no_check() -> TestResult {
    let world = Tapped::start().await?;
    let _observer = world.observers(1).await?;
    world.stay_busy(TTL / 2).await;
    world.etcd.kill();
    world.etcd.restart();
    sleep(3 * TTL).await;
    assert_eq!(world.tap().checks.len(), 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn checks_take_turns() -> TestResult {
    let world = Tapped::start().await?;
    let _observers = world.observers(40).await?;
    world.tap().check_delay = SECOND / 10;
    world.stay_busy(TTL * 3 / 2).await;
    let checks = world.tap().checks.clone();
    assert_eq!(checks.len(), 40);
    assert_eq!(checks.chunk_by(PartialEq::eq).map(<[_]>::len).max(), Some(4));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_session_without_renewals_makes_no_check() -> TestResult {
    let world = Tapped::start().await?;
    let session = world.session(TTL).await?;
    let _observer = started(session.election("e").observe()).await?;
    world.tap().loses_renewals = true;
    world.stay_busy(3 * TTL).await;
    assert_eq!(world.tap().checks.len(), 0);

    world.tap().loses_renewals = false;
    world.stay_busy(6 * TTL).await;
    assert!(!world.tap().checks.is_empty());
    Ok(())
}

/// A check at such a time could take the fault of a `fail_next` that follows a `sleep`.
#[tokio::test(start_paused = true)]
async fn no_check_comes_at_a_round_time() -> TestResult {
    let begun = Instant::now();
    let world = Tapped::start().await?;
    let _observer = started(world.session(TTL).await?.election("e").observe()).await?;
    world.stay_busy(20 * TTL).await;
    let times: Vec<_> = world.tap().checks.iter().map(|check| *check - begun).collect();
    assert!(times.len() > 10 && times.iter().all(|time| time.subsec_millis() % 50 != 0), "{times:?}");
    Ok(())
}

/// The revision of the store has moved on beyond the observer's.
#[tokio::test(start_paused = true)]
async fn a_check_is_not_taken_for_a_rewind() -> TestResult {
    let world = Tapped::start().await?;
    let session = world.session(TTL).await?;
    let _observer = started(session.election("e").observe()).await?;
    world.stay_busy(TTL / 2).await;
    let guard = session.mutex("m").lock().await?;
    sleep(TTL).await;
    assert_eq!(world.tap().checks.len(), 1);
    assert!(guard.is_valid());
    Ok(())
}
