//! A session that uses the same etcd for something else.
//!
//! It has the default TTL, and a connection and a thread of its own. So it shares only etcd with the other sessions.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tenure::{Mutex, Session};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::has_lost;
use crate::bench::Bench;
use crate::clock::now;
use crate::distribution::Distribution;

/// Between two locks.
const PAUSE: Duration = Duration::from_millis(500);
/// A lock and unlock that take longer have failed.
const LIMIT: Duration = Duration::from_secs(10);

pub struct Bystander {
    /// The thread ends when this is dropped.
    running: oneshot::Sender<()>,
    thread: JoinHandle<Result<Value>>,
}

impl Bystander {
    /// Returns when the session is open.
    pub async fn start(bench: &Bench) -> Result<Self> {
        let endpoints = bench.settings.endpoints.clone();
        let name = bench.name("other");
        let (opened, open) = oneshot::channel();
        let (running, stopped) = oneshot::channel();
        let work = async move {
            let session = Session::connect(&endpoints).await?;
            // Nobody listens only after a failure.
            let _ = opened.send(());
            Ok(lock_now_and_then(&session, &name, stopped).await)
        };
        let thread = spawn_blocking(|| Builder::new_current_thread().enable_all().build()?.block_on(work));
        open.await.context("the bystander could not open its session")?;
        Ok(Self { running, thread })
    }

    /// Returns its figures.
    pub async fn stop(self) -> Result<Value> {
        drop(self.running);
        self.thread.await?
    }
}

async fn lock_now_and_then(session: &Session, name: &str, mut stopped: oneshot::Receiver<()>) -> Value {
    let lease = session.lease_id();
    let mutex = session.mutex(name);
    let mut cycles = Distribution::new();
    let mut failed = 0;
    loop {
        let begun = now();
        let outcome = timeout(LIMIT, cycle(&mutex)).await;
        cycles.add(now() - begun);
        failed += usize::from(!matches!(outcome, Ok(Ok(()))));
        if timeout(PAUSE, &mut stopped).await.is_ok() {
            break;
        }
    }
    json!({ "lost_leases": usize::from(has_lost(session, lease)), "failed_cycles": failed, "cycle": cycles.summary() })
}

async fn cycle(mutex: &Mutex) -> tenure::Result<()> {
    mutex.lock().await?.unlock().await
}
