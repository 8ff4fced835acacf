//! Gives each request the link in use, and begins the search for another one when that link is not fit.

mod supervisor;

use std::future::pending;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use futures_util::future::{BoxFuture, FutureExt, Shared};
use http::{Request, Response};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, body::Body};
use tower::BoxError;

use super::connection::caller::Origin;
use super::connection::exchange::Exchange;
use super::connection::link::{Link, unreachable};
use super::connection::request_kind::RequestKind;
use super::discovery::route::Route;
use super::failover::followers::TermInUse;
use super::login::disabled::TOKEN;
use super::login::hanging::HangingToken;
use super::times::RETRY_INTERVAL;
use crate::error::unsent;
use crate::sync::lock;
use crate::workers::spare::SpareThread;

/// How often a request goes to another member because nothing of it was sent.
const MOST_RESENDS: u32 = 3;

/// One link after the other. Clones share them.
#[derive(Clone)]
pub(super) struct Links(Arc<SharedLinks>);

struct SharedLinks {
    route: Arc<Route>,
    current: Mutex<Option<Current>>,
    hanging_token: Arc<HangingToken>,
    /// It is no part of the route: isolated renewals share that, and their link can stay in a past term.
    term_in_use: Arc<Mutex<TermInUse>>,
    /// Connections end with the runtime in which they begin. Requests may come from others.
    runtime: Handle,
    /// Takes the place of a runtime with one worker. The first search asks for it: if the system allows only one more
    /// thread, that has to read the connect options.
    spare: OnceLock<Option<SpareThread>>,
}

/// The newest search, and the given endpoints with which it began.
#[derive(Clone)]
struct Current {
    endpoints: Arc<[String]>,
    outcome: SearchOutcome,
    /// The link that was in use before, until the search ends.
    old: Weak<Found>,
}

type SearchOutcome = Shared<BoxFuture<'static, Result<Found, Failed>>>;

/// A link, for as long as requests can get it.
#[derive(Clone)]
struct Found {
    link: Link,
    _leaves: Arc<tokio_util::sync::DropGuard>,
    _tending: Arc<AbortOnDropHandle<()>>,
}

/// A search that found nobody. Requests share its error until the next one may begin: while etcd is away, thousands of
/// them would otherwise keep it, and the name servers, busy.
#[derive(Clone)]
struct Failed {
    status: Status,
    again: Instant,
    /// The link that was in use last. Its streams go on until another member serves.
    old: Option<Arc<Found>>,
}

impl Failed {
    fn new(status: Status, old: Option<Arc<Found>>) -> Self {
        Self { status, again: Instant::now() + RETRY_INTERVAL.mul_f64(fastrand::f64()), old }
    }
}

impl Links {
    pub(super) fn new(route: Arc<Route>) -> Self {
        Self(Arc::new(SharedLinks {
            route,
            current: Mutex::default(),
            hanging_token: Arc::default(),
            term_in_use: Arc::default(),
            runtime: Handle::current(),
            spare: OnceLock::new(),
        }))
    }

    /// Returns the runtime for the tasks of connections.
    pub(super) fn runtime(&self) -> &Handle {
        let SharedLinks { runtime, spare, .. } = &*self.0;
        spare.get_or_init(|| SpareThread::of(runtime)).as_ref().map_or(runtime, SpareThread::runtime)
    }

    /// Returns the link in use, also while a search is under way.
    pub(super) fn last_found(&self) -> Option<Link> {
        let Current { outcome, old, .. } = lock(&self.0.current).clone()?;
        match outcome.now_or_never() {
            Some(outcome) => Some(outcome.ok()?.link),
            None => Some(old.upgrade()?.link.clone()),
        }
    }

    /// Returns the link for a request of this kind.
    pub(super) async fn link_for(&self, kind: RequestKind, origin: Origin) -> Result<Link, Status> {
        let Current { outcome, old, .. } = self.newest_search();
        let meanwhile = async {
            let old = old.upgrade()?.link.clone();
            tokio::select! {
                // Only the overdue kinds wait. Otherwise silent watches would stop fenced writes, too.
                () = old.health.until_fit_for(kind) => {}
                // If another member wins, the crate sends its request again. A write of the user's would have an
                // unknown outcome, so it waits for the search.
                () = old.health.until_only_silent(), if origin == Origin::Crate => {}
            }
            Some(old)
        };
        tokio::select! {
            biased;
            outcome = outcome => outcome.map(|found| found.link).map_err(|failed| unsent(failed.status)),
            Some(old) = meanwhile => Ok(old),
            // The search goes on, and its callers keep their limits.
            () = self.0.route.facts.recoveries.until_prolonged() => Err(unsent(unreachable("no answer"))),
        }
    }

    /// Returns the search that has found the link in use. Begins another one if that link is not fit.
    fn newest_search(&self) -> Current {
        let mut current = lock(&self.0.current);
        let endpoints = self.0.route.given.endpoints();
        let mut old = None;
        let mut earlier = None;
        if let Some(last) = current.as_ref().filter(|last| Arc::ptr_eq(&last.endpoints, &endpoints)) {
            match last.outcome.clone().now_or_never() {
                None => return last.clone(),
                Some(Ok(found)) if found.link.health.is_fit() => return last.clone(),
                Some(Err(failed)) if Instant::now() < failed.again => return last.clone(),
                Some(Ok(found)) => old = Some(Arc::new(found)),
                Some(Err(failed)) => {
                    old = failed.old;
                    earlier = Some(failed.status);
                }
            }
        }
        let weak = old.as_ref().map_or_else(Weak::new, Arc::downgrade);
        let outcome = self.search(endpoints.clone(), old, earlier);
        current.insert(Current { endpoints, outcome, old: weak }).clone()
    }

    pub(super) async fn send(self, request: Request<Body>, origin: Origin) -> Result<Response<Body>, BoxError> {
        self.send_beside(request, origin, |_| pending()).await
    }

    /// Sends a request, and meanwhile lets `watch` run on the link that has taken it.
    pub(super) async fn send_beside<F: Future<Output = !>>(
        &self,
        request: Request<Body>,
        origin: Origin,
        watch: impl Fn(Link) -> F,
    ) -> Result<Response<Body>, BoxError> {
        let (mut head, mut body) = request.into_parts();
        let login = &self.0.route.login;
        let credentials = login.prepare(&mut head);
        let mut resends = 0;
        loop {
            let link = self.link_for(RequestKind::of(head.uri.path(), &[]), origin).await?;
            if let Some(refusal) = self.0.hanging_token.refusal(&head) {
                return Ok(refusal);
            }
            link.keep_token(head.headers.get(TOKEN));
            let exchange = Exchange::new(link.health.clone(), self.0.term_in_use.clone(), head.uri.clone(), body);
            let outcome = tokio::select! {
                biased;
                outcome = exchange.send(&link, head.clone(), origin) => outcome,
                never = watch(link.clone()) => never,
            };
            let error = match outcome {
                Ok(response) => {
                    let status = Status::from_header_map(response.headers());
                    return Ok(status.and_then(|status| login.instead(credentials, &status)).unwrap_or(response));
                }
                Err(error) => error,
            };
            let Some(unread) = exchange.take_unread().filter(|_| resends < MOST_RESENDS) else { return Err(error) };
            link.health.end();
            body = unread;
            resends += 1;
        }
    }
}
