//! Spans and metrics.
//!
//! A subscriber or a recorder may panic, as on a full disk. If the thread is unwinding already, that aborts the
//! process. So whatever a `Drop` tells them goes through [`outside_panic`].
#![cfg_attr(
    not(feature = "metrics-0-25"),
    allow(unused_variables, dead_code, reason = "what is measured goes nowhere")
)]

use std::collections::BTreeSet;
use std::mem::ManuallyDrop;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use tokio::time::Instant;
use tracing::Span;
use tracing::field::Empty;

use crate::error::{Error, Loss, Result};
use crate::kind::Kind;
use crate::sync::lock;
use crate::token::FencingToken;

/// Whether any version of the `metrics` facade is switched on. The feature `metrics` includes this one.
pub(crate) const HAS_METRICS: bool = cfg!(feature = "metrics-0-25");

const STOPPED: &str = "this replica has stopped taking part";

/// Runs `$code` for each version of the facade that is switched on, with `metrics` as the name of that version.
///
/// Each version has its own recorder, and nothing tells which of them the program's exporter will install.
macro_rules! record {
    ($code:expr) => {
        #[cfg(feature = "metrics")]
        {
            $code;
        }
        #[cfg(feature = "metrics-0-25")]
        {
            use metrics_0_25 as metrics;
            $code;
        }
    };
}

/// The span and the start of a wait, from the request to the grant.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    kind: Kind,
    span: OpenSpan,
    since: Instant,
}

/// The span and the start of a hold, from the grant to its end.
#[derive(Debug)]
pub(crate) struct Holding {
    span: Mutex<Option<OpenSpan>>,
    kind: Kind,
    since: Instant,
}

/// Dropping a span tells the subscriber. It is boxed, so that a waiter keeps no room for [`Span::none`].
#[derive(Clone, Debug)]
struct OpenSpan(Option<Box<Span>>);

impl OpenSpan {
    fn new(span: Span) -> Self {
        Self((!span.is_none()).then(|| Box::new(span)))
    }

    fn get(&self) -> &Span {
        static NONE: Span = Span::none();
        self.0.as_deref().unwrap_or(&NONE)
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        if let Some(span) = self.0.take() {
            outside_panic(|| drop(span));
        }
    }
}

/// Calls `tell`: at once, or on another thread if this one is panicking. A task could be dropped by the same panic.
pub(crate) fn outside_panic(tell: impl FnOnce() + Send + 'static) {
    if !thread::panicking() {
        return tell();
    }
    // If no thread can be had, nothing of it may be dropped here.
    let tell = ManuallyDrop::new(tell);
    let _ = thread::Builder::new().spawn(move || ManuallyDrop::into_inner(tell)());
}

/// Returns a lease for the field `lease_hex`. It is padded as by `etcdctl`, so a search for the form of `tenure show`
/// finds it, too.
pub(crate) fn hex(lease: i64) -> String {
    format!("{lease:016x}")
}

/// Warns if the keys of `name` have the namespace twice. There can be any number of such names, so only the first one
/// of each namespace is logged.
pub(crate) fn warn_of_repeated_namespace(namespace: &str, name: &str) {
    static WARNED: Mutex<BTreeSet<Box<str>>> = Mutex::new(BTreeSet::new());
    if namespace.is_empty() || !name.starts_with(namespace) {
        return;
    }
    let is_first = lock(&WARNED).insert(namespace.into());
    if is_first {
        tracing::warn!(
            target: "tenure::namespace",
            "a name begins with its namespace, so etcd has it as {:?}: to share {name:?} with clients that have no \
             namespace, remove {namespace:?} from your names",
            format!("{namespace}{name}")
        );
    }
}

/// Logs the error that ends a call which is meant to run until shutdown. If the call was spawned, its result may be
/// read only then.
pub(crate) fn log_failure<T>(name: &str, ended: Result<T>) -> Result<T> {
    match &ended {
        // A panic is logged where it is caught.
        Ok(_) | Err(Error::Closed | Error::Lost(Loss::Closed) | Error::Panicked { .. }) => {}
        Err(error) => log_stop(name, error),
    }
    ended
}

/// Logs that `error` has ended the replica's part in `name`.
pub(crate) fn log_stop(name: &str, error: &Error) {
    tracing::error!(name, %error, "{STOPPED}");
}

/// Does the same for an error of the user's work, which need not be printable.
pub(crate) fn log_failure_of_work(name: &str) {
    tracing::error!(name, error = "the work has returned an error", "{STOPPED}");
}

