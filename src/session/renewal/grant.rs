//! The steps to a new lease: etcd grants it, and the session puts its session key.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{self, LeaseGrantOptions};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::Renewer;
use crate::client::kv::Epoch;
use crate::clock::Moment;
use crate::error::{CallError, Error, Loss, NO_FULL_ETCD, Result, Verdict, is_granted_before, verdict};
use crate::session::lease::file::LeaseFile;
use crate::session::lease::{Lease, random_id, times};
use crate::transport::{Transport, with_transport};
use crate::workers::spare::run_blocking;

/// How long to wait for a lease before another member is asked, so that a member that hangs does not use up all the
/// time.
const FIRST_HEDGE_DELAY: Duration = Duration::from_millis(200);

/// What all tries to get one lease share.
pub(super) struct WantedLease {
    /// We choose the id. If etcd's answer is lost, we can ask for the same lease again, or revoke it.
    pub(super) id: i64,
    file: Option<LeaseFile>,
    /// No try was sent earlier.
    since: Moment,
    epoch: Epoch,
}

impl WantedLease {
    pub(super) fn age(&self) -> Duration {
        Moment::now().since(self.since)
    }

    /// Removes its file, on a thread that may wait for the disk.
    pub(super) fn give_up(self) {
        if let Some(file) = self.file {
            drop(run_blocking(move || drop(file)));
        }
    }
}

impl Renewer {
    pub(super) async fn want_lease(&self) -> WantedLease {
        let file = if let Some(dir) = &self.core.lease_dir { dir.create().await } else { None };
        let id = file.as_ref().map_or_else(random_id, |file| file.lease);
        WantedLease { id, file, since: Moment::now(), epoch: self.core.kv.epoch() }
    }

    /// Asks for the lease. Its time counts from the first request with its id, so it may have ended when it comes.
    /// Fails with [`Loss::Expired`] instead of sending an id that is too old.
    pub(super) async fn grant(&self, wanted: &WantedLease, until: Instant) -> Result<Arc<Lease>> {
        let WantedLease { id, since, .. } = *wanted;
        let asked = self.core.ttl;
        let seconds = i64::try_from(asked.as_secs()).expect("checked by the builder");
        let grant = || {
            if wanted.age() > times::oldest_id_to_copy(asked) {
                return Err(Loss::Expired.into());
            }
            let mut client = self.requests.client.lease_client();
            Ok(async move {
                match client.grant(seconds, Some(LeaseGrantOptions::new().with_id(id))).await {
                    // Any earlier try was successful, but its answer was lost. etcd never grants less than we ask for.
                    Err(error) if is_granted_before(&error) => Ok(asked),
                    // kine answers so. It can neither renew nor revoke a lease, so nothing may be written there.
                    Ok(granted) if granted.id() != id || granted.ttl() <= 0 => {
                        Err(tonic::Status::unimplemented(NO_FULL_ETCD).into())
                    }
                    granted => Ok(Duration::from_secs(granted?.ttl().cast_unsigned())),
                }
            })
        };
        let ttl = self.answer(until, grant).await?;
        Ok(Arc::new(Lease::new(id, ttl, since, wanted.epoch.clone(), self.core.revoker())))
    }

    /// Returns the built-in connection, if the key has gone through one.
    pub(super) async fn put_key(&self, lease: &Lease, until: Instant) -> Result<Option<Transport>> {
        let id = lease.id;
        let put = || {
            let core = self.core.clone();
            let kv = self.requests.kv.clone();
            Ok(async move {
                let (revision, transport) = with_transport(core.put_session_key(kv, id)).await;
                Ok((revision?, transport))
            })
        };
        let (revision, transport) = self.answer(until, put).await?;
        lease.learn_session_key_revision(revision);
        Ok(transport)
    }

    /// Takes the last steps before the session uses a lease.
    pub(super) async fn accept(&self, wanted: WantedLease, lease: &Lease) {
        let core = &self.core;
        if let Some((dir, file)) = core.lease_dir.as_ref().zip(wanted.file) {
            dir.attach(file, lease).await;
        }
        core.remember_lease(&self.requests, lease, 0);
        if lease.ttl > core.ttl {
            tracing::info!(asked = ?core.ttl, granted = ?lease.ttl, "etcd raised the TTL to its minimum");
        }
    }

    /// The reply to a call, which is made again, perhaps to another member, if it takes long. The token is refreshed
    /// for the next one where that is what failed it. The answer to each call is waited for, in a task: a connection
    /// ends after some 1,000 answers to requests that were given up, and with it every session on it.
    async fn answer<T, F>(&self, until: Instant, call: impl Fn() -> Result<F>) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, etcd_client::Error>> + Send + 'static,
    {
        let begun = Instant::now();
        let mut answers = FuturesUnordered::new();
        while Instant::now() < until {
            answers.push(tokio::spawn(self.requests.call(call()?)));
            let task = tokio::select! {
                biased;
                task = answers.select_next_some() => task,
                () = sleep_until(until) => break,
                () = self.until_hedge(begun) => continue,
            };
            // The task fails only if the runtime shuts down.
            let Ok(answer) = task else { return Err(Error::Closed) };
            match answer {
                Ok(reply) => return Ok(reply),
                Err(error) if error.is_abandoned() => {}
                Err(CallError::TimedOut) => break,
                Err(CallError::Etcd(error)) => {
                    if verdict(&error) == Verdict::Reauthenticate {
                        self.requests.reauthenticate().await?;
                    }
                    return Err(Error::from(error).at(&self.requests.endpoints));
                }
            }
        }
        Err(Error::Unknown)
    }

    /// Completes when a call that was `begun` then may be hedged. That is never during a recovery.
    async fn until_hedge(&self, begun: Instant) {
        let due = Instant::now() + hedge_delay(begun);
        self.core.recovery.over().await;
        self.requests.acquire_hedge(due.duration_since(Instant::now())).await;
    }
}

/// Returns the pause before the next hedge of a call that was `begun` then. It grows, in case all of etcd is slow.
pub(super) fn hedge_delay(begun: Instant) -> Duration {
    FIRST_HEDGE_DELAY.max(begun.elapsed() / 5)
}
