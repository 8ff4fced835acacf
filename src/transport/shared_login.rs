//! One login at a time. To check a password costs etcd up to 0.1 s of processor time, also if the client has given up. So a fleet
//! that repeats its slow logins never comes back.
//!
//! 1. Whoever asks for the same login meanwhile gets the same answer: the session, etcd-client when it finds its token expired, or a
//!    caller who tries again.
//! 2. A caller's time limit ends its wait, not the login. If nobody waits when the answer comes, the next caller gets it.
//! 3. If etcd refuses the password that it has accepted before, callers get that refusal again during pauses that double. Any other
//!    password goes to etcd at once, so that `update_user` never waits.
//! 4. A login ends with the last client.

use std::collections::HashMap;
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

use super::caller::Origin;
use super::links::Links;
use super::login_attempts::{self, LoginReply};
use super::request_kind::RequestKind;
use crate::sync::lock;

/// How long an answer waits for a caller. No back-off is longer, and a token lasts for minutes by default.
const ANSWER_RETENTION: Duration = Duration::from_secs(15);

const FIRST_REFUSAL_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_REFUSAL_PAUSE: Duration = Duration::from_secs(30);

/// How a login has ended, and when.
type Answer = Shared<BoxFuture<'static, Result<(LoginReply, Instant), Status>>>;

#[derive(Clone, Default)]
pub(super) struct SharedLogin(Arc<Mutex<Logins>>);

/// A login is known by its message, which has the user and the password.
#[derive(Default)]
struct Logins {
    unclaimed: HashMap<Bytes, Answer>,
    accepted: Option<Bytes>,
    refusal: Option<LoginRefusal>,
}

/// What etcd says by now to the message that it has accepted last.
struct LoginRefusal {
    reply: LoginReply,
    since: Instant,
    until: Instant,
}

impl SharedLogin {
    pub(super) async fn log_in(self, links: Links, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        // As for any request, the time limit begins when there is a link.
        let timeout = links.link_for(RequestKind::Write, Origin::Crate).await?.timeout;
        Ok(timeout.apply(self.share(&links, request)).await?.into_response())
    }

    async fn share(&self, links: &Links, request: Request<Bytes>) -> Result<LoginReply, Status> {
        let message = request.body().clone();
        if let Some(refusal) = lock(&self.0).refusal_of(&message) {
            return Ok(refusal);
        }
        let answer = lock(&self.0).join_or_begin(links, request);
        let (reply, _) = answer.await?;
        if reply.is_final() {
            lock(&self.0).claim(message, &reply);
        }
        Ok(reply)
    }
}

impl Logins {
    fn refusal_of(&self, message: &Bytes) -> Option<LoginReply> {
        let refusal = self.refusal.as_ref().filter(|refusal| Instant::now() < refusal.until)?;
        (self.accepted.as_ref() == Some(message)).then(|| refusal.reply.clone())
    }

    fn join_or_begin(&mut self, links: &Links, request: Request<Bytes>) -> Answer {
        self.unclaimed.retain(|_, answer| match answer.clone().now_or_never() {
            None => true,
            Some(Ok((reply, came))) => reply.is_final() && came.elapsed() < ANSWER_RETENTION,
            Some(Err(_)) => false,
        });
        self.unclaimed.entry(request.body().clone()).or_insert_with(|| begin(links, request)).clone()
    }

    /// Notes that a caller has got a final reply.
    fn claim(&mut self, message: Bytes, reply: &LoginReply) {
        // The next login may have begun since another caller got the same reply.
        if self.unclaimed.get(&message).is_some_and(|answer| answer.peek().is_some()) {
            self.unclaimed.remove(&message);
        }

        if !reply.is_refusal() {
            self.accepted = Some(message);
            self.refusal = None;
        } else if self.accepted == Some(message) {
            let now = Instant::now();
            let since = self.refusal.as_ref().map_or(now, |refusal| refusal.since);
            let until = now + (now - since).clamp(FIRST_REFUSAL_PAUSE, LONGEST_REFUSAL_PAUSE);
            self.refusal = Some(LoginRefusal { reply: reply.clone(), since, until });
        }
    }
}

fn begin(links: &Links, request: Request<Bytes>) -> Answer {
    let sending = login_attempts::send(links.clone(), request);
    let task = AbortOnDropHandle::new(links.runtime().spawn(async { Ok((sending.await?, Instant::now())) }));
    let ended = |_| Err(Status::unknown("the runtime of the connection has shut down"));
    task.map(move |outcome| outcome.unwrap_or_else(ended)).boxed().shared()
}
