//! What needs the inside of a session. If one of its tasks panics, the session ends, and nobody believes
//! in its locks any more.

use std::assert_matches;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::timeout;
use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Level, Subscriber};
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::layer::SubscriberExt as _;

use super::core::{Core, Phase};
use super::lease::random_id;
use super::watch::{Scope, Watcher};
use super::{Health, Session};
use crate::clock::Moment;
use crate::clock::tests::SLEPT;
use crate::connect_options;
use crate::engine::messages::Notice;
use crate::error::{Error, Loss};
use crate::name::Key;
use crate::testing::{Etcd, FakeEtcd};

const LIMIT: Duration = Duration::from_secs(60);

const LONG: Duration = Duration::from_secs(120);

/// No timer of a lease with this TTL fires during a test.
const YEAR: Duration = Duration::from_hours(365 * 24);

/// Panics wherever it is asked.
struct Panics;

impl Watcher for Panics {
    fn tell(self: Arc<Self>, _: &Notice) {
        panic!("on purpose");
    }
}

impl Wake for Panics {
    fn wake(self: Arc<Self>) {
        panic!("on purpose");
    }
}

/// Lets `subscriber` hear this thread. While a process has only one subscriber, `tracing` asks the thread that first
/// reaches an event whether anybody wants it, and remembers the answer. That may be another test's thread. So this
/// keeps a second one.
pub(crate) fn listen(subscriber: impl Subscriber + Send + Sync) -> DefaultGuard {
    static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::new()));
    LazyLock::force(&SECOND);
    tracing::subscriber::set_default(subscriber)
}

/// Ends a session that holds a lock by a panic, and checks everything that depends on it.
async fn ends(loss: Loss, panic: impl AsyncFnOnce(&Session)) {
    let etcd = Etcd::start().await.expect("it starts");
    ends_session(etcd.session(LONG).await.expect("it opens"), loss, panic).await;
}

async fn ends_session(session: Session, loss: Loss, panic: impl AsyncFnOnce(&Session)) {
    let guard = session.mutex("name").lock().await.expect("it is free");
    let other = session.mutex("other");
    let held = other.lock().await.expect("it is free");
    let waiting = tokio::spawn(async move { other.lock().await });
    panic(&session).await;
    assert_eq!(timeout(LIMIT, guard.lost()).await, Ok(loss));
    assert!(!guard.is_valid() && !held.is_valid());
    let waited = timeout(LIMIT, waiting).await.expect("it ends").expect("it does not panic");
    assert_matches!(waited, Err(Error::Closed));
    let asked = timeout(LIMIT, session.mutex("third").lock()).await.expect("an answer");
    assert_matches!(asked, Err(Error::Closed));
    // The thread of an isolated session may not have come so far yet.
    let health = session.health();
    let closed = health.wait_for(|health| *health == Health::Lost(Loss::Closed));
    timeout(LIMIT, closed).await.expect("it ends").expect("the session is there");
}

#[tokio::test]
async fn a_panic_in_the_watch_stream_ends_the_session() {
    ends(Loss::Closed, async |session| {
        session.core().watches.watch(&Key::from(*b"key"), Scope::Key, None, Arc::new(Panics));
    })
    .await;
}

#[tokio::test]
async fn a_panic_in_the_engine_ends_the_session() {
    ends(Loss::Closed, async |session| {
        let core = session.core().clone();
        let caller = tokio::spawn(async move { core.report::<()>(|_| panic!("on purpose")) });
        assert!(caller.await.is_err());
        // The next report finds it out.
        session.core().check_lease();
        session.health().wait_for(|health| !health.is_safe()).await.expect("the session is there");
    })
    .await;
}

#[tokio::test]
async fn a_panic_in_a_task_of_a_hold_ends_the_session() {
    ends(Loss::Closed, async |session| session.core().spawn(async { panic!("on purpose") })).await;
}

/// It logs, and logs go to code of others.
#[tokio::test]
async fn a_panic_in_the_renewal_loop_ends_the_session() {
    let panics = || -> std::io::Sink { panic!("on purpose") };
    let of_renewal = Targets::new().with_target("tenure::session::renewal", Level::WARN);
    let warnings = tracing_subscriber::fmt().with_writer(panics).finish().with(of_renewal);
    ends(Loss::Revoked, async |session| {
        let _logging = listen(warnings);
        let mut client = session.core().client.lease_client();
        client.revoke(session.lease_id()).await.expect("it stood");
        let health = session.health();
        let closed = health.wait_for(|health| *health == Health::Lost(Loss::Closed));
        timeout(LIMIT, closed).await.expect("it ends").expect("the session is there");
    })
    .await;
}