impl Waiting {
    pub(crate) fn new(kind: Kind, name: &str, identity: &str) -> Self {
        if kind == Kind::Election {
            record!(metrics::gauge!("tenure_leading", "name" => name.to_owned()).increment(0));
        }
        let span = tracing::info_span!("wait", kind = kind.label(), name, identity, key = Empty, token = Empty);
        Self { kind, span: OpenSpan::new(span), since: Instant::now() }
    }

    /// Records the key of the place.
    pub(crate) fn under(&self, key: &[u8]) {
        self.span.get().record("key", &*String::from_utf8_lossy(key));
    }

    /// Reports that the place was lost and queues again.
    pub(crate) fn again(&self, name: &str, lost: i64, lease: i64) {
        let message = "a place in the queue was lost, and is taken again at the back";
        tracing::warn!(parent: self.span.get(), name, lost, lease, lost_hex = %hex(lost), lease_hex = %hex(lease), "{message}");
        record!(metrics::counter!("tenure_reentries_total", "kind" => self.kind.label()).increment(1));
    }

    /// Somebody whom it waits for will not go by itself.
    pub(crate) fn for_ever(&self, name: &str, key: &[u8]) {
        let key = String::from_utf8_lossy(key);
        let key = key.escape_debug();
        tracing::warn!(parent: self.span.get(), name, "waits for {key}, which has no lease and will not expire");
    }

    /// Records how many keys were ahead when the place entered the queue.
    pub(crate) fn behind(&self, ahead: u32) {
        record!(metrics::histogram!("tenure_queue_length", "kind" => self.kind.label()).record(ahead));
    }

    /// Records what ended a wait: `memory`, `receipt`, `event` or `list`.
    pub(crate) fn handed_over(&self, by: &'static str) {
        record!(metrics::counter!("tenure_handovers_total", "kind" => self.kind.label(), "by" => by).increment(1));
    }

    pub(crate) fn granted(&self, name: &str, identity: &str, key: &str, token: FencingToken) -> Holding {
        let Self { kind, since, .. } = *self;
        let span = self.span.get();
        span.record("token", token.0);
        record!(metrics::histogram!("tenure_wait_seconds", "kind" => kind.label()).record(since.elapsed()));
        let kind_label = kind.label();
        let held = tracing::info_span!("hold", kind = kind_label, name, identity, key, token = token.0);
        held.follows_from(span);
        Holding { span: Mutex::new(Some(OpenSpan::new(held))), kind, since: Instant::now() }
    }
}

impl Holding {
    /// Ends the span of the hold. `loss` is `None` for a release.
    pub(crate) fn ended(&self, loss: Option<Loss>) {
        drop(lock(&self.span).take());
        if !HAS_METRICS {
            return;
        }
        let kind = self.kind.label();
        let held = self.since.elapsed();
        outside_panic(move || {
            record!({
                metrics::histogram!("tenure_hold_seconds", "kind" => kind).record(held);
                if let Some(loss) = loss {
                    metrics::counter!("tenure_losses_total", "kind" => kind, "reason" => reason(loss)).increment(1);
                }
            });
        });
    }
}

fn reason(loss: Loss) -> &'static str {
    match loss {
        Loss::Expired => "expired",
        Loss::Refused => "refused",
        Loss::Revoked => "revoked",
        Loss::Deleted => "deleted",
        Loss::Rewound => "rewound",
        Loss::Closed => "closed",
        Loss::Released => "released",
    }
}

/// Adds 1 to a gauge for as long as it lives. Several sessions of a process share each gauge.
#[must_use = "the gauge falls again when this is dropped"]
pub(crate) struct Counted {
    #[cfg(feature = "metrics")]
    gauge: metrics::Gauge,
    #[cfg(feature = "metrics-0-25")]
    gauge_0_25: metrics_0_25::Gauge,
}

impl Counted {
    /// Counts a term in the election `name`.
    pub(crate) fn term(name: &str) -> Self {
        Self::new("tenure_leading", "name", name)
    }

    /// Counts a session whose lease is `safe`, in `jeopardy` or `lost`.
    pub(crate) fn session(health: &str) -> Self {
        Self::new("tenure_sessions", "health", health)
    }

