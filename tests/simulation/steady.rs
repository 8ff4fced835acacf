//! Requests that follow each other closely, so that a session soon learns how fast its member is.

use std::time::Duration;

use futures_util::StreamExt as _;
use tenure::Session;
use tokio::task::JoinSet;

use crate::figure::Figure;
use crate::world::{Millis, count, now, peak, sleep, sleep_some, sleep_until, within};

/// When the requests begin. All sessions know the members by then.
pub(crate) const BEGIN: Millis = 3_000;

/// What each replica does again and again, beside its load.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Steady {
    /// It takes a lock that nobody else wants.
    Locks,
    /// It asks for a free name with a limit of 1 s, and does not wait for earlier calls. This is the mean time between two.
    TimedLocks(Millis),
    /// It writes, and does not wait for a slow answer.
    GivesUp,
    /// It observes an election for a moment. Its long name adds 4 kB to what a watch stream has sent.
    Observes,
    /// It writes so many bytes.
    Uploads(usize),
    /// It reads so many bytes.
    Downloads(usize),
}

impl Steady {
    pub(crate) async fn run(self, session: &Session, replica: usize, end: Millis) {
        let mut client = session.client();
        if let Self::Downloads(bytes) = self {
            client.put("data", vec![0; bytes], None).await.unwrap();
        }
        sleep_until(BEGIN).await;
        let mut calls = JoinSet::new();
        while now() < end {
            match self {
                Self::Locks => lock(session, replica).await,
                Self::TimedLocks(interval) => {
                    calls.spawn(timed_lock(session.clone(), format!("timed{replica}-{}", calls.len())));
                    sleep_some(0..=2 * interval).await;
                }
                Self::GivesUp => _ = tokio::join!(within(100, client.put("data", "given up", None)), sleep(100)),
                Self::Observes => observe(session).await,
                Self::Uploads(bytes) => _ = client.put("data", vec![0; bytes], None).await.unwrap(),
                Self::Downloads(_) => _ = client.get("data", None).await.unwrap(),
            }
        }
        calls.join_all().await;
    }
}

async fn timed_lock(session: Session, name: String) {
    let begun = now();
    let outcome = session.mutex(name).try_lock_for(Duration::from_secs(1)).await;
    if outcome.is_err() {
        count(Figure::FailedTries);
        peak(Figure::LastFailedTry, begun);
    }
}

async fn lock(session: &Session, replica: usize) {
    let begun = now();
    session.mutex(format!("steady{replica}")).lock().await.unwrap().unlock().await.unwrap();
    if now() - begun > 250 {
        count(Figure::SlowLocks);
    }
    sleep_some(0..=600).await;
}

async fn observe(session: &Session) {
    let observations = session.election("n".repeat(2_000)).observe().await.unwrap();
    within(200, observations.count()).await;
}
