//! The locked file of one lease, as its owner has it. [`evidence`] says what it proves.
//!
//! 1. The file is empty until the lease is granted. So a process that crashes again and again while etcd is away leaves
//!    only files that the next one can remove without etcd.
//! 2. A file that is filled stays locked until etcd says that its lease is gone, or until the process ends. Work can
//!    outlive its guard: a runtime that shuts down drops its tasks, and then waits for `spawn_blocking`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::timeout;

use super::evidence::{self, SECRET_LENGTH};
use crate::sync::lock;
use crate::workers::spare::run_blocking;

/// A reaper can remove a new file before it is locked. Then the owner makes another.
const MAX_CREATE_TRIES: usize = 5;

/// The files of this process whose leases may live.
static FILLED: Mutex<Vec<Arc<LeaseFile>>> = Mutex::new(Vec::new());

#[derive(Debug)]
pub(crate) struct LeaseFile {
    /// The id that the lease has to get.
    pub(crate) lease: i64,
    pub(super) path: PathBuf,
    file: File,
    secret: String,
}

impl LeaseFile {
    /// Creates an empty file in `dir`, and locks it.
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        for _ in 1..MAX_CREATE_TRIES {
            match Self::try_create(dir) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotFound) => {}
                created => return created,
            }
        }
        Self::try_create(dir)
    }

    fn try_create(dir: &Path) -> io::Result<Self> {
        let random = || getrandom::u64().expect("the system has random numbers");
        let secret = format!("{:016x}{:016x}\n", random(), random());
        assert_eq!(secret.len(), SECRET_LENGTH);
        // The id depends on the inode, so the file begins under a name that stands for no lease.
        let lease = (random() >> 1).cast_signed();
        let path = evidence::path_of(dir, lease);
        let mut new = Self { file: File::create_new(&path)?, lease, path, secret };
        evidence::try_lock_shared(&new.file)?;
        match evidence::try_lock(&evidence::open(&new.path)?) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            _ => return Err(io::Error::other("its file system does not lock files as a local one does")),
        }
        new.lease = evidence::lease_id(new.secret.as_bytes(), &new.file)?;
        let path = evidence::path_of(dir, new.lease);
        fs::rename(&new.path, &path)?;
        new.path = path;
        Ok(new)
    }

    /// Writes the secret. From now on a reaper revokes the lease if this process ends.
    pub(super) fn fill(self: &Arc<Self>, identity: &str) -> io::Result<()> {
        lock(&FILLED).push(self.clone());
        self.write(identity)
    }

    pub(super) fn write(&self, identity: &str) -> io::Result<()> {
        (&self.file).write_all(format!("{}{identity}\n", self.secret).as_bytes())
    }
}

impl Drop for LeaseFile {
    fn drop(&mut self) {
        if self.file.metadata().is_ok_and(|metadata| metadata.len() == 0) {
            let _ = evidence::remove(&self.path);
        }
    }
}

/// Uses the disk on a thread that may block, and waits for `limit` at most. A disk that hangs must not stop the
/// session.
pub(super) async fn on_disk<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    timeout(limit, run_blocking(work)).await??
}

/// Removes the file of a lease that etcd does not know any more. If that fails, the next reaper removes it.
pub(super) async fn discard(file: Option<&LeaseFile>) {
    let Some(file) = file else { return };
    lock(&FILLED).retain(|other| other.lease != file.lease);
    let path = file.path.clone();
    let _ = on_disk(Duration::from_secs(1), move || evidence::remove(&path)).await;
}

/// Returns the files in `dir` that this process keeps locked for sessions that are gone.
pub(super) fn left_in(dir: &Path) -> Vec<Arc<LeaseFile>> {
    let is_left = |file: &&Arc<LeaseFile>| Arc::strong_count(file) == 1 && file.path.parent() == Some(dir);
    lock(&FILLED).iter().filter(is_left).cloned().collect()
}
