//! Renews a lease over a stream, and over others if the first is silent.
//!
//! 1. The time of a lease counts from the sending of a renewal. etcd answers the renewals of a stream in their order,
//!    so a reply acknowledges the oldest one that has none, however late it comes. Only behind `grpc-proxy`, one
//!    renewal of the proxy's answers all that it was asked.
//! 2. A reply proves only the TTL that it states. If `grpc-proxy` cannot renew the lease, it states the seconds that
//!    remain.
//! 3. On a client of the user's, etcd-client hides what the first reply of a stream states. That reply then proves
//!    nothing, and a second renewal follows at once. If that takes long, the session asks etcd how long the lease
//!    lives. It also does so behind a proxy, whose first reply can come too late.
//! 4. While an answer is missing, renewals follow each other faster. If that takes long, other streams ask elsewhere.
//! 5. A stream ends when another one is ahead of it. One that could not be opened is tried again only while it is
//!    needed.
//! 6. The renewals follow the session to each new connection, because they are what notices a member that hangs. If
//!    many sessions share a client, only a few follow, unless the old member renews in a past term of Raft. A stream
//!    that is *left behind* goes on until another one is ahead of it.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, OptionFuture, select_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{sleep, timeout};

use crate::client::requests::Requests;
use crate::clock::{Moment, nap};
use crate::error::{Loss, Verdict, explain, verdict};
use crate::name::Revision;
use crate::printable::printable;
use crate::session::core::Core;
use crate::session::health::Health;
use crate::session::lease::times;
use crate::session::lease::{Lease, REASON_TIMEOUT};
use crate::telemetry::hex;
use crate::transport::warnings::RenewalFailure;
use crate::transport::{Transport, patiently, with_first_reply};
use crate::{backoff, telemetry};
use etcd_client::proto::PbLeaseKeepAliveResponse;
use etcd_client::{Error, LeaseKeepAliveResponse, LeaseKeepAliveStream, LeaseKeeper, ResponseHeader};

/// When a new stream has proved nothing for this long, etcd is asked how long the lease lives. It tells whole seconds
/// and drops the rest, so the question is worth most shortly before a second has passed.
const UNPROVEN_STREAM_THRESHOLD: Duration = Duration::from_millis(750);

/// Why a stream has ended.
enum StreamEnd {
    Lost(Loss),
    /// Another stream is ahead.
    Overtaken,
    /// The session has moved to another connection. The stream can still renew.
    LeftBehind(Box<RenewalStream>),
    Broken {
        why: String,
        /// It has renewed the lease before.
        renewed: bool,
    },
}

/// A stream that is open.
struct RenewalStream {
    renewals: LeaseKeeper,
    replies: LeaseKeepAliveStream,
    /// When the last renewal was sent. The first one counts only if it has proved anything.
    last: Option<Moment>,
    /// When those were sent that have no reply.
    unanswered: VecDeque<Moment>,
    /// Completes when the renewals have to follow a move. `None` once the stream is left behind.
    moved: Option<BoxFuture<'static, ()>>,
}

impl RenewalStream {
    fn is_overtaken(&self, lease: &Lease) -> bool {
        self.unanswered.front().copied().or(self.last).is_some_and(|sent| lease.sent() > sent)
    }
}

/// The renewals of one lease.
pub(super) struct Renewals<'a> {
    pub(super) core: &'a Core,
    pub(super) requests: &'a Requests,
    pub(super) lease: Arc<Lease>,
    pub(super) failure: Arc<RenewalFailure>,
    pub(super) begun: Moment,
}

