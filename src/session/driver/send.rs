//! Takes the engine's requests to etcd, and its replies back.
//!
//! 1. Each call has a task. So it goes on whatever its caller does.
//! 2. No request is dropped before its time limit, because a connection ends after some 1,000 unwanted answers.
//! 3. The engine retries a request as soon as it hears of a failure. So the delay between retries comes before that.
//!    The engine itself waits for the budget.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;

use super::state::RunningEngine;
use super::view::PlaceView;
use crate::backoff;
use crate::client::budget::CallPurpose;
use crate::client::data_below;
use crate::engine::batch::{Batch, BatchReply};
use crate::engine::messages::{Failure, Op, Reply, Request};
use crate::engine::wire::{Call, Response};
use crate::error::{CallError, Error, Loss, Verdict};
use crate::session::core::Core;
use crate::telemetry::hex;

impl Core {
    /// Sends requests that were not collected.
    pub(super) fn launch(self: &Arc<Self>, batch: Batch) {
        self.call_for(batch, Self::hear);
    }

    /// Sends collected requests. The worker hears the reply, so that it has woken all callers before one of them runs.
    /// The spare thread would wake them one by one, and their next batches would be tiny.
    pub(super) fn launch_collected(self: &Arc<Self>, batch: Batch) {
        if self.spare.is_none() {
            return self.launch(batch);
        }
        self.call_for(batch, |core, batch, outcome| core.run_on_worker(|core| core.hear(batch, outcome)));
    }

    fn call_for(self: &Arc<Self>, batch: Batch, hear: fn(&Arc<Self>, Batch, Result<BatchReply, CallError>)) {
        self.driver.outbox.calls.fetch_add(1, Relaxed);
        let core = self.clone();
        self.spawn(async move {
            let outcome = core.call_in_own_task(purpose_of(&batch), core.send(&batch)).await;
            hear(&core, batch, outcome);
        });
    }

    fn hear(self: &Arc<Self>, batch: Batch, outcome: Result<BatchReply, CallError>) {
        self.driver.outbox.calls.fetch_sub(1, Relaxed);
        let error = match outcome {
            // After a rewind, no reply counts while the watch stream of the former history may still report.
            Ok(reply) if self.watches_this_history() => return self.deliver(&batch, reply),
            // Such a reply is as good as none.
            Ok(_) => CallError::TimedOut,
            Err(error) => error,
        };
        let core = self.clone();
        self.spawn(async move {
            if let Some(reply) = core.closing.run_until_cancelled(core.judge(&batch, error)).await {
                core.deliver(&batch, reply);
            }
        });
    }

    async fn send(&self, batch: &Batch) -> Result<BatchReply, etcd_client::Error> {
        let mut kv = self.kv.clone();
        let response = match batch.encode() {
            Call::Get(key, options) => Response::Get(kv.get(key, Some(options)).await?),
            Call::Delete(key) => Response::Delete(kv.delete(key).await?),
            Call::Txn(txn) => Response::Txn(kv.txn(txn).await?),
        };
        let names: Vec<_> = batch.requests().iter().map(|request| &*request.name).collect();
        match &response {
            Response::Get(list) => data_below::check_list(&names, list),
            Response::Txn(reply) => data_below::check_txn(&names, reply),
            Response::Delete(_) => {}
        }
        batch.decode(&response).ok_or_else(|| etcd_client::Error::Internal("a reply is incomplete".into()))
    }

    fn deliver(self: &Arc<Self>, batch: &Batch, reply: BatchReply) {
        match reply {
            BatchReply::Each(replies) => {
                log_findings_of_check(&batch.requests()[0], &replies[0]);
                self.report(|running| {
                    for (request, reply) in batch.requests().iter().zip(replies) {
                        running.engine.replied(request, reply);
                    }
                });
            }
            BatchReply::Split => {
                for request in batch.requests() {
                    self.launch(Batch::of(request.clone()));
                }
            }
        }
    }

