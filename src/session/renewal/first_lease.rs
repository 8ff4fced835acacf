//! Gets the first lease of a session, when many sessions of the process want one.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use super::Renewer;
use crate::backoff;
use crate::client::connect::no_answer;
use crate::client::overtime::OVERTIME;
use crate::client::patience::{Patience, StepLimit};
use crate::error::{Error, Loss, Result, Verdict, verdict};
use crate::session::lease::Lease;
use crate::transport::warnings::Opening;
use crate::transport::{CALL_TIMEOUT, CONNECT_TIMEOUT, Transport};

/// How many sessions of the process ask for their first lease at the same time. More at once are not faster in total,
/// and would time out.
const MOST_OPENING_SESSIONS: usize = 32;

/// The time for a try whose permit has come after the limit. It is short, since thousands may follow each other.
const LATE_TRY_TIMEOUT: Duration = Duration::from_millis(100);

/// A paused clock has its own permits: it would run ahead while its test waits for those that another test holds.
fn permits() -> Arc<Semaphore> {
    static OF_PROCESS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(MOST_OPENING_SESSIONS)));
    #[cfg(feature = "fake")]
    if crate::clock::paused().is_some() {
        thread_local!(static OF_THREAD: Arc<Semaphore> = Arc::new(Semaphore::new(MOST_OPENING_SESSIONS)));
        return OF_THREAD.with(Arc::clone);
    }
    OF_PROCESS.clone()
}

/// What a try has got.
struct FirstLease {
    lease: Arc<Lease>,
    /// The built-in connection that has granted it, also that of a client which the session was given.
    transport: Option<Transport>,
    /// When the time of the try is over.
    until: Instant,
}

impl Renewer {
    /// Gets the first lease. If etcd cannot be reached, this fails soon, because the caller waits for the session.
    pub(crate) async fn first_grant(&self, patience: Patience) -> Result<Arc<Lease>> {
        let asked = patience.next_step();
        let patience = patience.limit;
        let opening = Opening::begin(&self.requests.endpoints, patience);
        let mut begun = None;
        let mut earlier = None;
        let mut delays = backoff::delays();
        loop {
            let permit = permits().acquire_owned().await.expect("it is never closed");
            // Waiting for a permit does not count against etcd's time limit, but it counts against `patience`.
            let started = *begun.get_or_insert_with(|| if patience.is_some() { asked } else { Instant::now() });
            let connect = patience.unwrap_or(CONNECT_TIMEOUT);
            let answer = patience.unwrap_or(CALL_TIMEOUT);
            let step = StepLimit { begun: started, length: answer };
            let remaining = step.for_try(step.left().max(OVERTIME)).max(LATE_TRY_TIMEOUT);
            let tried = self.try_first_grant(remaining.min(self.core.call_limit)).await;
            drop(permit);
            let error = match tried {
                Ok(granted) => {
                    // etcd has answered, so nobody must say meanwhile that the session waits for it.
                    drop(opening);
                    return self.unless_split(granted).await;
                }
                Err(error) => error,
            };
            let (error, limit) = match error {
                Error::Etcd { ref source, .. } => {
                    let passes = source.downcast_ref().is_some_and(|error| verdict(error) != Verdict::Never);
                    (error, if passes { connect } else { Duration::ZERO })
                }
                // The last try may have too little time to learn the reason again.
                _ => match earlier.filter(|_| remaining < Duration::from_secs(1)) {
                    Some(error) => (error, answer),
                    None => (no_answer(answer).at(&self.requests.endpoints), answer),
                },
            };
            let step = StepLimit { length: limit, ..step };
            let Some(pause) = step.pause(delays.next()) else { return Err(error) };
            opening.failed(&error);
            earlier = Some(error);
            sleep(pause).await;
        }
    }

    /// Asks for a lease and puts its session key, within `limit`.
    async fn try_first_grant(&self, limit: Duration) -> Result<FirstLease> {
        let wanted = self.want_lease().await;
        let until = Instant::now() + limit;
        let lease = match self.grant(&wanted, until).await {
            Ok(lease) => lease,
            Err(error) => {
                self.core.revoker().try_once(wanted.id);
                return Err(error);
            }
        };
        let transport = match self.put_key(&lease, until).await {
            Ok(transport) => transport,
            Err(error) => {
                lease.end(Loss::Expired);
                lease.revoke_when_unused();
                return Err(error);
            }
        };
        self.accept(wanted, &lease).await;
        Ok(FirstLease { lease, transport, until })
    }

    /// Fails, and revokes the lease, if the endpoints lead to etcds that never formed a cluster.
    async fn unless_split(&self, FirstLease { lease, transport, until }: FirstLease) -> Result<Arc<Lease>> {
        let Some(transport) = transport else { return Ok(lease) };
        let Err(reason) = transport.check_one_cluster(lease.id, until).await else { return Ok(lease) };
        lease.end(Loss::Closed);
        // Not in the background, since the program may end with the error.
        if let Ok(Ok(())) =
            timeout_at(until.max(Instant::now() + LATE_TRY_TIMEOUT), self.requests.revoke(lease.id)).await
        {
            lease.discard_file().await;
        }
        Err(Error::InvalidOption { option: "endpoints", reason })
    }
}
