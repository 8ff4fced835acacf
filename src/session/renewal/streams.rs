//! Renews a lease over a stream, and over others if the first is silent.
//!
//! 1. The time of a lease counts from the sending of a renewal. etcd answers the renewals of a stream in their order, so a
//!    reply acknowledges the oldest one that has none, however late it comes. Only behind `grpc-proxy`, one renewal of the
//!    proxy's answers all that it was asked.
//! 2. While an answer is missing, renewals follow each other faster. If that takes long, other streams ask elsewhere.
//! 3. A stream ends when another one is ahead of it. One that could not be opened is tried again only while it is needed.

use std::collections::VecDeque;

use futures_util::future::{BoxFuture, FutureExt as _, select_all};
use tokio::time::{sleep, timeout};

use crate::client::requests::Requests;
use crate::clock::{Moment, nap};
use crate::error::{Loss, Verdict, explain, verdict};
use crate::printable::printable;
use crate::reach::warnings::RenewalFailure;
use crate::session::core::Core;
use crate::session::health::Health;
use crate::session::lease::times;
use crate::session::lease::{Lease, REASON_LIMIT};
use crate::{retry, telemetry};
use etcd_client::Error;

/// Why a stream has ended.
enum StreamEnd {
    Lost(Loss),
    /// Another stream is ahead.
    Overtaken,
    Broken {
        why: String,
        /// It has renewed the lease before.
        renewed: bool,
    },
}

/// Renews a lease until it is lost.
pub(super) async fn renew(core: &Core, requests: &Requests, lease: &Lease, failure: &RenewalFailure) -> Loss {
    let mut pauses = retry::delays_up_to(times::pause(lease.ttl));
    let mut streams = vec![stream(core, requests, lease, failure).boxed()];
    loop {
        let silence = times::silence(lease.sent(), lease.ttl, streams.len());
        let left = silence.map_or(lease.ttl, |silence| silence.since(Moment::now()));
        let ended = tokio::select! {
            (end, index, _) = select_all(&mut streams) => {
                drop(streams.swap_remove(index));
                Some(end)
            }
            () = nap(left) => None,
        };
        match ended {
            Some(StreamEnd::Lost(loss)) => return loss,
            Some(StreamEnd::Broken { why, renewed }) => {
                telemetry::renewal_failed();
                tracing::debug!(lease = lease.id, why = &*printable(&why), "renewal failed");
                failure.set(Some(why));
                if renewed {
                    pauses.reset();
                } else if !needs_another(lease, streams.len()) {
                    continue;
                }
                let pause = pauses.next();
                let again: BoxFuture<'_, StreamEnd> = Box::pin(async move {
                    sleep(pause).await;
                    stream(core, requests, lease, failure).await
                });
                streams.push(again);
            }
            Some(StreamEnd::Overtaken) => {}
            None if needs_another(lease, streams.len()) => streams.push(stream(core, requests, lease, failure).boxed()),
            None => {}
        }
    }
}

/// Returns whether so many streams are too few, because they have been silent for too long.
fn needs_another(lease: &Lease, streams: usize) -> bool {
    streams == 0 || times::silence(lease.sent(), lease.ttl, streams).is_some_and(|silence| silence <= Moment::now())
}

async fn stream(core: &Core, requests: &Requests, lease: &Lease, failure: &RenewalFailure) -> StreamEnd {
    let mut client = requests.client.lease_client();
    let mut last = Moment::now();
    let mut unanswered = VecDeque::from([last]);
    // Returns with the first reply.
    let opened = timeout(times::patience(lease.ttl), client.keep_alive(lease.id)).await;
    let (mut renewals, mut replies) = match opened {
        Err(_) => return StreamEnd::Broken { why: "no reply in time".to_owned(), renewed: false },
        Ok(Err(error)) => return broken(core, requests, lease, error, false).await,
        Ok(Ok(stream)) => stream,
    };
    // Sessions that were opened in the same second, or lost their connections in it, renew at different times from then on.
    let mut share = fastrand::f64();
    loop {
        let Some(sent) = unanswered.pop_front() else {
            return StreamEnd::Broken { why: "more replies than renewals".to_owned(), renewed: true };
        };
        telemetry::renewed(Moment::now().since(sent), lease.deadline().remaining());
        lease.renewed(sent);
        failure.set(None);
        if Moment::now() < times::jeopardy(lease.sent(), lease.ttl) {
            core.set_health(Health::Safe);
        }
        loop {
            if lease.sent() > *unanswered.front().unwrap_or(&sent) {
                return StreamEnd::Overtaken;
            }
            let due = last + times::interval(lease.ttl, unanswered.is_empty()).mul_f64(share);
            tokio::select! {
                reply = replies.message() => match reply {
                    Err(error) => return broken(core, requests, lease, error, true).await,
                    Ok(None) => return StreamEnd::Broken { why: "the stream ended".to_owned(), renewed: true },
                    Ok(Some(reply)) if reply.ttl() <= 0 => return StreamEnd::Lost(Loss::Revoked),
                    Ok(Some(_)) => break,
                },
                () = nap(due.since(Moment::now())) => if Moment::now() < due {
                    continue;
                },
                () = core.renew_now.notified(), if unanswered.is_empty() => {}
            }
            last = Moment::now();
            share = 1.0;
            unanswered.push_back(last);
            if let Err(error) = renewals.keep_alive().await {
                return broken(core, requests, lease, error, true).await;
            }
        }
    }
}

async fn broken(core: &Core, requests: &Requests, lease: &Lease, error: Error, renewed: bool) -> StreamEnd {
    match verdict(&error) {
        Verdict::NoLease => return StreamEnd::Lost(why_unknown(core, lease).await),
        Verdict::Reauthenticate => {
            // One member may not answer. Another one can still renew the lease. A slow login goes on meanwhile.
            let requests = requests.clone();
            let login = tokio::spawn(async move { requests.reauthenticate().await });
            let _ = timeout(lease.deadline().remaining() / 3, login).await;
        }
        // Another attempt may pass: an operator can give the permission back.
        Verdict::Never if lease.refused() => {
            let left = lease.deadline().remaining();
            tracing::warn!(lease = lease.id, error = %explain(&error), "etcd refuses to renew the lease: all locks are lost in {left:.1?}");
        }
        _ => {}
    }
    StreamEnd::Broken { why: explain(&error), renewed }
}

/// Returns why etcd does not know the lease on a new stream: an operator has revoked it, or the history was rewound. A
/// read shows which.
async fn why_unknown(core: &Core, lease: &Lease) -> Loss {
    let _ = timeout(REASON_LIMIT, core.revision()).await;
    lease.loss().unwrap_or(Loss::Revoked)
}
