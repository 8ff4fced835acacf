//! Requests that follow each other closely, so that a session soon learns how fast its member is.

use tenure::Session;

use crate::figure::Figure;
use crate::world::{Millis, count, now, sleep, sleep_some, sleep_until, within};

/// When the requests begin. All sessions know the members by then.
pub(crate) const BEGIN: Millis = 3_000;

/// When they end, which keeps a run short.
const END: Millis = 20_000;

/// What each replica does again and again, beside its load.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Steady {
    /// It takes a lock that nobody else wants.
    Locks,
    /// It writes, and does not wait for a slow answer.
    GivesUp,
    /// It writes so many bytes.
    Uploads(usize),
    /// It reads so many bytes.
    Downloads(usize),
}

impl Steady {
    pub(crate) async fn run(self, session: &Session, replica: usize) {
        let mut client = session.client();
        if let Self::Downloads(bytes) = self {
            client.put("data", vec![0; bytes], None).await.unwrap();
        }
        sleep_until(BEGIN).await;
        while now() < END {
            match self {
                Self::Locks => lock(session, replica).await,
                Self::GivesUp => _ = tokio::join!(within(100, client.put("data", "given up", None)), sleep(100)),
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
