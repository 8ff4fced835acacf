//! A worker: a process that needs a lock for a while.

use std::time::Duration;

use super::role::{self, Role};

/// How long a worker keeps the lock.
const HOLD_TIME: Duration = Duration::from_millis(100);

/// How long the impatient worker waits.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits for its turn, however long that takes.
pub(crate) async fn patient(role: &Role) -> anyhow::Result<()> {
    let session = role.session().await?;
    let guard = session.mutex(role::MUTEX).lock().await?;
    role.say("holds", Some(guard.token()));
    guard.run(tokio::time::sleep(HOLD_TIME)).await?;
    role.say("releases the lock", Some(guard.token()));
    guard.unlock().await?;
    session.close().await?;
    Ok(())
}

/// Waits for at most three seconds.
pub(crate) async fn hurried(role: &Role) -> anyhow::Result<()> {
    let session = role.session().await?;
    let mutex = session.mutex(role::MUTEX);
    role.say("waits for at most three seconds", None);
    match mutex.try_lock_for(LOCK_TIMEOUT).await {
        Err(tenure::Error::NotFree { .. }) => role.say("gives up", None),
        guard => role.say("holds", Some(guard?.token())),
    }
    session.close().await?;
    Ok(())
}
