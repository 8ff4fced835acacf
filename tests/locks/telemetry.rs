//! What an operator sees: spans, metrics, and warnings only if there is something to do.
//!
//! Spans and metrics are collected on the thread of the test, which runs everything.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::common::{self, ByHand, IfFree as _, LIMIT, Progress, TestResult, World, equals, on_etcd, until};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tenure::etcd_client::PutOptions;
use tenure::testing::FakeEtcd;
use tenure::{Loss, Session};
use tokio::time::timeout;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Layer, Registry};

/// The spans of the crate with their fields, and its warnings.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<Log>>);

#[derive(Default)]
struct Log {
    spans: Vec<Span>,
    warnings: Vec<String>,
}

#[derive(Clone, Default)]
struct Span {
    id: u64,
    name: &'static str,
    fields: Fields,
    closed: bool,
}

#[derive(Clone, Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }
}

impl Seen {
    fn log<T>(&self, look: impl FnOnce(&mut Log) -> T) -> T {
        look(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The newest span of this name.
    fn span(&self, name: &str) -> Span {
        self.log(|log| log.spans.iter().rfind(|span| span.name == name).cloned()).expect("there is one")
    }

    fn warnings(&self) -> Vec<String> {
        self.log(|log| log.warnings.clone())
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Seen {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, _: Context<'_, S>) {
        if attributes.metadata().target().starts_with("tenure") {
            let mut span = Span { id: id.into_u64(), name: attributes.metadata().name(), ..Span::default() };
            attributes.record(&mut span.fields);
            self.log(|log| log.spans.push(span));
        }
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, _: Context<'_, S>) {
        self.log(|log| {
            let span = log.spans.iter_mut().rfind(|span| span.id == id.into_u64());
            if let Some(span) = span {
                values.record(&mut span.fields);
            }
        });
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target().starts_with("tenure") && *event.metadata().level() <= Level::WARN {
            let mut fields = Fields::default();
            event.record(&mut fields);
            self.log(|log| log.warnings.push(format!("{:?}", fields.0)));
        }
    }

    fn on_close(&self, id: Id, _: Context<'_, S>) {
        self.log(|log| {
            let span = log.spans.iter_mut().rfind(|span| span.id == id.into_u64());
            if let Some(span) = span {
                span.closed = true;
            }
        });
    }
}

fn listen() -> (Seen, tracing::subscriber::DefaultGuard) {
    common::log::listen_beside_other_tests();
    let seen = Seen::default();
    let listening = tracing::subscriber::set_default(Registry::default().with(seen.clone()));
    (seen, listening)
}

async fn session(world: &World) -> TestResult<Session> {
    Ok(world.builder().ttl(common::LONG).identity("api-7").open().await?)
}

/// So that a trace shows what a request waited for, and by which token its writes can be told.
#[tokio::test]
async fn a_wait_and_a_hold_are_spans() -> TestResult {
    let (seen, _listening) = listen();
    on_etcd(async |world| {
        let session = session(world).await?;
        let guard = session.mutex("name").lock().await?;
        let token = guard.token().to_string();
        for name in ["wait", "hold"] {
            let fields = seen.span(name).fields.0;
            let field = |name: &str| fields.get(name).map(String::as_str);
            assert_eq!(field("kind"), Some("mutex"));
            assert_eq!(field("name"), Some("name"));
            assert_eq!(field("identity"), Some("api-7"));
            assert_eq!(field("key"), Some(guard.key()));
            assert_eq!(field("token"), Some(&*token));
        }
        let held = seen.span("hold");
        assert!(!held.closed, "it is held");
        assert!(seen.span("wait").closed, "nobody waits any more");
        guard.unlock().await?;
        until("the span of the hold is closed", async || seen.span("hold").closed).await;

        let term = session.election("office").campaign("here").await?;
        assert_eq!(seen.span("hold").fields.0.get("kind").map(String::as_str), Some("election"));
        term.resign().await?;
        Ok(session.close().await?)
    })
    .await
}

/// Somebody put a key by hand, or a client without a lease holds: nobody gets the lock before an operator deletes it.
#[tokio::test]
async fn a_wait_behind_a_key_without_a_lease_is_warned_of_once() -> TestResult {
    let (seen, _listening) = listen();
    on_etcd(async |world| {
        world.client().put("name/stray", "", None).await?;
        let session = session(world).await?;
        let mut ticket = session.mutex("name").enqueue().await?;
        common::waits(&mut ticket).await;
        until("it warns", async || !seen.warnings().is_empty()).await;
        world.client().delete("name/stray", None).await?;
        common::holds(&mut ticket).await?.unlock().await?;
        let warned = seen.warnings();
        let told = "waits for name/stray, which has no lease and will not expire";
        assert_matches!(&*warned, [warning] if warning.contains(told));
        Ok(session.close().await?)
    })
    .await
}

/// A candidate lists keys without their values. Some versions of etcd do not tell the leases then.
#[tokio::test(start_paused = true)]
async fn a_candidate_is_warned_of_keys_without_a_lease_only() -> TestResult {
    for hides_leases in [false, true] {
        let (seen, _listening) = listen();
        let etcd = FakeEtcd::new();
        if hides_leases {
            etcd.hide_leases();
        }
        let session = etcd.session(common::LONG).await?;
        let mut client = etcd.client().await?;
        let lease = client.lease_grant(600, None).await?.id();
        client.put("leased/by-hand", "", Some(PutOptions::new().with_lease(lease))).await?;
        client.put("stray/by-hand", "", None).await?;
        let (leased, stray) = (session.election("leased"), session.election("stray"));
        let (mut one, mut other) = (leased.enqueue("here").await?, stray.enqueue("here").await?);
        for ticket in [&mut one, &mut other] {
            assert_matches!(ByHand::new(ticket.granted()).poll_until_quiet().await, Progress::Quiet, "it leads");
        }
        let warned = seen.warnings();
        let told = "waits for stray/by-hand, which has no lease and will not expire";
        assert_matches!(&*warned, [warning] if warning.contains(told));
        drop((one, other));
        session.close().await?;
    }
    Ok(())
}

/// An operator who deletes a key by mistake, or in vain, learns why it is back.
#[tokio::test]
async fn a_deleted_registration_is_warned_of_once() -> TestResult {
    let (seen, _listening) = listen();
    on_etcd(async |world| {
        let session = session(world).await?;
        let registration = session.register("services/a", "one").await?;
        let warnings = |count| {
            let seen = &seen;
            async move {
                until("a warning", async || seen.warnings().len() >= count).await;
                let warned = seen.warnings();
                let told = "somebody deleted a key that the session keeps: it is written again";
                let is_told = |warning: &String| warning.contains(told) && warning.contains("services/a");
                assert!(warned.len() == count && warned.iter().all(is_told), "{warned:?}");
            }
        };
        // The update may find out first.
        world.client().delete("services/a", None).await?;
        registration.update("two").await?;
        warnings(1).await;
        world.client().delete("services/a", None).await?;
        warnings(2).await;
        registration.withdraw().await?;
        warnings(2).await;
        Ok(session.close().await?)
    })
    .await
}

/// Who is woken by a warning finds something to do.
#[tokio::test]
async fn what_goes_well_warns_of_nothing() -> TestResult {
    let (seen, _listening) = listen();
    on_etcd(async |world| {
        let session = session(world).await?;
        let mutex = session.mutex("name");
        let guard = mutex.lock().await?;
        assert!(mutex.try_lock().await.if_free()?.is_none());
        let mut waiting = mutex.enqueue().await?;
        drop(mutex.enqueue().await?);
        guard.unlock().await?;
        drop(waiting.granted().await?);
        Ok(session.close().await?)
    })
    .await?;
    assert_eq!(seen.warnings(), Vec::<String>::new());
    Ok(())
}

/// A place that has to be taken again is one that others have passed.
#[tokio::test]
async fn a_lost_place_is_a_warning_that_names_it() -> TestResult {
    let (seen, _listening) = listen();
    on_etcd(async |world| {
        let [holder, waiter] = [session(world).await?, session(world).await?];
        let guard = holder.mutex("name").lock().await?;
        let mut ticket = waiter.mutex("name").enqueue().await?;
        world.client().lease_revoke(waiter.lease_id()).await?;
        let mut granted = std::pin::pin!(ticket.granted());
        until("the place is taken again", async || {
            assert!(timeout(Duration::from_millis(10), &mut granted).await.is_err(), "it is held");
            seen.warnings().iter().any(|warning| warning.contains("taken again") && warning.contains("\"name\""))
        })
        .await;
        guard.unlock().await?;
        timeout(LIMIT, granted).await??.unlock().await?;
        holder.close().await?;
        Ok(waiter.close().await?)
    })
    .await
}

fn value(page: &PrometheusHandle, series: &str) -> Option<f64> {
    page.render().lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[tokio::test]
async fn metrics_count_what_happens() -> TestResult {
    let recorder = PrometheusBuilder::new().build_recorder();
    let page = recorder.handle();
    let _recording = metrics_0_25::set_default_local_recorder(&recorder);
    let has = |line: &str| page.render().lines().any(|found| found == line);
    on_etcd(async |world| {
        let session = session(world).await?;
        // Prometheus sees no increase in a counter that first appears with 1.
        let counters = || page.render().lines().filter(|line| line.contains("_total")).count();
        let at_first = counters();
        assert!(has("tenure_losses_total{kind=\"mutex\",reason=\"deleted\"} 0"), "{}", page.render());
        assert!(has("tenure_jeopardies_total 0"), "{}", page.render());
        let other = self::session(world).await?;
        let mutex = session.mutex("name");
        let guard = mutex.lock().await?;
        let mut ticket = other.mutex("name").enqueue().await?;
        guard.unlock().await?;
        let guard = ticket.granted().await?;
        assert!(has("tenure_wait_seconds_count{kind=\"mutex\"} 2"), "{}", page.render());
        assert!(has("tenure_hold_seconds_count{kind=\"mutex\"} 1"), "{}", page.render());
        assert!(has("tenure_queue_length_count{kind=\"mutex\"} 2"), "{}", page.render());
        assert!(has("tenure_queue_length_sum{kind=\"mutex\"} 1"), "{}", page.render());

        let mut ticket = mutex.enqueue().await?;
        world.client().delete(guard.key(), None).await?;
        assert_eq!(guard.lost().await, Loss::Deleted);
        drop(guard);
        assert!(has("tenure_losses_total{kind=\"mutex\",reason=\"deleted\"} 1"), "{}", page.render());
        let guard = ticket.granted().await?;
        let mut ticket = other.mutex("name").enqueue().await?;
        let mut granted = std::pin::pin!(ticket.granted());
        // Each time once, whether it hears first that its key is gone or that its lease is.
        for losses in 1..=10 {
            world.client().lease_revoke(other.lease_id()).await?;
            until("the place is taken again", async || {
                assert!(timeout(Duration::from_millis(10), &mut granted).await.is_err(), "it is held");
                // It has heard that it stands: a place whose loss comes before that was never known to be one.
                has(&format!("tenure_queue_length_count{{kind=\"mutex\"}} {}", 4 + losses))
            })
            .await;
            assert!(has(&format!("tenure_reentries_total{{kind=\"mutex\"}} {losses}")), "{}", page.render());
        }
        guard.unlock().await?;
        granted.await?.unlock().await?;

        assert_eq!(counters(), at_first, "a counter did not begin at 0: {}", page.render());
        let acknowledged = |line: &str| line.starts_with("tenure_renewal_seconds_count");
        assert!(page.render().lines().any(acknowledged), "{}", page.render());
        assert!(page.render().contains("tenure_renewal_margin_seconds"), "{}", page.render());
        session.close().await?;
        Ok(other.close().await?)
    })
    .await
}

#[tokio::test]
async fn metrics_count_streams_that_break() -> TestResult {
    let recorder = PrometheusBuilder::new().build_recorder();
    let page = recorder.handle();
    let _recording = metrics_0_25::set_default_local_recorder(&recorder);
    on_etcd(async |world| {
        let session = session(world).await?;
        let guard = session.mutex("name").lock().await?;
        // The second one, of the guard's key, shows that the stream is open.
        equals("watches", 2.0, async || world.watches().await).await;
        world.etcd.kill(0)?;
        world.etcd.restart(0).await?;
        until("the streams are opened again", async || {
            let counters = ["tenure_watch_restarts_total", "tenure_renewal_failures_total"];
            counters.iter().all(|counter| value(&page, counter) > Some(0.0))
        })
        .await;
        guard.unlock().await?;
        Ok(session.close().await?)
    })
    .await
}

/// A leader whose lease is lost leads no more, even if it still has its guard.
#[tokio::test(start_paused = true)]
async fn gauges_say_who_leads_and_how_the_lease_is() -> TestResult {
    let recorder = PrometheusBuilder::new().build_recorder();
    let page = recorder.handle();
    let _recording = metrics_0_25::set_default_local_recorder(&recorder);
    let leading = async || value(&page, "tenure_leading{name=\"office\"}");
    let sessions = async || {
        ["safe", "jeopardy", "lost"].map(|health| value(&page, &format!("tenure_sessions{{health=\"{health}\"}}")))
    };
    let etcd = FakeEtcd::new();
    let (session, other) = (etcd.session(Duration::from_secs(10)).await?, etcd.session(common::LONG).await?);
    equals("sessions", [2.0, 0.0, 0.0].map(Some), sessions).await;

    etcd.client().await?.put("office/0", "", None).await?;
    let mut ticket = session.election("office").enqueue("here").await?;
    assert_eq!(leading().await, Some(0.0));
    etcd.delete("office/0");
    let _term = ticket.granted().await?;
    assert_eq!(leading().await, Some(1.0));

    etcd.disconnect(&session);
    equals("sessions", [1.0, 1.0, 0.0].map(Some), sessions).await;
    assert_eq!(leading().await, Some(1.0));
    equals("sessions", [1.0, 0.0, 1.0].map(Some), sessions).await;
    equals("leading", Some(0.0), leading).await;

    other.election("office").campaign("there").await?.resign().await?;
    equals("leading", Some(0.0), leading).await;
    etcd.reconnect(&session);
    equals("sessions", [2.0, 0.0, 0.0].map(Some), sessions).await;
    session.close().await?;
    other.close().await?;
    equals("sessions", [Some(0.0); 3], sessions).await;
    Ok(())
}