impl Renewals<'_> {
    /// Renews the lease until it is lost.
    pub(super) async fn run(&self) -> Loss {
        let lease = &self.lease;
        let mut pauses = backoff::delays_up_to(times::pause(lease.ttl));
        let mut streams: Vec<BoxFuture<'_, StreamEnd>> = Vec::new();
        let mut left_behind = FuturesUnordered::new();
        loop {
            if self.needs_another(streams.len()) {
                streams.push(self.stream().boxed());
            }
            let left = self.silence(streams.len()).map_or(lease.ttl, |silence| silence.since(Moment::now()));
            let (end, index, _) = tokio::select! {
                ended = select_all(&mut streams) => ended,
                Some(end) = left_behind.next() => match end {
                    StreamEnd::Lost(loss) => return loss,
                    _ => continue,
                },
                () = nap(left) => continue,
            };
            drop(streams.swap_remove(index));
            let (why, renewed) = match end {
                StreamEnd::Lost(loss) => return loss,
                StreamEnd::Overtaken => continue,
                StreamEnd::LeftBehind(stream) => {
                    left_behind.push(self.go_on(*stream));
                    continue;
                }
                StreamEnd::Broken { why, renewed } => (why, renewed),
            };
            // The new member may refuse the old token, for example. That is no failure while the old member renews.
            if left_behind.is_empty() || self.needs_another(1) {
                self.note_failure(why);
            }
            if renewed {
                pauses.reset();
            } else if !self.needs_another(streams.len()) {
                continue;
            }
            let pause = pauses.next();
            streams.push(sleep(pause).then(|()| self.stream()).boxed());
        }
    }

    fn note_failure(&self, why: String) {
        let lease = self.lease.id;
        telemetry::renewal_failed();
        tracing::debug!(lease, lease_hex = %hex(lease), why = &*printable(&why), "renewal failed");
        self.failure.set(why);
        self.core.outage.begin();
    }

    /// Returns whether so many streams are too few, because they have been silent for too long.
    fn needs_another(&self, streams: usize) -> bool {
        streams == 0 || self.silence(streams).is_some_and(|silence| silence <= Moment::now())
    }

    /// Returns when another stream is due. During a recovery, a late grant is no silence.
    fn silence(&self, streams: usize) -> Option<Moment> {
        let Self { core, lease, begun, .. } = self;
        let since = if core.recovery.lasts() { lease.sent().max(*begun) } else { lease.sent() };
        times::silence(since, lease.ttl, streams)
    }

    async fn stream(&self) -> StreamEnd {
        let opened = Moment::now();
        let is_direct = self.requests.transport.as_ref().is_some_and(Transport::is_direct);
        let mut has_answered = false;
        let asking = async {
            sleep(UNPROVEN_STREAM_THRESHOLD).await;
            has_answered = self.lease.sent() < opened && self.ask_time_to_live().await;
            pending().await
        };
        let end = tokio::select! {
            biased;
            end = self.renew(opened) => end,
            never = asking, if !is_direct => never,
        };
        // etcd has answered the question, and not the renewal before it.
        if has_answered && matches!(end, StreamEnd::Broken { renewed: false, .. }) {
            self.failure.set_unrenewed();
        }
        end
    }

    /// Opens a stream, and renews over it.
    async fn renew(&self, opened: Moment) -> StreamEnd {
        let mut client = self.requests.client.lease_client();
        let opening = with_first_reply(self.requests.budget.caller.repeats(client.keep_alive(self.lease.id)));
        let opening = patiently(times::patience(self.lease.ttl), self.core.recovery.over(), opening);
        let ((renewals, replies), seen) = match opening.await {
            None => return StreamEnd::Broken { why: "no reply in time".to_owned(), renewed: false },
            Some((Err(error), _)) => return self.broken(error, false).await,
            Some((Ok(stream), seen)) => (stream, seen),
        };
        let first = seen.reply;
        if let Some(first) = &first {
            self.hear(opened, first);
        }
        let last = first.map(|_| opened);
        let unanswered = VecDeque::new();
        let moved = Some(seen.until_moved(self.lease.id).boxed());
        self.go_on(RenewalStream { renewals, replies, last, unanswered, moved }).await
    }

    /// Renews over a stream that is open.
    async fn go_on(&self, mut stream: RenewalStream) -> StreamEnd {
        let Self { core, lease, .. } = self;
        let is_left_behind = stream.moved.is_none();
        // Sessions that were opened in the same second, or lost their connections in it, renew at different times from
        // then on.
        let mut share = if is_left_behind { 1.0 } else { fastrand::f64() };
        loop {
            if let Some(last) = stream.last {
                if stream.is_overtaken(lease) {
                    return StreamEnd::Overtaken;
                }
                let due = last + times::interval(lease.ttl, stream.unanswered.is_empty()).mul_f64(share);
                tokio::select! {
                    reply = stream.replies.message() => {
                        match self.take(reply, stream.unanswered.pop_front()).await {
                            Some(end) => return end,
                            None => continue,
                        }
                    }
                    Some(()) = OptionFuture::from(stream.moved.as_mut()) => {
                        stream.moved = None;
                        return StreamEnd::LeftBehind(stream.into());
                    }
                    // One more renewal would put a stream that is left behind ahead again.
                    () = nap(due.since(Moment::now())) => {
                        if Moment::now() < due || is_left_behind && stream.is_overtaken(lease) {
                            continue;
                        }
                    }
                    () = core.renew_now.notified(), if stream.unanswered.is_empty() && !is_left_behind => {}
                }
                share = 1.0;
            }
            let now = Moment::now();
            stream.last = Some(now);
            stream.unanswered.push_back(now);
            if let Err(error) = stream.renewals.keep_alive().await {
                return self.broken(error, true).await;
            }
        }
    }

    /// Takes the reply to the renewal that was `sent` then. Returns why the stream ends, if it does.
    async fn take(
        &self,
        reply: Result<Option<LeaseKeepAliveResponse>, Error>,
        sent: Option<Moment>,
    ) -> Option<StreamEnd> {
        let broken = |why: &str| Some(StreamEnd::Broken { why: why.to_owned(), renewed: true });
        match (reply, sent) {
            (Err(error), _) => Some(self.broken(error, true).await),
            (Ok(None), _) => broken("the stream ended"),
            (Ok(Some(reply)), _) if reply.ttl() <= 0 => Some(StreamEnd::Lost(Loss::Revoked)),
            (Ok(Some(_)), None) => broken("more replies than renewals"),
            (Ok(Some(reply)), Some(sent)) => {
                self.hear(sent, &reply.0);
                None
            }
        }
    }

    fn hear(&self, sent: Moment, reply: &PbLeaseKeepAliveResponse) {
        let stated = seconds(reply.ttl);
        if stated < self.lease.ttl {
            self.failure.set_unrenewed();
        } else {
            telemetry::renewed(Moment::now().since(sent), self.lease.deadline().remaining());
            self.failure.clear();
            self.core.outage.end();
        }
        self.lives(sent, stated, reply.header.map_or(0, |header| header.revision));
    }

    /// Returns whether etcd has answered.
    async fn ask_time_to_live(&self) -> bool {
        let sent = Moment::now();
        let Ok(reply) = self.requests.client.lease_client().time_to_live(self.lease.id, None).await else {
            return false;
        };
        let stated = seconds(reply.ttl());
        // A leader that is just stepping down says that the lease lives for ever.
        if !stated.is_zero() && stated <= self.lease.ttl {
            self.lives(sent, stated, reply.header().map_or(0, ResponseHeader::revision));
        }
        true
    }

    /// Accounts for etcd's word that the lease lives for the time `stated`, in answer to a request that was `sent`
    /// then. The store had reached the revision `seen`.
    fn lives(&self, sent: Moment, stated: Duration, seen: Revision) {
        let Self { core, requests, lease, .. } = self;
        let renewed = times::renewed(sent, stated, lease.ttl);
        if renewed > lease.sent() {
            lease.renewed(renewed);
        }
        if !core.uses(lease) {
            return;
        }
        if Moment::now() < times::jeopardy(lease.sent(), lease.ttl) {
            core.set_health(Health::Safe);
        }
        core.remember_lease(requests, lease, seen);
    }

    async fn broken(&self, error: Error, renewed: bool) -> StreamEnd {
        let Self { core, requests, lease, .. } = self;
        match verdict(&error) {
            Verdict::NoLease => return StreamEnd::Lost(why_unknown(core, lease).await),
            Verdict::Reauthenticate => {
                // One member may not answer. Another one can still renew the lease. A slow login goes on meanwhile.
                let requests = Requests::clone(requests);
                let login = tokio::spawn(async move { requests.reauthenticate().await });
                if let Ok(Ok(Err(refusal))) = timeout(lease.deadline().remaining() / 3, login).await {
                    self.note_refusal(&refusal.to_string());
                }
            }
            Verdict::Never => self.note_refusal(&explain(&error)),
            _ => {}
        }
        StreamEnd::Broken { why: explain(&error), renewed }
    }

    /// Warns of the first refusal in a row. Another attempt before the deadline may pass: an operator can give the
    /// permission or the password back.
    fn note_refusal(&self, error: &str) {
        let Self { core, requests, lease, .. } = self;
        let left = lease.deadline().remaining();
        if let Some(transport) = &requests.transport {
            // Terms end when jeopardy begins, and locks at the deadline. No pause may skip either moment.
            let until_jeopardy = times::jeopardy(lease.sent(), lease.ttl).since(Moment::now());
            let until_harm = if until_jeopardy.is_zero() { left } else { until_jeopardy };
            transport.retry_login_within(until_harm / 2);
        }
        let is_first = lease.refused();
        if is_first && core.uses(lease) {
            tracing::warn!(lease = lease.id, lease_hex = %hex(lease.id), %error, "etcd refuses to renew the lease: all locks are lost in {left:.1?}");
        }
    }
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl).unwrap_or(0))
}

/// Returns why etcd does not know the lease on a new stream: an operator has revoked it, or the history was rewound. A
/// read shows which.
async fn why_unknown(core: &Core, lease: &Lease) -> Loss {
    let _ = timeout(REASON_TIMEOUT, core.revision()).await;
    lease.loss().unwrap_or(Loss::Revoked)
}