    fn new(metric: &'static str, label: &'static str, value: &str) -> Self {
        let counted = Self {
            #[cfg(feature = "metrics")]
            gauge: metrics::gauge!(metric, label => value.to_owned()),
            #[cfg(feature = "metrics-0-25")]
            gauge_0_25: metrics_0_25::gauge!(metric, label => value.to_owned()),
        };
        #[cfg(feature = "metrics")]
        counted.gauge.increment(1);
        #[cfg(feature = "metrics-0-25")]
        counted.gauge_0_25.increment(1);
        counted
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        #[cfg(feature = "metrics")]
        let gauge = self.gauge.clone();
        #[cfg(feature = "metrics-0-25")]
        let gauge_0_25 = self.gauge_0_25.clone();
        outside_panic(move || {
            #[cfg(feature = "metrics")]
            gauge.decrement(1);
            #[cfg(feature = "metrics-0-25")]
            gauge_0_25.decrement(1);
        });
    }
}

/// Records a renewal that took `took`, when `left` remained until the deadline.
pub(crate) fn renewed(took: Duration, left: Duration) {
    record!({
        metrics::histogram!("tenure_renewal_seconds").record(took);
        metrics::histogram!("tenure_renewal_margin_seconds").record(left);
    });
}

pub(crate) fn renewal_failed() {
    record!(metrics::counter!("tenure_renewal_failures_total").increment(1));
}

pub(crate) fn jeopardy() {
    record!(metrics::counter!("tenure_jeopardies_total").increment(1));
}

pub(crate) fn watches_restarted() {
    record!(metrics::counter!("tenure_watch_restarts_total").increment(1));
}

/// Records a datagram that had no effect.
pub(crate) fn datagram_refused(reason: &'static str) {
    record!(metrics::counter!("tenure_datagrams_refused_total", "reason" => reason).increment(1));
}

/// Describes the metrics to the installed recorder, and lets them begin at 0.
pub(crate) fn describe() {
    record!({
        use metrics::Unit::{Count, Seconds};
        use metrics::{describe_counter, describe_gauge, describe_histogram};

        describe_histogram!("tenure_wait_seconds", Seconds, "From asking for a hold to its grant, by kind of lock");
        describe_histogram!("tenure_hold_seconds", Seconds, "From the grant of a hold to its end, by kind of lock");
        describe_histogram!("tenure_queue_length", Count, "Keys that a place had to wait for as it entered its queue");
        describe_histogram!("tenure_renewal_seconds", Seconds, "From sending a renewal of a lease to its reply");
        describe_histogram!(
            "tenure_renewal_margin_seconds",
            Seconds,
            "What a renewal left of the time to the deadline"
        );
        describe_counter!("tenure_renewal_failures_total", Count, "Streams of renewals that broke");
        describe_counter!("tenure_jeopardies_total", Count, "Times that a lease was about to expire without a renewal");
        describe_counter!("tenure_losses_total", Count, "Holds that ended without a release, by kind and reason");
        describe_counter!("tenure_reentries_total", Count, "Places in a queue that were lost and taken again");
        describe_counter!("tenure_handovers_total", Count, "Waits that ended with a hold, by what ended them");
        describe_counter!("tenure_datagrams_refused_total", Count, "Datagrams that had no effect, by reason");
        describe_counter!("tenure_watch_restarts_total", Count, "Watch streams that broke and were opened again");
        describe_gauge!("tenure_leading", Count, "1 while this process leads the election, else 0");
        describe_gauge!("tenure_sessions", Count, "Open sessions, by the health of their lease");
    });
    begin_at_zero();
}

/// Prometheus sees no increase in a counter that first appears with 1, so an alert would miss the first event.
fn begin_at_zero() {
    record!({
        use metrics::{counter, gauge};

        for kind in [Kind::Mutex, Kind::Election, Kind::Read, Kind::Write, Kind::Semaphore].map(Kind::label) {
            counter!("tenure_reentries_total", "kind" => kind).increment(0);
            for loss in [Loss::Expired, Loss::Refused, Loss::Revoked, Loss::Deleted, Loss::Rewound, Loss::Closed] {
                counter!("tenure_losses_total", "kind" => kind, "reason" => reason(loss)).increment(0);
            }
            for by in ["memory", "receipt", "event", "list"] {
                counter!("tenure_handovers_total", "kind" => kind, "by" => by).increment(0);
            }
        }
        for reason in ["malformed", "unknown", "forged", "limit"] {
            counter!("tenure_datagrams_refused_total", "reason" => reason).increment(0);
        }
        for name in ["tenure_renewal_failures_total", "tenure_jeopardies_total", "tenure_watch_restarts_total"] {
            counter!(name).increment(0);
        }
        for health in ["safe", "jeopardy", "lost"] {
            gauge!("tenure_sessions", "health" => health).increment(0);
        }
    });
}
