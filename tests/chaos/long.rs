//! A worker's waiters in the long queue. `commands.rs` adds those of Go's `concurrency`.
//!
//! With `TENURE_CHAOS_LONG=1`, everybody waits in this queue: 48 sessions of new and older workers with 7 waiters each,
//! and 16 `etcdctl lock`. Whenever no fault is left, the next one waits for 120 grants, so that waiters reach the
//! front. The run fails if these take more than a minute.
//!
//! The checker prints how many grants came while the queue had more than 256 keys. It demands that most grants did, and
//! that each of the three kinds of client got at least five of those. Without a fault, and while etcd takes
//! writes, the queue may stand still for three of its TTLs and 6 s.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tenure::etcd_client::Client;
use tenure::{Mutex, Session};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::check::NAMESPACE;
use crate::check::long::{NAME, TTL_FACTOR};
use crate::held::{Way, end};
use crate::history::{Share, What};
use crate::work::{self, millis};
use crate::worker::Worker;

/// Longer than most faults last, so that waiters reach the front.
pub(crate) const TTL: Duration = crate::TTL.saturating_mul(TTL_FACTOR);

/// The lease decides in which part of the queue a key lies. A session for each key would be too much for two cores.
const SESSIONS: usize = 12;

/// The waiters of each session. They are so many that the queue stays long while one worker is away.
const WAITERS: usize = 7;

/// Runs the sessions, which share their connections.
pub(crate) async fn sessions(worker: Arc<Worker>, client: Client, mut rng: Rng) {
    let mut sessions = JoinSet::new();
    for _ in 0..SESSIONS {
        sessions.spawn(waiters(worker.clone(), client.clone(), rng.fork()));
    }
    sessions.join_all().await;
}

async fn waiters(worker: Arc<Worker>, client: Client, mut rng: Rng) {
    let Some(session) = worker.finish.run_until_cancelled(open(&worker, client)).await else { return };
    let mut waiters = JoinSet::new();
    for _ in 0..WAITERS {
        waiters.spawn(turns(worker.clone(), session.mutex(NAME), rng.fork()));
    }
    waiters.join_all().await;
    let _ = session.close().await;
}

/// Locks again and again. At the end it gives up its place: the time for finishing is too short for so many hand-offs.
async fn turns(worker: Arc<Worker>, mutex: Mutex, mut rng: Rng) {
    while let Some(guard) = worker.finish.run_until_cancelled(mutex.lock()).await {
        let guard = guard.expect("nothing ends a wait but its session");
        let (hold, key) = (Worker::hold(&guard), guard.key().to_owned());
        worker.log.say(What::Granted { ask: worker.next_ask(), hold, key, share: Share::ALONE });
        worker.say_validity(&guard);
        work::hold(&worker, &guard, millis(rng.u64(..20))).await;
        end(&worker, guard, Way::Unlock).await;
    }
}

async fn open(worker: &Worker, client: Client) -> Session {
    loop {
        let builder = Session::builder(client.clone()).ttl(TTL).namespace(NAMESPACE);
        if let Ok(session) = builder.identity(format!("worker-{}", worker.config.process)).open().await {
            return session;
        }
        sleep(millis(1_000)).await;
    }
}
