//! Renews the lease on a thread, a runtime and a connection of its own, so that a blocked runtime does not stop the
//! renewals.
//!
//! 1. The thread ends with the session, and the session ends with the thread.
//! 2. The session still ends with the runtime in which it was opened. Otherwise nobody could release its locks.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::Renewer;
use crate::client::connect::{Purpose, Target, log_in};
use crate::client::patience::Patience;
use crate::client::requests::Requests;
use crate::error::{Error, Result};
use crate::session::core::Core;
use crate::session::lease::Lease;

/// The option's name in errors.
const OPTION: &str = "isolated";

/// The name of the thread. Linux shows 15 characters of it.
const THREAD: &str = "tenure-renewal";

/// Where the second connection goes.
pub(crate) enum Isolation {
    To(Box<Target>),
    /// Where the session's own goes.
    Beside,
}

impl Isolation {
    /// Starts the thread, and returns when the session has a lease.
    pub(crate) async fn begin(self, core: &Arc<Core>, patience: Patience) -> Result<()> {
        let (opened, opening) = oneshot::channel();
        let keeping = core.clone();
        let thread = thread::Builder::new().name(THREAD.to_owned()).spawn(move || self.keep(keeping, opened, patience));
        let thread = thread.map_err(unusable)?;
        let Ok(opened) = opening.await else {
            return thread.join().map_or_else(|panic| resume_unwind(panic), |()| Err(Error::Closed));
        };
        opened?;
        let here = core.clone();
        let ends = core.closing.clone().drop_guard();
        tokio::spawn(async move {
            here.closing().await;
            drop(ends);
        });
        same_cluster(core).await
    }

    fn keep(self, core: Arc<Core>, opened: oneshot::Sender<Result<()>>, patience: Patience) {
        let runtime = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                let _ = opened.send(Err(unusable(error)));
                return;
            }
        };
        let renewer = runtime.block_on(async {
            match self.open(core.clone(), patience).await {
                Ok((renewer, lease)) => {
                    core.begin(&lease);
                    if opened.send(Ok(())).is_err() {
                        // The caller has dropped the future that opens the session.
                        core.closing.cancel();
                    }
                    super::run(&renewer, lease).await;
                    Some(renewer)
                }
                Err(error) => {
                    let _ = opened.send(Err(error));
                    None
                }
            }
        });
        // When the caller learns that the session is closed, the connection is already gone. This does not wait for a
        // name look-up that hangs.
        runtime.shutdown_background();
        drop(renewer);
    }

    async fn open(self, core: Arc<Core>, patience: Patience) -> Result<(Renewer, Arc<Lease>)> {
        let connected = match (self, &core.requests.transport) {
            (Self::To(target), _) => target.connect(OPTION, patience, Purpose::Renewals).await?,
            (Self::Beside, Some(transport)) => {
                log_in(transport.beside(), core.requests.endpoints.clone(), OPTION, patience, Purpose::Renewals).await?
            }
            (Self::Beside, None) => {
                let reason = "the endpoints of the session's client are not known: name them with `isolated`";
                return Err(Error::InvalidOption { option: "isolated_thread", reason: reason.to_owned() });
            }
        };
        let mut requests = Requests::new(connected, core.call_limit, Some(core.recovery.clone()));
        requests.outage = core.outage.clone();
        let renewer = Renewer { core, requests };
        let lease = renewer.first_grant(patience).await?;
        Ok((renewer, lease))
    }
}

/// The second connection must reach the same cluster. Otherwise the cluster of the client does not know the lease, and
/// refuses the first key on it.
async fn same_cluster(core: &Core) -> Result<()> {
    let lease = core.lease().await?;
    let session_key = &core.session_key(lease.id);
    let found = core.read(|mut kv| async move { kv.get(session_key.as_str(), None).await }).await?;
    if found.kvs().is_empty() && lease.loss().is_none() {
        return Err(unusable("the endpoints are of another cluster than the client's"));
    }
    Ok(())
}

fn unusable(reason: impl ToString) -> Error {
    Error::InvalidOption { option: OPTION, reason: reason.to_string() }
}