    /// Returns what an error means, when it is time for the next request.
    async fn judge(self: &Arc<Self>, batch: &Batch, error: CallError) -> BatchReply {
        let first = &batch.requests()[0];
        if purpose_of(batch) == CallPurpose::Check {
            self.prepare_next_check(&error).await;
            let error = self.failed(error);
            let is_too_long = error.has_too_many_operations() || error.is_too_large();
            return batch.fail(if is_too_long { Failure::Never } else { Failure::Again });
        }

        let meaning = error.verdict();
        tracing::debug!(name = first.name.as_str(), ?error, ?meaning, "a request failed");

        // etcd may say "no space" after it has deleted the keys. The next deletion then finds none.
        if error.may_come_late() || meaning == Verdict::Exhausted && batch.deletes() {
            self.report(|running| {
                for request in batch.requests() {
                    running.engine.doubt(request);
                }
            });
        }

        if error.is_too_large() && batch.requests().len() == 1 {
            self.report(|running| running.engine.too_large(first));
        }

        let answer = error.answer();
        self.warn_of_standstill(first, &answer);
        let error = self.failed(error);
        let (failure, error) = match meaning {
            Verdict::NoLease => return batch.fail(Failure::NoLease),
            Verdict::Again => (Failure::Again, error),
            Verdict::Unknown => (Failure::Unknown, error),
            Verdict::Exhausted => (Failure::Full, error),
            Verdict::Never => (Failure::Never, error),
            Verdict::Reauthenticate => match self.reauthenticate().await {
                Ok(()) => (Failure::Again, Error::Unknown),
                Err(refusal) => (Failure::Never, refusal),
            },
        };

        // If the batch is split, its requests are sent again, and their callers hear of no error yet.
        let reply = batch.fail(failure);
        if matches!(reply, BatchReply::Split) {
            if error.has_too_many_operations() {
                self.driver.outbox.limit.fetch_min(batch.operations() / 2, Relaxed);
            }
            return reply;
        }

        for request in &batch.requests()[1..] {
            self.pass_on(request, failure, error.duplicate(), &answer);
        }
        self.pass_on(first, failure, error, &answer);
        if failure != Failure::Never || batch.deletes() {
            self.outage.pause(backoff::delay(first.failures)).await;
        }
        reply
    }

    /// Frees the in-flight permit of a request that has failed, and keeps the error for its caller.
    fn pass_on(self: &Arc<Self>, request: &Request, failure: Failure, error: Error, answer: &str) {
        let place = self.report(|RunningEngine { engine, views, .. }| {
            engine.return_permit(request);
            let place = views.get(&request.place).filter(|place| place.lease.id == request.config.lease)?;
            match failure {
                // One request in three may meet a member that hangs. In a row, their time limits would add up.
                Failure::Unknown if self.budget.caller.can_hedge() => engine.give_up_order(&place.key),
                Failure::Again | Failure::Unknown => engine.keep_order(place.id, &place.key),
                _ => {}
            }
            Some(place.clone())
        });
        if let Some(place) = place.flatten() {
            note_failure(&place, request, failure, error);
            if matches!((&request.op, failure), (Op::Leave { .. }, Failure::Again | Failure::Unknown)) {
                note_failing_release(&place, answer);
            }
        }
    }
}

/// A check is always sent alone.
fn purpose_of(batch: &Batch) -> CallPurpose {
    match batch.requests()[0].op {
        Op::Check(_) => CallPurpose::Check,
        _ => CallPurpose::Work,
    }
}

/// A check asks for keys that the session believes to exist. The event of one that is gone may still be on its way.
fn log_findings_of_check(request: &Request, reply: &Reply) {
    let (Op::Check(asked), Reply::Listed(found)) = (&request.op, reply) else { return };
    let name = request.name.as_str();
    for key in asked.iter().filter(|key| found.keys.iter().all(|listed| listed.key != **key)) {
        let key = String::from_utf8_lossy(key);
        tracing::debug!(target: "tenure::check", name, key = &*key, "a check found that a key is gone");
    }
}

/// Tells the lease since when the key of a place cannot be deleted.
fn note_failing_release(place: &PlaceView, answer: &str) {
    if !place.status().has_left() {
        let since = *place.status().setbacks_mut().failing.get_or_insert_with(Instant::now);
        place.lease.release_failed(place.lock_request.name.as_str(), since, answer);
    }
}

/// Keeps the error for the caller of a place. Gives the lease up if etcd has refused for one TTL to delete its key,
/// which would block its queue for ever.
fn note_failure(place: &PlaceView, request: &Request, failure: Failure, error: Error) {
    let mut status = place.status();
    if status.ended.is_none() {
        status.setbacks_mut().error = Some(error);
    }
    let key_stays = matches!((&request.op, failure), (Op::Leave { voids: false, .. }, Failure::Never | Failure::Full));
    if !key_stays {
        return;
    }
    let refused_since = *status.setbacks_mut().refused.get_or_insert_with(Instant::now);
    drop(status);
    if refused_since.elapsed() > place.lease.ttl {
        let name = request.name.as_str();
        tracing::error!(name, lease = place.lease.id, lease_hex = %hex(place.lease.id), "etcd refuses to release a key: giving the lease up");
        place.lease.end(Loss::Expired);
    }
}
