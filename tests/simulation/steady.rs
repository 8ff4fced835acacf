//! Requests that follow each other closely, so that a session soon learns how fast its member is.

use futures_util::StreamExt as _;
use tenure::Session;

use crate::figure::Figure;
use crate::world::{Millis, count, now, sleep, sleep_some, sleep_until, within};

/// When the requests begin. All sessions know the members by then.
pub(crate) const BEGIN: Millis = 3_000;

/// What each replica does again and again, beside its load.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Steady {
    /// It takes a lock that nobody else wants.
    Locks,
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
        while now() < end {
            match self {
                Self::Locks => lock(session, replica).await,
                Self::GivesUp => _ = tokio::join!(within(100, client.put("data", "given up", None)), sleep(100)),
                Self::Observes => observe(session).await,
                Self::Uploads(bytes) => _ = client.put("data", vec![0; bytes], None).await.unwrap(),
                Self::Downloads(_) => _ = client.get("data", None).await.unwrap(),
            }
        }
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
