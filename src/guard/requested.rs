//! The holder's side: receives requests to release.

use std::fmt;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use crate::guard::{Guard, Lost};
use crate::name::{Name, is_child};
use crate::session::Core;
use crate::session::watch::list::ListWatch;
use crate::token::FencingToken;
use etcd_client::KeyValue;

/// The part of the session's own keys where requests are stored.
pub(crate) const REQUESTS: &str = "revoke";

/// A request to release a lock: who asks, and why.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Revocation {
    pub(crate) identity: Box<str>,
    pub(crate) reason: Box<str>,
}

impl Revocation {
    /// Returns the [identity](crate::Session::identity) of the session that asks.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Returns the reason that it gives.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

/// A request as etcd stores it.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct RevocationMessage {
    #[serde(flatten)]
    pub(crate) revocation: Revocation,
    pub(crate) tokens: Vec<i64>,
}

impl Guard {
    /// Completes when somebody [asks](crate::Mutex::request_revocation) you to release this lock, and returns who asks
    /// and why.
    ///
    /// It also completes for a request that was made before this call. If the hold ends first, it never completes: also
    /// await [`lost`](Self::lost). It makes no request to etcd until it is polled, and then needs one watch and one
    /// read.
    ///
    /// Once you have called this in a term of [`Election::run`](crate::Election::run), a request no longer ends that
    /// term. So the work can save its state first, and has to return by itself. Call it at the start of the work.
    pub fn revocation_requested(&self) -> RevocationRequested {
        self.place().status().heeds_requests = true;
        RevocationRequested::of(self)
    }
}

/// Completes when somebody asks to release a hold. Returned by [`Guard::revocation_requested`].
#[must_use = "a future does nothing unless it is polled"]
pub struct RevocationRequested {
    core: Arc<Core>,
    name: Arc<Name>,
    token: FencingToken,
    lost: Lost,
    /// The mutex is there for `Sync` alone.
    waiting: Mutex<Option<RevocationFuture>>,
}

type RevocationFuture = Pin<Box<dyn Future<Output = Revocation> + Send>>;

impl RevocationRequested {
    pub(crate) fn of(guard: &Guard) -> Self {
        Self {
            core: guard.session().core().clone(),
            name: guard.place().lock_request.name.clone(),
            token: guard.token(),
            lost: guard.lost(),
            waiting: Mutex::default(),
        }
    }

    fn wait(&self) -> RevocationFuture {
        let Self { core, name, token, lost, .. } = self.clone();
        Box::pin(async move {
            let requested = async {
                let prefix = name.beside(REQUESTS);
                let mut list_watch = ListWatch::over_prefix(&core, prefix.clone());
                loop {
                    match list_watch.next().await {
                        Ok(mut found) => {
                            found.retain(|kv| is_child(&prefix, kv.key()));
                            found.sort_unstable_by_key(KeyValue::create_revision);
                            let requests = found.iter().filter_map(|kv| serde_json::from_slice(kv.value()).ok());
                            let named = |request: &RevocationMessage| request.tokens.contains(&token.0);
                            if let Some(request) = requests.into_iter().find(named) {
                                return request.revocation;
                            }
                        }
                        Err(error) => {
                            tracing::warn!(name = name.as_str(), %error, "requests for revocation cannot be seen");
                            return pending().await;
                        }
                    }
                }
            };
            tokio::select! {
                biased;
                _ = lost => {}
                revocation = requested => return revocation,
            }
            pending().await
        })
    }
}

impl Future for RevocationRequested {
    type Output = Revocation;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Revocation> {
        if self.waiting.get_mut().unwrap_or_else(PoisonError::into_inner).is_none() {
            self.waiting = Mutex::new(Some(self.wait()));
        }
        let waiting = self.waiting.get_mut().unwrap_or_else(PoisonError::into_inner);
        waiting.as_mut().expect("set above").as_mut().poll(context)
    }
}

impl Clone for RevocationRequested {
    fn clone(&self) -> Self {
        Self {
            core: self.core.clone(),
            name: self.name.clone(),
            token: self.token,
            lost: self.lost.clone(),
            waiting: Mutex::default(),
        }
    }
}

impl fmt::Debug for RevocationRequested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.as_str();
        let token = self.token;
        f.debug_struct("RevocationRequested").field("name", &name).field("token", &token).finish_non_exhaustive()
    }
}
