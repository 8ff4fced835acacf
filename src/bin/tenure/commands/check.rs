//! `tenure elect --check`: tells a load balancer whether this process leads.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use futures_util::FutureExt as _;
use serde_json::json;
use tenure::{Leadership, Lost};

use super::listener::LimitedListener;
use crate::failure::Failure;
use crate::output::Output;

/// The end of the last term, once there is one.
#[derive(Clone, Default)]
pub(crate) struct Check(Arc<Mutex<Option<Lost>>>);

impl Check {
    /// Answers every method and path until the process ends. By default, HAProxy sends `OPTIONS /`.
    pub(crate) async fn listen(self, address: SocketAddr, output: Output) -> Result<(), Failure> {
        // A balancer does not wait, so any idle connection is closed for it.
        let (listener, address) = LimitedListener::bind(address, Duration::ZERO).await?;
        let object = json!({ "event": "serving", "address": address.to_string() });
        output.aside(format_args!("tenure: answering checks at http://{address}/"), &object);
        tokio::spawn(axum::serve(listener, Router::new().fallback(async move || self.answer())).into_future());
        Ok(())
    }

    pub(crate) fn elected(&self, term: &Leadership) {
        *self.end() = Some(term.lost());
    }

    /// Answers 503 from now on, although the term lasts until the last process of the command has ended.
    pub(crate) fn withdraw(&self) {
        *self.end() = None;
    }

    fn end(&self) -> MutexGuard<'_, Option<Lost>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Polls for every request, which reads the clock: a process that was paused does not answer from memory.
    fn answer(&self) -> (StatusCode, &'static str) {
        if self.end().clone().is_some_and(|lost| lost.now_or_never().is_none()) {
            (StatusCode::OK, "leader\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "not the leader\n")
        }
    }
}
