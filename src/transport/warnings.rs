//! Warns that etcd cannot be reached, or may be no cluster: where, why, and what follows.
//!
//! The command prints the events of this module.

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Code;

use super::failover::unanswered::Complaint;
use crate::error::Error;
use crate::sync::lock;

/// A patience from this length on stands for "no limit", so the warning does not name it.
const ENDLESS_PATIENCE: Duration = Duration::from_hours(365 * 24);

/// How long a session may take to open before it says why.
const SLOW_OPENING_THRESHOLD: Duration = Duration::from_secs(1);

const UNRENEWED: &str = "it answers, but does not renew the lease (etcd's grpc-proxy does so if authentication is on, or if \
                         one member hangs: connect to the members directly. If there is no such proxy, a member is \
                         slow, or cut off from etcd's leader)";

/// The causes of a failure that the log has named since the last success. Something that is retried warns once of each.
#[derive(Default)]
pub(crate) struct LoggedCauses(Mutex<BTreeSet<String>>);

impl LoggedCauses {
    /// Calls `warn` if the cause is new. Words with digits do not count: they are times, and keys of leases.
    pub(crate) fn once(&self, cause: &impl ToString, warn: impl FnOnce()) {
        let words = cause.to_string().split(' ').filter(|word| !word.contains(char::is_numeric)).collect();
        let is_new = lock(&self.0).insert(words);
        if is_new {
            warn();
        }
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }
}

/// Warns once while a session with patience waits for etcd: after a second, or as soon as a setting seems to be wrong.
pub(crate) struct Opening {
    reason: watch::Sender<OpeningFailure>,
}

struct OpeningFailure {
    text: String,
    has_hint: bool,
}

impl Opening {
    pub(crate) fn begin(endpoints: &str, patience: Option<Duration>) -> Self {
        let (reason, mut last) = watch::channel(OpeningFailure { text: at(endpoints, "no answer"), has_hint: false });
        if let Some(patience) = patience {
            tokio::spawn(async move {
                if let Ok(Err(_)) = timeout(SLOW_OPENING_THRESHOLD, last.wait_for(|reason| reason.has_hint)).await {
                    // The wait is over.
                    return;
                }
                let reason = last.borrow().text.clone();
                if patience < ENDLESS_PATIENCE {
                    tracing::warn!("{reason}; trying for up to {patience:?}");
                } else {
                    tracing::warn!("{reason}; trying until etcd answers");
                }
            });
        }
        Self { reason }
    }

    /// Records why a try has failed.
    pub(crate) fn failed(&self, error: &Error) {
        self.reason.send_replace(OpeningFailure { text: error.to_string(), has_hint: error.has_hint() });
    }
}

/// Why the renewals of a lease fail, as far as that is known.
#[derive(Default)]
pub(crate) struct RenewalFailure(Mutex<RenewalReasons>);

/// What has happened since the last renewal that succeeded.
#[derive(Default)]
struct RenewalReasons {
    /// Why the last stream broke.
    broken: Option<String>,
    /// etcd has said that the lease has less than its TTL left, after it was asked to renew it.
    is_unrenewed: bool,
}

impl RenewalFailure {
    pub(crate) fn set(&self, reason: String) {
        lock(&self.0).broken = Some(reason);
    }

    pub(crate) fn set_unrenewed(&self) {
        lock(&self.0).is_unrenewed = true;
    }

    pub(crate) fn clear(&self) {
        *lock(&self.0) = RenewalReasons::default();
    }

    /// Warns that the lease is in jeopardy, with the time that is `left` until its deadline.
    pub(crate) fn warn(&self, endpoints: &str, left: Duration) {
        let reason = match &*lock(&self.0) {
            RenewalReasons { is_unrenewed: true, .. } => at(endpoints, UNRENEWED),
            RenewalReasons { broken: Some(reason), .. } => at(endpoints, reason),
            RenewalReasons { .. } => at(endpoints, "no answer, or this process was paused"),
        };
        tracing::warn!(
            "renewals are failing: {reason}; unless one succeeds, all locks and leaderships are lost in {left:.1?}"
        );
    }
}

/// Warns that a member has been failing for long, and that no other one does better.
pub(super) fn no_way(member: &str, Complaint { kinds, refusal }: &Complaint) {
    let kinds: Vec<_> = kinds.iter().map(|kind| kind.plural()).collect();
    let kinds = kinds.join(" and ");
    let reason = refusal.as_deref().unwrap_or("no answer");
    tracing::warn!("cut off from etcd: {kinds} fail at {member} ({reason}), and no other member serves them");
}

/// Ends the warning of [`no_way`].
pub(super) fn way_is_back() {
    tracing::info!("etcd answers again");
}

/// Warns that the endpoints may lead to etcds that never formed a cluster.
pub(super) fn lone_member(member: &str) {
    tracing::warn!(
        member,
        "etcd has only one member, but there are several endpoints or addresses. If they lead to separate clusters, a \
         lock can have a holder in each"
    );
}

/// Warns of an endpoint that cannot work, beside others that can.
pub(super) fn flawed_endpoint(named: &str, flaw: Arguments<'_>) {
    tracing::warn!("the endpoint {named:?} cannot work: {flaw}");
}

fn at(endpoints: &str, reason: &str) -> String {
    Error::from_message(Code::Unavailable, reason).at(endpoints).to_string()
}

pub(super) fn unreadable_option(name: &str) {
    tracing::warn!(
        "cannot read the connect option `{name}` from this version of etcd-client: slow logins and requests may time out"
    );
}
