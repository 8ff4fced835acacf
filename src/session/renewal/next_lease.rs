//! Gets a new lease after a loss, without making the load on etcd worse.
//!
//! 1. The session has no hold left to lose, so it [recovers](crate::transport::Recovery): it waits for slow answers.
//! 2. The recovery ends when etcd answers the session key or a probe promptly, since older requests are probably lost
//!    then. It also ends with the first hold, with the session, and at the latest [`RECOVERY_TIMEOUT`] after the grant.
//! 3. A lease that comes late is renewed before the session uses it. A new one would come as late.
//! 4. If its deadline passes first, or the history is rewound, the session asks for a new id at once.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{FutureExt as _, OptionFuture};
use tokio::time::{Instant, timeout};

use super::grant::{WantedLease, hedge_delay};
use super::{Kept, Renewer};
use crate::backoff::{self, Delays};
use crate::client::requests::CallLimit;
use crate::error::{Error, Loss, Result};
use crate::session::core::{Core, Phase};
use crate::session::lease::{Lease, times};
use crate::transport::warnings::LoggedCauses;
use crate::transport::{RECOVERY_TIMEOUT, SILENCE_THRESHOLD, empty_write};

/// The failures since the loss.
struct FailedGrants<'a> {
    core: &'a Core,
    /// It is revoked after the first try, so that etcd has one write of the session at a time.
    lost: Option<Arc<Lease>>,
    delays: Delays,
    causes: LoggedCauses,
}

impl FailedGrants<'_> {
    fn revoke_lost(&mut self) {
        if let Some(lost) = self.lost.take() {
            lost.revoke_when_unused();
        }
    }

    /// Reports why the session has no lease yet, and waits until it may try again, or is closed.
    async fn pause_after(&mut self, error: Error) {
        // etcd has refused nothing, and a lease that is too late has taken long enough.
        let needs_pause = !matches!(error, Error::Lost(Loss::Expired | Loss::Rewound));
        self.causes.once(&error, || tracing::warn!(%error, "no new lease yet"));
        self.core.phase.send_modify(|phase| {
            if let Phase::Between { refusal, .. } = phase {
                *refusal = error.is_final().then(|| Arc::new(error));
            }
        });
        if needs_pause {
            self.core.closing.run_until_cancelled(self.core.acquire_retry(&mut self.delays)).await;
        }
    }
}

impl Renewer {
    /// Returns the next lease, or `None` if the session was closed before there was one.
    pub(super) async fn next_lease(&self, lost: Arc<Lease>) -> Option<Kept<'_>> {
        let core = &self.core;
        let mut failures =
            FailedGrants { core, lost: Some(lost), delays: backoff::delays(), causes: LoggedCauses::default() };
        while !core.closing.is_cancelled() {
            let wanted = self.want_lease().await;
            let Some(lease) = self.until_granted(&wanted, &mut failures).await else {
                if core.closing.is_cancelled() {
                    core.revoker().try_once(wanted.id);
                    break;
                }
                // etcd is failing. If it has granted the lease, that has no key, and expires.
                wanted.give_up();
                continue;
            };
            let mut kept = Kept::new(self, lease.clone());
            let prepared = tokio::select! {
                biased;
                loss = kept.until_lost() => Err(loss.into()),
                prepared = timeout(RECOVERY_TIMEOUT, self.prepare(&lease, &mut failures)) => {
                    prepared.unwrap_or(Err(Error::Unknown))
                }
            };
            let Err(error) = prepared else {
                self.accept(wanted, &lease).await;
                return Some(kept);
            };
            drop(kept);
            lease.end(Loss::Expired);
            lease.revoke_when_unused();
            if !core.closing.is_cancelled() {
                wanted.give_up();
                failures.pause_after(error).await;
            }
        }
        failures.revoke_lost();
        None
    }

    /// Asks for the same lease until etcd has granted it, its id is too old, or the session is closed.
    async fn until_granted(&self, wanted: &WantedLease, failures: &mut FailedGrants<'_>) -> Option<Arc<Lease>> {
        let core = &self.core;
        while !core.closing.is_cancelled() && wanted.age() < times::oldest_id_to_retry(core.ttl) {
            core.recovery.begin();
            let mut granting = pin!(async {
                tokio::select! {
                    biased;
                    granted = self.grant(wanted, Instant::now() + RECOVERY_TIMEOUT) => granted,
                    never = self.probe_until_recovered(None).then(|()| pending()) => never,
                }
            });
            let Some(granted) = core.closing.run_until_cancelled(&mut granting).await else {
                failures.revoke_lost();
                core.finish();
                // The revocation must not overtake the grant.
                let _ = timeout(core.call_limit, granting).await;
                break;
            };
            failures.revoke_lost();
            match granted {
                Ok(lease) => return Some(lease),
                Err(error) => failures.pause_after(error).await,
            }
        }
        None
    }

    /// Puts the session key of a lease that is being renewed, and waits until it has enough time left.
    async fn prepare(&self, lease: &Lease, failures: &mut FailedGrants<'_>) -> Result<()> {
        loop {
            let sent = Instant::now();
            match self.put_key(lease, sent + RECOVERY_TIMEOUT).await {
                Ok(_) if sent.elapsed() < SILENCE_THRESHOLD => break self.core.recovery.end(),
                Ok(_) => break,
                Err(error) if error.is_transient() => failures.pause_after(error).await,
                Err(error) => return Err(error),
            }
        }
        lease.until_renewed_within(times::oldest_renewal_to_begin(lease.ttl)).await;
        Ok(())
    }

    /// Ends the recovery in time, once etcd has granted `lease`.
    pub(super) async fn finish_recovery(&self, lease: &Lease) {
        let _ = timeout(RECOVERY_TIMEOUT, self.probe_until_recovered(Some(lease))).await;
        self.core.recovery.end();
    }

    /// Completes when the recovery is over. Until then a probe goes in the place of each hedge, since a request may
    /// have met a member that hangs. A connection that cannot hedge finds that out by itself.
    async fn probe_until_recovered(&self, lease: Option<&Lease>) {
        let begun = Instant::now();
        let probing = async {
            loop {
                let late = OptionFuture::from(lease.map(|lease| self.while_renewals_are_late(lease)));
                tokio::join!(late, self.requests.acquire_hedge(hedge_delay(begun)));
                self.probe().await;
            }
        };
        tokio::select! {
            biased;
            () = self.core.recovery.over() => {}
            never = probing => never,
        }
    }

    /// Completes when a renewal is answered promptly, or none at all for a while. Late answers show that etcd is slow,
    /// as a probe would.
    async fn while_renewals_are_late(&self, lease: &Lease) {
        loop {
            let last = lease.sent();
            let prompt = timeout(self.core.call_limit, lease.until_renewed_within(SILENCE_THRESHOLD)).await;
            if prompt.is_ok() || lease.sent() == last {
                return;
            }
        }
    }

    /// Ends the recovery if etcd answers a write promptly.
    async fn probe(&self) {
        let mut kv = self.requests.kv.clone();
        // Patient probes would pile up in the queue of a client that cannot connect, in front of the user's requests.
        let probe = self.requests.call_under(CallLimit::Strict, async move { kv.txn(empty_write()).await });
        // In a task, so that the budget learns of a late answer.
        let answer = tokio::spawn(probe);
        if let Ok(Ok(Ok(_))) = timeout(SILENCE_THRESHOLD, answer).await {
            self.core.recovery.end();
        }
    }
}
