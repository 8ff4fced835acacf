//! Tells the crate's own requests from the user's. They share a client, but the crate repeats its own if they fail.
//!
//! etcd-client calls its channel in the task of the caller. So this also works on a client that the user has got from
//! `connect_client`, and has given to a session.

use std::sync::{Arc, OnceLock};

use tokio::task::futures::TaskLocalFuture;

use super::recovery::Recovery;
use super::route_facts::RouteFacts;

/// How many requests reach every member behind a proxy that spreads them: twice round three members.
pub(crate) const SPREAD_SAMPLES: usize = 6;

tokio::task_local! {
    static CALLER: Caller;
}

/// A session or a viewer, and what its requests have shown of its client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    /// Set when a request reaches the transport.
    facts: Arc<OnceLock<Arc<RouteFacts>>>,
    /// A viewer has none.
    recovery: Option<Recovery>,
}

impl Caller {
    pub(crate) fn new(recovery: Option<Recovery>) -> Self {
        Self { facts: Arc::default(), recovery }
    }

    /// Lets the transport end `request` early if it is probably lost.
    pub(crate) fn repeats<F: Future>(&self, request: F) -> TaskLocalFuture<Self, F> {
        CALLER.scope(self.clone(), request)
    }

    /// Returns whether a copy of a request may reach another member. Otherwise it only adds to the load of the same
    /// one.
    pub(crate) fn can_hedge(&self) -> bool {
        self.facts.get().is_none_or(|facts| facts.is_spread())
    }
}

/// Whose request it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Crate,
    User,
}

/// Returns whose request the present task makes, and lets a [`Caller`] follow `facts`.
pub(crate) fn identify(facts: &Arc<RouteFacts>) -> Origin {
    let Ok(caller) = CALLER.try_with(Caller::clone) else { return Origin::User };
    caller.facts.get_or_init(|| {
        if let Some(recovery) = &caller.recovery {
            facts.recoveries.add(recovery);
        }
        facts.clone()
    });
    Origin::Crate
}
