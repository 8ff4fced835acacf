//! Takes the engine's requests to etcd, and its replies back.
//!
//! 1. A caller polls the first request of its own `lock` or `unlock`. A task takes that request over if it fails, if it
//!    has no answer at the next sweep, or if the caller stops polling. Tasks send all other requests.
//! 2. No request is dropped before its time limit, because a connection ends after some 1,000 unwanted answers.
//! 3. The engine repeats a request as soon as it hears of a failure. So the delay between retries comes before that.

use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tokio::time::{Instant, sleep};

use super::core::Core;
use super::places::Places;
use super::slot::{Flight, Slot, Status};
use crate::engine::messages::{Failure, Op, Reply, Request};
use crate::engine::wire::{Call, Response};
use crate::error::{Error, Loss, Verdict, verdict};
use crate::retry;

/// Leaves the request to a task when its caller stops waiting.
struct Carrying<'a>(&'a Arc<Core>, &'a Slot);

impl Drop for Carrying<'_> {
    fn drop(&mut self) {
        self.0.relieve(self.1);
    }
}

impl Core {
    /// Waits until the status of a place is as wanted. Cancel safe.
    pub(crate) async fn wait(self: &Arc<Self>, slot: &Slot, is_wanted: impl Fn(&Status) -> bool) {
        let _carrying = Carrying(self, slot);
        // The next sweep or the end of the place takes the request away, and so ends this.
        poll_fn(|context| self.carry(slot, context)).await;
        loop {
            let changed = pin!(slot.changed.notified());
            if is_wanted(&slot.status()) {
                return;
            }
            changed.await;
        }
    }

    fn carry(self: &Arc<Self>, slot: &Slot, context: &mut Context<'_>) -> Poll<()> {
        let mut carried = slot.carried();
        let Some(flight) = &mut *carried else { return Poll::Ready(()) };
        let Poll::Ready(reply) = flight.reply.as_mut().poll(context) else {
            flight.carrier.clone_from(context.waker());
            return Poll::Pending;
        };
        let flight = carried.take().expect("it was just polled");
        drop(carried);
        match reply {
            Ok(reply) if self.watches_this_history() => self.deliver(&flight.request, reply),
            failed => self.launch(Flight { reply: Box::pin(ready(failed)), ..*flight }),
        }
        Poll::Ready(())
    }

    /// Leaves the request that a caller carries to a task.
    pub(super) fn relieve(self: &Arc<Self>, slot: &Slot) {
        let carried = slot.carried().take();
        if let Some(flight) = carried {
            flight.carrier.wake_by_ref();
            self.launch(*flight);
        }
    }

    /// Nothing is sent until somebody polls the flight.
    pub(super) fn flight(&self, request: Arc<Request>) -> Flight {
        let (mut kv, sent) = (self.kv.clone(), request.clone());
        let reply = Box::pin(async move {
            let response = match sent.encode() {
                Call::Get(key, options) => Response::Get(kv.get(key, Some(options)).await?),
                Call::Delete(key) => Response::Delete(kv.delete(key, None).await?),
                Call::Txn(txn) => Response::Txn(kv.txn(txn).await?),
            };
            sent.decode(&response).ok_or_else(|| etcd_client::Error::Internal("a reply is incomplete".into()))
        });
        Flight { request, reply, carrier: Waker::noop().clone() }
    }

    pub(super) fn launch(self: &Arc<Self>, Flight { request, reply, .. }: Flight) {
        let core = self.clone();
        self.spawn(async move {
            let reply = match core.call(reply).await {
                // After a rewind, no reply counts while the watch stream of the former history may still report.
                Ok(reply) if core.watches_this_history() => Some(reply),
                failed => {
                    let failure = Box::pin(core.judge(&request, failed.err().flatten()));
                    core.closing.run_until_cancelled(failure).await.map(Reply::Failed)
                }
            };
            reply.into_iter().for_each(|reply| core.deliver(&request, reply));
        });
    }

    fn deliver(self: &Arc<Self>, request: &Request, reply: Reply) {
        self.report(|places| places.engine.replied(request, reply));
    }

    /// Returns what an error means, when it is time for the next request. `None` means that there was no answer.
    async fn judge(self: &Arc<Self>, request: &Request, error: Option<etcd_client::Error>) -> Failure {
        let (name, meaning) = (request.name.as_str(), error.as_ref().map_or(Verdict::Unknown, verdict));
        tracing::debug!(name, ?error, ?meaning, "a request failed");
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
        let slot = self.report(|Places { engine, slots, .. }| {
            engine.pass_turn(request);
            slots.get(&request.place).cloned()
        });
        if let Some(slot) = slot.flatten().filter(|slot| slot.lease.id == request.terms.lease) {
            let mut status = slot.status();
            if status.ended.is_none() {
                status.error = Some(Box::new(error.with_size(slot.wish.value.len())));
            }
            // A key that etcd refuses to delete would block its queue for ever.
            let stays =
                matches!((&request.op, failure), (Op::Leave { fence: false, .. }, Failure::Never | Failure::Full));
            if stays && status.refused.get_or_insert_with(Instant::now).elapsed() > slot.lease.ttl {
                drop(status);
                tracing::error!(name, lease = slot.lease.id, "etcd refuses to release a key: giving the lease up");
                slot.lease.end(Loss::Expired);
            }
        }
        if failure != Failure::Never || matches!(request.op, Op::Leave { .. }) {
            sleep(retry::delay(request.failures)).await;
        }
        failure
    }
}
