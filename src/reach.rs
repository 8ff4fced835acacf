//! The way to etcd: a channel for etcd-client that finds a member that serves, for every connection anew.
//!
//! 1. Clones of [`Reach`] share one connection, the *link*. A request takes the link if its member answers, and otherwise
//!    waits for the next one. All requests share the search for it.
//! 2. Each search reads the connect options and resolves the names again, so that replaced certificates and moved members
//!    are found.
//! 3. What runs on a link stays there when new requests take another one.
//! 4. A request goes to another member only if nothing of it was sent. Whatever else fails is the caller's to repeat.

pub(crate) mod address;
mod latest;
mod lent;
mod life;
mod link;
mod login;
mod members;
mod names;
mod search;
mod settings;
#[cfg(all(test, feature = "testing"))]
mod tests;
mod together;
pub(crate) mod warnings;

use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};
use futures_util::future::{BoxFuture, FutureExt, Shared};
use http::{Request, Response};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, body::Body};
use tower::{BoxError, Service, ServiceExt as _, util::BoxCloneSyncService};

use self::lent::Lent;
use self::link::{Answer, Link};
use self::login::TOKEN;
use self::search::Way;

pub(crate) use self::settings::{Options, invalid};

/// How often a request goes to another member because nothing of it was sent.
const RESENDS: u32 = 3;

/// How many times the pause after a failed search doubles, from 30 ms.
const DOUBLINGS: u32 = 4;

/// The way to a cluster, and the link that is in use.
#[derive(Clone)]
pub(crate) struct Reach {
    way: Arc<Way>,
    current: Arc<Mutex<Option<Search>>>,
    /// Connections end with the runtime in which they begin. Requests may come from others.
    runtime: Handle,
}

type Search = Shared<BoxFuture<'static, Result<Current, Failed>>>;

#[derive(Clone)]
struct Current {
    link: Link,
    _following: Arc<AbortOnDropHandle<()>>,
}

/// A search that found nobody. Requests share its error until the next one may begin: while etcd is away, thousands of them
/// would otherwise keep it, and the name servers, busy.
#[derive(Clone)]
struct Failed {
    status: Status,
    again: Instant,
    /// How many searches have failed, one after the other.
    failures: u32,
}

impl Failed {
    fn new(status: Status, failures: u32) -> Self {
        let pause = Duration::from_millis(30) * (1 << failures.min(DOUBLINGS));
        Self { status, again: Instant::now() + pause.mul_f64(fastrand::f64()), failures: failures + 1 }
    }
}

impl Reach {
    /// Connects with the first request, in the present runtime.
    pub(crate) fn new(endpoints: Vec<String>, options: Options) -> Self {
        Self::of(Way::new(endpoints, options, names::system()))
    }

    fn of(way: Way) -> Self {
        Self { way: way.into(), current: Arc::default(), runtime: Handle::current() }
    }

    /// The same way with a link of its own, in the present runtime. What is known of the members is shared.
    pub(crate) fn beside(&self) -> Self {
        Self { way: self.way.clone(), current: Arc::default(), runtime: Handle::current() }
    }

    /// Returns the present connect options, or what is wrong with them or with the endpoints.
    pub(crate) async fn options(&self) -> Result<ConnectOptions, Arc<Error>> {
        Ok(self.way.settings.read().await?.options.clone())
    }

    /// Returns a client whose requests go through this. Logs in if the options have a user.
    pub(crate) async fn client(&self, options: ConnectOptions) -> Result<Client, Error> {
        let channel = etcd_client::Channel::Custom(BoxCloneSyncService::new(self.clone()));
        Client::from_channel(channel, Some(options)).await
    }

    /// Returns the link in use, or the search for the next one.
    fn next_link(&self) -> Search {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut old, mut failures) = (None, 0);
        if let Some(search) = current.as_ref() {
            match search.clone().now_or_never() {
                None => return search.clone(),
                Some(Ok(found)) if found.link.life.is_fit() => return search.clone(),
                Some(Err(failed)) if Instant::now() < failed.again => return search.clone(),
                Some(Ok(found)) => old = Some(found.link),
                Some(Err(failed)) => failures = failed.failures,
            }
        }
        let way = self.way.clone();
        // In a task of its own, because a caller with a short limit gives up before the search ends.
        let search = self.runtime.spawn(async move {
            let link = way.search(old).await.map_err(|status| Failed::new(status, failures))?;
            let followed = link.clone();
            let following = tokio::spawn(async move { way.follow(&followed).await });
            Ok(Current { link, _following: AbortOnDropHandle::new(following).into() })
        });
        let ended = |_| Err(Failed::new(Status::unknown("the runtime of the connection has shut down"), 0));
        let search = async move { search.await.unwrap_or_else(ended) };
        current.insert(search.boxed().shared()).clone()
    }

    async fn send(self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (mut parts, mut body) = request.into_parts();
        let credentials = self.way.login.prepare(&mut parts);
        let mut resends = 0;
        loop {
            let Current { mut link, .. } = self.next_link().await.map_err(|failed| failed.status)?;
            if let Some(token) = parts.headers.get(TOKEN) {
                link.keep_token(token);
            }
            let (lent, kept) = Lent::new(body, link.life.clone());
            let request = Request::from_parts(parts.clone(), Body::new(lent));
            let sent = async { link.channel.ready().await?.call(request).await };
            let response = match sent.await {
                Ok(response) => response,
                Err(error) => match kept.take().filter(|_| resends < RESENDS) {
                    Some(unsent) => {
                        link.life.end();
                        (body, resends) = (unsent, resends + 1);
                        continue;
                    }
                    None => return Err(error.into()),
                },
            };
            link.life.hear();
            if let Some(status) = Status::from_header_map(response.headers()) {
                self.judge(&link, &status);
                if let Some(instead) = self.way.login.instead(credentials, &status) {
                    return Ok(instead);
                }
            }
            return Ok(response.map(|body| link.life.listen(body)));
        }
    }

    /// Keeps away from a member that cannot serve.
    fn judge(&self, link: &Link, status: &Status) {
        match Answer::of(status) {
            Answer::Refuses if status.code() != Code::Unimplemented => {
                self.way.members.note(link.at, false);
                link.life.end();
            }
            Answer::Leaderless if status.message().contains("no leader") => link.life.set_leaderless(true),
            _ => {}
        }
    }
}

impl Service<Request<Body>> for Reach {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.clone().send(request).boxed()
    }
}
