//! The endpoints that the caller has given: at first, or later through `add_endpoint` and `remove_endpoint` of a
//! client.

use std::sync::{Arc, Mutex};

use http::Uri;
use tokio::sync::{Semaphore, mpsc};
use tonic::transport::{Endpoint, channel::Change};

use crate::sync::lock;

pub(crate) struct EndpointList {
    /// For the clients.
    pub(crate) sender: mpsc::Sender<Change<Uri, Endpoint>>,
    state: Mutex<EndpointListState>,
}

struct EndpointListState {
    endpoints: Arc<[String]>,
    changes: mpsc::Receiver<Change<Uri, Endpoint>>,
}

impl EndpointList {
    pub(crate) fn new(endpoints: Arc<[String]>) -> Self {
        // Changes wait here until the next request, so that they need no task.
        let (sender, changes) = mpsc::channel(Semaphore::MAX_PERMITS);
        Self { sender, state: Mutex::new(EndpointListState { endpoints, changes }) }
    }

    /// Returns the present list. It is the same allocation until the list changes.
    pub(crate) fn endpoints(&self) -> Arc<[String]> {
        let mut state = lock(&self.state);
        while let Ok(change) = state.changes.try_recv() {
            let list = &state.endpoints;
            let has = |uri| list.iter().any(|endpoint| is_same(endpoint, uri));
            state.endpoints = match &change {
                Change::Insert(uri, _) if !has(uri) => list.iter().cloned().chain([uri.to_string()]).collect(),
                Change::Remove(uri) if has(uri) => list.iter().filter(|kept| !is_same(kept, uri)).cloned().collect(),
                _ => continue,
            };
        }
        state.endpoints.clone()
    }
}

/// Compares host and port. An endpoint may lack its scheme.
fn is_same(endpoint: &str, uri: &Uri) -> bool {
    let rest = endpoint.strip_prefix("http://").or(endpoint.strip_prefix("https://")).unwrap_or(endpoint);
    format!("http://{rest}").parse::<Uri>().is_ok_and(|endpoint| endpoint.authority() == uri.authority())
}
