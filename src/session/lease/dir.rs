//! The lease directory of a session: it has a locked file for each lease, and the files that dead processes have left.
//!
//! 1. While a lease may live, only the end of the process unlocks its file. The file also stays locked while a guard
//!    exists.
//! 2. After the session has opened, a failure here costs only speed: a lease without a file expires as any other does.

use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use super::Lease;
use super::evidence::{self, DeadLease, Finding, MISMATCH, RECHECK_DELAYS};
use super::file::{LeaseFile, discard, left_in, on_disk};
use crate::client::first_options::is_shortage;
use crate::client::requests::Requests;
use crate::error::{Error, Result};
use crate::printable::printable;
use crate::telemetry::hex;
use crate::transport::CALL_TIMEOUT;

pub(crate) struct LeaseDir {
    path: PathBuf,
    identity: String,
    /// How long a new lease waits for the disk.
    limit: Duration,
    /// The last lease has no file, and a warning has said so.
    has_warned: AtomicBool,
}

impl LeaseDir {
    /// Checks that files can be listed, locked and written in `path`.
    pub(crate) async fn open(path: &Path, identity: &str, ttl: Duration) -> Result<Arc<Self>> {
        let unusable = |error| Error::InvalidOption { option: "lease_dir", reason: format!("{path:?}: {error}") };
        // The process may change its working directory.
        let path = path::absolute(path).map_err(unusable)?;
        let limit = (ttl / 4).min(CALL_TIMEOUT);
        let dir = Arc::new(Self { path, identity: identity.to_owned(), limit, has_warned: AtomicBool::new(false) });
        let is_full =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let checked = dir.clone();
        match on_disk(CALL_TIMEOUT, move || checked.check()).await {
            // A shortage says nothing of the directory. If it lasts, `create` warns.
            Err(error) if !is_shortage(&error) && !is_full(&error) => Err(unusable(error)),
            _ => Ok(dir),
        }
    }

    fn check(&self) -> io::Result<()> {
        evidence::list(&self.path)?;
        let file = LeaseFile::create(&self.path)?;
        file.write(&self.identity)?;
        evidence::remove(&file.path)
    }

    /// Returns the file for the next lease.
    pub(crate) async fn create(&self) -> Option<LeaseFile> {
        let path = self.path.clone();
        match on_disk(self.limit, move || LeaseFile::create(&path)).await {
            Ok(file) => Some(file),
            Err(error) => {
                self.warn(&error);
                None
            }
        }
    }

    /// Gives a lease its file, when etcd has granted it and before anything is held under it.
    pub(crate) async fn attach(self: &Arc<Self>, file: LeaseFile, lease: &Lease) {
        assert_eq!(file.lease, lease.id);
        let path = file.path.clone();
        let file = lease.file.get_or_init(|| Arc::new(file)).clone();
        let dir = self.clone();
        if let Err(error) = on_disk(self.limit, move || file.fill(&dir.identity)).await {
            return self.warn(&error);
        }
        self.has_warned.store(false, Ordering::Relaxed);
        tokio::spawn(lease.over.clone().run_until_cancelled_owned(self.clone().miss(path, lease.ttl)));
    }

    /// Warns when somebody has deleted the file, such as a cleaner of temporary files.
    async fn miss(self: Arc<Self>, file: PathBuf, period: Duration) {
        loop {
            sleep(period).await;
            let file = file.clone();
            if let Ok(false) = on_disk(period, move || file.try_exists()).await {
                return self.warn(&io::Error::other("the file was deleted"));
            }
        }
    }

    fn warn(&self, error: &io::Error) {
        let has_warned = self.has_warned.swap(true, Ordering::Relaxed);
        if !has_warned {
            let dir = self.path.display();
            tracing::warn!(%dir, %error, "the lease has no file: if this process crashes, others wait for the TTL");
        }
    }

    /// Cleans up after earlier sessions. It waits while etcd is away: the caller limits the time.
    pub(crate) async fn reap(self: Arc<Self>, requests: Requests) {
        tokio::join!(self.revoke_dead(&requests), self.discard_expired(&requests));
    }

    /// Closes the files of this process whose leases have expired. Otherwise each session that is not closed would cost
    /// a descriptor.
    async fn discard_expired(&self, requests: &Requests) {
        for file in left_in(&self.path) {
            let asked = requests.call(requests.client.lease_client().time_to_live(file.lease, None)).await;
            if asked.is_ok_and(|lease| lease.granted_ttl() == 0) {
                discard(Some(&file)).await;
            }
        }
    }

    async fn revoke_dead(&self, requests: &Requests) {
        let mut failure = None;
        let path = self.path.clone();
        let mut files = on_disk(CALL_TIMEOUT, move || evidence::list(&path)).await.unwrap_or_else(|error| {
            failure = Some(error);
            Vec::new()
        });
        let mut pauses = RECHECK_DELAYS.into_iter();
        loop {
            // All files come first, because a revocation can wait for longer than this process lives.
            let mut locked = Vec::new();
            let mut dead = Vec::new();
            for file in files {
                let path = file.clone();
                match on_disk(CALL_TIMEOUT, move || evidence::examine(&path)).await {
                    Ok(Finding::Locked) => locked.push(file),
                    Ok(Finding::Dead(lease)) => dead.push((lease, file)),
                    Ok(Finding::Mismatch) => tracing::warn!(file = %file.display(), "{MISMATCH}"),
                    Ok(Finding::Nothing) => {}
                    Err(error) => failure = Some(error),
                }
            }
            for (lease, file) in dead {
                failure = revoke(lease, file, requests).await.err().or(failure);
            }
            files = locked;
            let Some(pause) = pauses.next().filter(|_| !files.is_empty()) else { break };
            sleep(pause).await;
        }
        if let Some(error) = failure {
            let dir = self.path.display();
            tracing::warn!(%dir, %error, "cannot reap a lease: if its process has ended, others wait for the TTL");
        }
    }
}

/// Revokes a lease, and removes its file. If etcd refuses, the file stays for a reaper with more permissions. Once the
/// lease has expired, etcd refuses nobody.
async fn revoke(DeadLease { id, identity }: DeadLease, file: PathBuf, requests: &Requests) -> io::Result<()> {
    requests.revoke(id).await.map_err(io::Error::other)?;
    let identity = &*printable(&identity);
    tracing::info!(lease = id, lease_hex = %hex(id), identity, "the lease of a dead process has ended");
    on_disk(CALL_TIMEOUT, move || evidence::remove(&file)).await
}