/// It wakes those who watch its health, and they are code of others.
#[tokio::test]
async fn a_panic_in_isolated_renewal_ends_the_session() {
    let etcd = Etcd::start().await.expect("it starts");
    let client = etcd.client().await.expect("it connects");
    let builder = Session::builder(client).ttl(LONG).isolated(etcd.endpoints(), connect_options());
    ends_session(builder.open().await.expect("it opens"), Loss::Revoked, async |session| {
        let (mut health, waker) = (session.core().health.subscribe(), Waker::from(Arc::new(Panics)));
        let mut changed = pin!(health.changed());
        assert!(changed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        let mut client = session.core().client.lease_client();
        client.revoke(session.lease_id()).await.expect("it stood");
        let mut phase = session.core().phase.subscribe();
        let closed = phase.wait_for(|phase| matches!(phase, Phase::Closed { .. }));
        timeout(LIMIT, closed).await.expect("it ends").expect("the session is there");
    })
    .await;
}

/// Whoever writes the logs may panic in the moment in which a lock is granted.
#[tokio::test]
async fn a_panic_in_the_span_of_a_hold_leaves_no_key() {
    let etcd = Etcd::start().await.expect("it starts");
    let (session, other) = (etcd.session(LONG).await.expect("it opens"), etcd.session(LONG).await.expect("it opens"));
    let panics = || -> std::io::Sink { panic!("on purpose") };
    let of_holds = filter_fn(|metadata| metadata.is_span() && metadata.name() == "hold");
    let spans = tracing_subscriber::fmt().with_span_events(FmtSpan::NEW).with_writer(panics).finish().with(of_holds);
    let logging = listen(spans);
    let mutex = session.mutex("name");
    let locked = tokio::spawn(async move { mutex.lock().await }).await;
    drop(logging);
    assert!(locked.is_err_and(|error| error.is_panic()));
    let got = timeout(LIMIT, other.mutex("name").lock()).await;
    assert!(got.expect("the key is deleted").is_ok());
}

/// etcd sends a watch that lags all that it has missed in one message. A break would interrupt every queue.
#[tokio::test]
async fn events_of_more_than_four_megabytes_do_not_break_the_watch_stream() {
    struct Changes(Notify);
    impl Watcher for Changes {
        fn tell(self: Arc<Self>, notice: &Notice) {
            if matches!(notice, Notice::Changed { .. }) {
                self.0.notify_one();
            }
        }
    }
    let etcd = Etcd::start().await.expect("it starts");
    let session = etcd.session(LONG).await.expect("it opens");
    for _ in 0..5 {
        session.client().put("large/key", vec![0; 1 << 20], None).await.expect("it fits");
    }
    let changes = Arc::new(Changes(Notify::new()));
    session.core().watches.watch(&Key::from(*b"large/"), Scope::Prefix, Some(1), changes.clone());
    timeout(LIMIT, changes.0.notified()).await.expect("the events arrive");
}

/// A waker is the user's code, and may call the session.
#[tokio::test]
async fn the_end_of_a_lease_wakes_nobody_under_a_lock() {
    struct Calls(Session, AtomicBool);
    impl Wake for Calls {
        fn wake(self: Arc<Self>) {
            assert!(self.0.core().driver.state.try_lock().is_ok());
            self.1.store(self.0.lease_id() != 0, Ordering::Relaxed);
        }
    }
    let etcd = Etcd::start().await.expect("it starts");
    for end in [Core::check_lease, Core::finish] {
        let session = etcd.session(LONG).await.expect("it opens");
        let guard = session.mutex("name").lock().await.expect("it is free");
        let (calls, mut over) = (Arc::new(Calls(session.clone(), false.into())), pin!(guard.held_lease().over()));
        assert!(over.as_mut().poll(&mut Context::from_waker(&calls.clone().into())).is_pending());
        guard.held_lease().mark_rewound();
        end(session.core());
        assert!(calls.1.load(Ordering::Relaxed));
    }
}

/// Lets `waiter` wait in a task that nothing else polls. It has to complete after the machine has slept for a year.
async fn completes_after_sleep(waiter: impl Future<Output: Send> + Send + 'static) {
    let waiter = tokio::spawn(waiter);
    yield_now().await;
    SLEPT.set(Some(YEAR));
    timeout(LIMIT / 6, waiter).await.expect("it looks at the clock").expect("it does not panic");
}

#[tokio::test]
async fn a_session_notices_that_the_machine_has_slept() {
    let etcd = FakeEtcd::new();
    let session = etcd.session(YEAR).await.expect("it opens");
    let lease = session.core().lease().await.expect("it is open");
    // Any reply would show the deadline, too.
    let granted = lease.sent();
    while lease.sent() == granted || etcd.watches() == 0 {
        yield_now().await;
    }
    let health = session.health();
    completes_after_sleep(
        async move { health.wait_for(|health| *health == Health::Lost(Loss::Expired)).await.is_ok() },
    )
    .await;
}

/// The runtime of its session is blocked, and cannot tell it.
#[test]
fn a_guard_notices_by_itself_that_the_machine_has_slept() {
    let runtime = || Builder::new_current_thread().enable_all().build().expect("it starts");
    let blocked = runtime();
    let guard = blocked.block_on(async { FakeEtcd::new().session(YEAR).await?.mutex("name").lock().await });
    let guard = guard.expect("it is free");
    runtime().block_on(completes_after_sleep(guard.lost()));
}

/// Whoever has seen a deadline pass relies on the end of the hold.
#[tokio::test]
async fn a_renewal_after_the_deadline_revives_nothing() {
    let session = FakeEtcd::new().session(YEAR).await.expect("it opens");
    let guard = session.mutex("name").lock().await.expect("it is free");
    SLEPT.set(Some(YEAR));
    guard.held_lease().renewed(Moment::now());
    assert!(!guard.is_valid());
}

/// A fork has the state of its parent's generator.
#[test]
fn no_seed_decides_the_id_of_a_lease() {
    let seeded = || {
        fastrand::seed(1);
        random_id()
    };
    assert_ne!(seeded(), seeded());
}
