//! The way to etcd: a channel for etcd-client that finds a member that serves, for every connection anew.
//!
//! 1. Clones of [`Reach`] share one connection, the *link*. A request takes the link if its member answers, and otherwise
//!    waits for the next one. All requests share the search for it.
//! 2. Each search reads the connect options and resolves the names again, so that replaced certificates and moved members
//!    are found.
//! 3. What runs on a link stays there when new requests take another one.
//! 4. A request goes to another member only if nothing of it was sent. Whatever else fails is the caller's to repeat.
//! 5. An address that the caller has not given is used only with [`proof`] that it leads to the same store.

pub(crate) mod address;
mod answer;
mod given;
mod health;
mod latest;
mod lent;
mod link;
mod login;
mod members;
mod names;
mod proof;
mod search;
mod settings;
mod socket;
#[cfg(all(test, feature = "testing"))]
mod tests;
pub(crate) mod warnings;

use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};
use futures_util::future::{BoxFuture, FutureExt, Shared};
use http::{Request, Response};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, body::Body};
use tower::{BoxError, Service, util::BoxCloneSyncService};

use self::answer::Answer;
use self::lent::Lent;
use self::link::Link;
use self::login::TOKEN;
use self::search::Route;
use self::settings::OwnChannel;

use crate::error::unsent;
use crate::sync::lock;

pub(crate) use self::settings::{Options, invalid};

/// How often a request goes to another member because nothing of it was sent.
const RESENDS: u32 = 3;

/// How many times the pause after a failed search doubles, from 30 ms.
const DOUBLINGS: u32 = 4;

/// The way to a cluster, and the link that is in use.
#[derive(Clone)]
pub(crate) struct Reach {
    route: Arc<Route>,
    current: Arc<Mutex<Option<Current>>>,
    /// Connections end with the runtime in which they begin. Requests may come from others.
    runtime: Handle,
}

/// The newest search, and the given endpoints with which it began.
struct Current {
    endpoints: Arc<[String]>,
    outcome: SearchOutcome,
}

type SearchOutcome = Shared<BoxFuture<'static, Result<Found, Failed>>>;

#[derive(Clone)]
struct Found {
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
        Self { status: unsent(status), again: Instant::now() + pause.mul_f64(fastrand::f64()), failures: failures + 1 }
    }
}

impl Reach {
    /// Connects with the first request, in the present runtime.
    pub(crate) fn new(endpoints: Vec<String>, options: Options) -> Self {
        Self::of(Route::new(endpoints, options, names::system()))
    }

    fn of(route: Route) -> Self {
        Self { route: route.into(), current: Arc::default(), runtime: Handle::current() }
    }

    /// The same way with a link of its own, in the present runtime. What is known of the members is shared.
    pub(crate) fn beside(&self) -> Self {
        Self { route: self.route.clone(), current: Arc::default(), runtime: Handle::current() }
    }

    /// Returns the present connect options, or what is wrong with them or with the endpoints.
    pub(crate) async fn options(&self) -> Result<ConnectOptions, Arc<Error>> {
        Ok(self.route.settings.read().await?.options.clone())
    }

    /// Returns a client whose requests go through this. Logs in if the options have a user.
    pub(crate) async fn client(&self, options: ConnectOptions) -> Result<Client, Error> {
        let channel = etcd_client::Channel::Custom(BoxCloneSyncService::new(self.clone()));
        let given = &self.route.given;
        let channel = OwnChannel { channel, sender: given.sender.clone() };
        Client::connect_with_balanced_channel(&*given.endpoints(), Some(options), channel).await
    }

    /// Takes a lease of the session as a mark of its store.
    pub(crate) fn remember_lease(&self, lease: i64) {
        self.route.members.remember_lease(lease);
    }

    /// Returns the link in use, or the search for the next one.
    fn next_link(&self) -> SearchOutcome {
        let mut current = lock(&self.current);
        let endpoints = self.route.given.endpoints();
        let mut old = None;
        let mut failures = 0;
        if let Some(Current { outcome, .. }) = current.as_ref().filter(|last| Arc::ptr_eq(&last.endpoints, &endpoints))
        {
            match outcome.clone().now_or_never() {
                None => return outcome.clone(),
                Some(Ok(found)) if found.link.health.is_fit() => return outcome.clone(),
                Some(Err(failed)) if Instant::now() < failed.again => return outcome.clone(),
                Some(Ok(found)) => old = Some(found.link),
                Some(Err(failed)) => failures = failed.failures,
            }
        }
        let outcome = self.search(endpoints.clone(), old, failures);
        *current = Some(Current { endpoints, outcome: outcome.clone() });
        outcome
    }

    /// Searches in a task of its own, because a caller with a short limit gives up before the search ends.
    fn search(&self, endpoints: Arc<[String]>, old: Option<Link>, failures: u32) -> SearchOutcome {
        let route = self.route.clone();
        let search = self.runtime.spawn(async move {
            let link = route.search(&endpoints, old).await.map_err(|status| Failed::new(status, failures))?;
            let followed = link.clone();
            let following = tokio::spawn(async move { route.follow(&followed).await });
            Ok(Found { link, _following: AbortOnDropHandle::new(following).into() })
        });
        let ended = |_| Err(Failed::new(Status::unknown("the runtime of the connection has shut down"), 0));
        async move { search.await.unwrap_or_else(ended) }.boxed().shared()
    }

    async fn send(self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (mut parts, mut body) = request.into_parts();
        let credentials = self.route.login.prepare(&mut parts);
        let mut resends = 0;
        loop {
            let Found { link, .. } = self.next_link().await.map_err(|failed| failed.status)?;
            if let Some(token) = parts.headers.get(TOKEN) {
                link.keep_token(token);
            }
            let (lent, kept) = Lent::new(body, link.health.clone());
            let request = Request::from_parts(parts.clone(), Body::new(lent));
            let response = match link.call(request).await {
                Ok(response) => response,
                Err(error) => match kept.take().filter(|_| resends < RESENDS) {
                    Some(unread) => {
                        link.health.end();
                        body = unread;
                        resends += 1;
                        continue;
                    }
                    None => return Err(error),
                },
            };
            link.health.hear();
            if let Some(status) = Status::from_header_map(response.headers()) {
                self.judge(&link, &status);
                if let Some(instead) = self.route.login.instead(credentials, &status) {
                    return Ok(instead);
                }
            }
            return Ok(response.map(|body| link.health.listen(body)));
        }
    }

    /// Keeps away from a member that cannot serve.
    fn judge(&self, link: &Link, status: &Status) {
        match Answer::of(status) {
            Answer::Refuses => {
                self.route.members.note(link.at, false);
                link.health.end();
            }
            Answer::Leaderless if status.message() == "etcdserver: no leader" => link.health.set_leaderless(true),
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
