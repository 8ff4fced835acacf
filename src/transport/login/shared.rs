//! One login at a time. To check a password costs etcd up to 0.1 s of processor time, also if the client has given up.
//! So a fleet that repeats its slow logins never comes back.
//!
//! 1. Whoever asks for the same login meanwhile gets the same answer: the session, etcd-client when it finds its token
//!    expired, or a caller who tries again.
//! 2. A caller's time limit ends its wait, not the login. If nobody waits when the answer comes, the next caller gets
//!    it.
//! 3. If etcd refuses the password that it has accepted before, callers get that refusal again during pauses that
//!    double. Any other password goes to etcd at once, so that `update_user` never waits.
//! 4. A login ends with the last client.
//!
//! The session shortens the pauses just before jeopardy and the deadline. It can stay healthy while its login is
//! refused, because an older etcd, such as 3.4.23, goes on renewing the lease.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, body::Body};
use tower::BoxError;

use super::attempts::{self, LoginReply};
use crate::sync::lock;
use crate::transport::connection::caller::Origin;
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::links::Links;
use crate::transport::times::{CALL_TIMEOUT, LOGIN_TIMEOUT, RECOVERY_TIMEOUT};

/// After a slow login, etcd still refuses requests that have left with the old token. At least for so long, these get
/// the same new one. A session that recovers waits longer for such refusals, so half of the login's time counts, too.
const SLOW_TOKEN_RETENTION: Duration = Duration::from_secs(3);

const FIRST_REFUSAL_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_REFUSAL_PAUSE: Duration = Duration::from_secs(30);

type Answer = Shared<BoxFuture<'static, Result<EndedLogin, Status>>>;

#[derive(Clone)]
struct EndedLogin {
    reply: LoginReply,
    begun: Instant,
    ended: Instant,
}

#[derive(Clone, Default)]
pub(crate) struct SharedLogin(Arc<Mutex<Logins>>);

/// A login is known by its message, which has the user and the password.
#[derive(Default)]
struct Logins {
    unclaimed: HashMap<Bytes, Answer>,
    /// The last message that etcd has accepted.
    accepted: Option<Bytes>,
    /// What callers with that message get without a request, and until when.
    kept: Option<(LoginReply, Instant)>,
    refused_since: Option<Instant>,
}

impl SharedLogin {
    pub(crate) async fn log_in(self, links: Links, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        // As for any request, the time limit begins when there is a link.
        let limits = links.link_for(RequestKind::Write, Origin::Crate).await?.limits;
        Ok(limits.apply(ready(()), self.share(&links, request)).await?.into_response())
    }

    /// Lets the present pause end within `limit`, but not sooner than a first pause would.
    pub(crate) fn shorten_pause(&self, limit: Duration) {
        if let Some((_, until)) = &mut lock(&self.0).kept {
            *until = (*until).min(Instant::now() + limit.max(FIRST_REFUSAL_PAUSE));
        }
    }

    async fn share(&self, links: &Links, request: Request<Bytes>) -> Result<LoginReply, Status> {
        let message = request.body().clone();
        if let Some(reply) = lock(&self.0).kept_for(&message) {
            return Ok(reply);
        }
        let answer = lock(&self.0).join_or_begin(links, request);
        let login = answer.await?;
        if login.reply.is_final() {
            lock(&self.0).claim(message, &login);
        }
        Ok(login.reply)
    }
}

impl Logins {
    fn kept_for(&self, message: &Bytes) -> Option<LoginReply> {
        let (reply, until) = self.kept.as_ref()?;
        (self.accepted.as_ref() == Some(message) && Instant::now() < *until).then(|| reply.clone())
    }

    fn join_or_begin(&mut self, links: &Links, request: Request<Bytes>) -> Answer {
        self.unclaimed.retain(|_, answer| match answer.clone().now_or_never() {
            None => true,
            Some(Ok(login)) if login.reply.is_refusal() => login.ended.elapsed() < CALL_TIMEOUT,
            Some(Ok(login)) => login.reply.is_final() && login.ended.elapsed() < LOGIN_TIMEOUT,
            Some(Err(_)) => false,
        });
        self.unclaimed.entry(request.body().clone()).or_insert_with(|| begin(links, request)).clone()
    }

    /// Notes that a caller has got a final reply.
    fn claim(&mut self, message: Bytes, login: &EndedLogin) {
        // The next login may have begun since another caller got the same reply.
        if self.unclaimed.get(&message).is_some_and(|answer| answer.peek().is_some()) {
            self.unclaimed.remove(&message);
        }

        let now = Instant::now();
        if !login.reply.is_refusal() {
            let took = login.ended - login.begun;
            let retention = (took / 2).clamp(SLOW_TOKEN_RETENTION, RECOVERY_TIMEOUT);
            self.kept = (took >= CALL_TIMEOUT).then(|| (login.reply.clone(), now + retention));
            self.accepted = Some(message);
            self.refused_since = None;
        } else if self.accepted == Some(message) {
            let since = *self.refused_since.get_or_insert(now);
            let pause = (now - since).clamp(FIRST_REFUSAL_PAUSE, LONGEST_REFUSAL_PAUSE);
            self.kept = Some((login.reply.clone(), now + pause));
        }
    }
}

fn begin(links: &Links, request: Request<Bytes>) -> Answer {
    let sending = attempts::send(links.clone(), request);
    let begun = Instant::now();
    let login = async move { sending.await.map(|reply| EndedLogin { reply, begun, ended: Instant::now() }) };
    let task = AbortOnDropHandle::new(links.runtime().spawn(login));
    let ended = |_| Err(Status::unknown("the runtime of the connection has shut down"));
    task.map(move |outcome| outcome.unwrap_or_else(ended)).boxed().shared()
}
