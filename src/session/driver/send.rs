//! Takes the engine's requests to etcd, and its replies back.
//!
//! 1. Each request has a task. So it goes on whatever its caller does.
//! 2. No request is dropped before its time limit, because a connection ends after some 1,000 unwanted answers.
//! 3. The engine repeats a request as soon as it hears of a failure. So the delay between retries comes before that.
//!    The engine itself waits for the budget.

use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::state::RunningEngine;
use super::view::PlaceView;
use crate::engine::messages::{Failure, Op, Reply, Request};
use crate::engine::wire::{Call, Response};
use crate::error::{CallError, Error, Loss, Verdict};
use crate::retry;
use crate::session::core::Core;

impl Core {
    pub(super) fn launch(self: &Arc<Self>, request: Arc<Request>) {
        let core = self.clone();
        self.spawn(async move {
            let reply = match core.call(core.send(&request)).await {
                // After a rewind, no reply counts while the watch stream of the former history may still report.
                Ok(reply) if core.watches_this_history() => Some(reply),
                // Such a reply is as good as none.
                Ok(_) => core.fail(&request, CallError::TimedOut).await,
                Err(error) => core.fail(&request, error).await,
            };
            if let Some(reply) = reply {
                core.report(|running| running.engine.replied(&request, reply));
            }
        });
    }

    async fn send(&self, request: &Request) -> Result<Reply, etcd_client::Error> {
        let mut kv = self.kv.clone();
        let response = match request.encode() {
            Call::Get(key, options) => Response::Get(kv.get(key, Some(options)).await?),
            Call::Delete(key) => Response::Delete(kv.delete(key, None).await?),
            Call::Txn(txn) => Response::Txn(kv.txn(txn).await?),
        };
        request.decode(&response).ok_or_else(|| etcd_client::Error::Internal("a reply is incomplete".into()))
    }

    /// Returns the failure for the engine, or `None` if the session closes first.
    async fn fail(self: &Arc<Self>, request: &Request, error: CallError) -> Option<Reply> {
        // Boxed, because the task of every request would carry this future.
        let failure = Box::pin(self.judge(request, error));
        self.closing.run_until_cancelled(failure).await.map(Reply::Failed)
    }

    /// Returns what an error means, when it is time for the next request.
    async fn judge(self: &Arc<Self>, request: &Request, error: CallError) -> Failure {
        let name = request.name.as_str();
        let meaning = error.verdict();
        tracing::debug!(name, ?error, ?meaning, "a request failed");
        let may_come_late = error.may_come_late();
        let error = self.failed(error);
        let (failure, error) = match meaning {
            Verdict::NoLease => return Failure::NoLease,
            Verdict::Again => (Failure::Again, error),
            Verdict::Unknown => (Failure::Unknown, error),
            Verdict::Exhausted => (Failure::Full, error),
            Verdict::Never => (Failure::Never, error),
            Verdict::Reauthenticate => match self.reauthenticate().await {
                Ok(()) => (Failure::Again, Error::Unknown),
                Err(refusal) => (Failure::Never, refusal),
            },
        };
        let place = self.report(|RunningEngine { engine, views, .. }| {
            engine.pass_turn(request);
            if may_come_late {
                engine.doubt(request);
            }
            views.get(&request.place).cloned()
        });
        if let Some(place) = place.flatten().filter(|place| place.lease.id == request.config.lease) {
            note_failure(&place, request, failure, error);
        }
        if failure != Failure::Never || matches!(request.op, Op::Leave { .. }) {
            sleep(retry::delay(request.failures)).await;
        }
        failure
    }
}

/// Keeps the error for the caller of a place. Gives the lease up if etcd has refused for one TTL to delete its key, which
/// would block its queue for ever.
fn note_failure(place: &PlaceView, request: &Request, failure: Failure, error: Error) {
    let mut status = place.status();
    if status.ended.is_none() {
        status.error = Some(Box::new(error.with_size(place.wish.value.len())));
    }
    let key_stays = matches!((&request.op, failure), (Op::Leave { fence: false, .. }, Failure::Never | Failure::Full));
    if !key_stays {
        return;
    }
    let refused_since = **status.refused.get_or_insert_with(|| Instant::now().into());
    drop(status);
    if refused_since.elapsed() > place.lease.ttl {
        let name = request.name.as_str();
        tracing::error!(name, lease = place.lease.id, "etcd refuses to release a key: giving the lease up");
        place.lease.end(Loss::Expired);
    }
}
