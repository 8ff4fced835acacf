//! Gives each runtime its own [`SharedStreams`], because a runtime that stands still stops its streams, and keeps its
//! turns to read. Only a viewer needs this: all observers of a session run in the session's runtime.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::{Handle, Id};

use super::shared::SharedStreams;
use crate::client::requests::Requests;
use crate::sync::lock;

pub(crate) struct StreamsByRuntime {
    pub(crate) requests: Requests,
    ttl: Duration,
    streams: Mutex<HashMap<Id, Arc<SharedStreams>>>,
}

impl StreamsByRuntime {
    pub(crate) fn new(requests: Requests, ttl: Duration) -> Arc<Self> {
        Arc::new(Self { requests, ttl, streams: Mutex::default() })
    }

    /// Returns the streams of the present runtime, and forgets those of other runtimes that have no observer.
    pub(crate) fn current(&self) -> Arc<SharedStreams> {
        let runtime = Handle::current().id();
        let mut all = lock(&self.streams);
        all.retain(|other, streams| *other == runtime || Arc::strong_count(streams) > 1);
        all.entry(runtime).or_insert_with(|| SharedStreams::new(self.requests.clone(), self.ttl)).clone()
    }
}
