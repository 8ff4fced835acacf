//! A subscriber or a recorder may panic. So nothing calls them while its thread panics: that would abort the process.

use std::assert_matches;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use metrics::{Counter, Gauge, GaugeFn, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use tenure::testing::FakeEtcd;
use tenure::{Error, Health, Loss};
use tokio::runtime::Builder;
use tracing::span::Id;
use tracing::subscriber::set_default;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::common::log::listen_beside_other_tests;
use crate::common::{TestResult, soon, until};

const TTL: Duration = Duration::from_secs(10);

/// A subscriber and a recorder. It panics at a warning, unless its thread does already.
#[derive(Clone, Default)]
struct Listener {
    calls_in_panic: Arc<AtomicUsize>,
    closed_spans: Arc<AtomicUsize>,
}

impl Listener {
    fn note_call(&self) {
        self.calls_in_panic.fetch_add(thread::panicking().into(), SeqCst);
    }
}

impl<S: Subscriber> Layer<S> for Listener {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target().starts_with("tenure") {
            self.note_call();
            if *event.metadata().level() == Level::WARN && !thread::panicking() {
                resume_unwind(Box::new("the disk is full"));
            }
        }
    }

    fn on_close(&self, _: Id, _: Context<'_, S>) {
        self.note_call();
        self.closed_spans.fetch_add(1, SeqCst);
    }
}

impl Recorder for Listener {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        self.note_call();
        Counter::noop()
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        self.note_call();
        Gauge::from_arc(Arc::new(self.clone()))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        self.note_call();
        Histogram::noop()
    }
}

impl GaugeFn for Listener {
    fn increment(&self, _: f64) {
        self.note_call();
    }

    fn decrement(&self, _: f64) {
        self.note_call();
    }

    fn set(&self, _: f64) {
        self.note_call();
    }
}

/// Runs `test` on a thread that listens to it, and checks that nothing was called during a panic. Returns whether the
/// thread has ended without one.
fn listen(test: impl AsyncFnOnce(&Listener) -> TestResult + Send) -> bool {
    listen_beside_other_tests();
    let listener = Listener::default();
    let run = || {
        let only_ours = tracing_subscriber::filter::Targets::new().with_target("tenure", Level::INFO);
        let _subscriber = set_default(tracing_subscriber::registry().with(listener.clone()).with(only_ours));
        let _recorder = metrics::set_default_local_recorder(&listener);
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(test(&listener)).unwrap();
    };
    let ended = thread::scope(|scope| scope.spawn(run).join());
    assert_eq!(listener.calls_in_panic.load(SeqCst), 0);
    ended.is_ok()
}

#[test]
fn a_subscriber_that_panics_in_an_outage_ends_only_the_session() {
    assert!(listen(async |_| {
        let etcd = FakeEtcd::new();
        let session = etcd.session(TTL).await?;
        let _guard = session.mutex("name").lock().await?;
        etcd.freeze();
        soon("it ends", session.health().wait_for(|health| *health == Health::Lost(Loss::Closed))).await?;
        assert_matches!(session.mutex("other").lock().await, Err(Error::Closed));
        Ok(())
    }));
}

#[test]
fn a_task_that_panics_still_closes_the_spans_of_its_hold_and_its_wait() {
    assert!(listen(async |listener| {
        let session = FakeEtcd::new().session(TTL).await?;
        let mutex = session.mutex("name");
        let panics = tokio::spawn(async move {
            let _guard = mutex.lock().await.unwrap();
            let _ticket = mutex.enqueue().await.unwrap();
            resume_unwind(Box::new("on purpose"))
        });
        assert!(panics.await.is_err_and(|error| error.is_panic()));
        // The threads that close them take real time.
        tokio::time::resume();
        until("two waits and a hold", async || listener.closed_spans.load(SeqCst) == 3).await;
        Ok(())
    }));
}

#[test]
fn a_panic_that_drops_the_runtime_of_a_leader_calls_nobody() {
    assert!(!listen(async |_| {
        let election = FakeEtcd::new().session(TTL).await?.election("name");
        tokio::spawn(election.clone().run("", Default::default(), |_| pending()));
        until("it leads", async || election.term().is_some()).await;
        resume_unwind(Box::new("on purpose"))
    }));
}
