//! Ends the last lease of a session that is being closed.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::core::{Core, Phase};
use super::lease::{Lease, times};
use crate::backoff;
use crate::client::requests::Requests;
use crate::clock::Moment;
use crate::telemetry::hex;

/// If the work of a `run` takes longer than this to be dropped, a warning is logged.
const SLOW_DROP_THRESHOLD: Duration = Duration::from_secs(1);

/// For so long after its start, closing waits for the status of a job.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// First drops the work of every `run`. Then revokes the lease, which deletes all keys, and waits for that at most
/// until the lease has expired by itself. No lock waits for a status.
pub(super) async fn close(core: &Core, requests: &Requests, lease: &Lease) {
    let begun = Instant::now();
    core.phase.send_replace(Phase::Closing { last: lease.id });
    core.recovery.end();
    let remaining = || times::deadline(lease.sent(), lease.ttl).since(Moment::now());
    core.runs.close();
    if timeout(remaining().min(SLOW_DROP_THRESHOLD), core.runs.wait()).await.is_err() {
        tracing::warn!(runs = core.runs.len(), "a session that is being closed waits for work that is not dropped");
        let _ = timeout(remaining(), core.runs.wait()).await;
    }
    let expires_in = (lease.sent() + lease.ttl).since(Moment::now());
    let revoked = async {
        let Err(error) = requests.revoke(lease.id).await else { return };
        tracing::warn!(
            lease = lease.id,
            lease_hex = %hex(lease.id),
            %error,
            "etcd refuses to revoke a lease: the session asks until it expires"
        );
        // The caller of `close` expects that the keys are gone when it returns, and an operator may give the
        // permission.
        let mut delays = backoff::delays();
        while requests.revoke(lease.id).await.is_err() {
            sleep(delays.next()).await;
        }
    };
    if timeout(expires_in, revoked).await.is_err() {
        tracing::warn!(
            lease = lease.id,
            lease_hex = %hex(lease.id),
            "etcd has not confirmed that a lease is revoked, which expires by itself"
        );
    } else {
        lease.discard_file().await;
    }
    core.status_changes.close();
    let _ = timeout_at(begun + STATUS_TIMEOUT, core.status_changes.wait()).await;
}
