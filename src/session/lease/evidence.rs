//! What a file in a lease directory proves. The command includes this file, too, so it uses nothing else of the crate.
//!
//! 1. The owner of a lease has a shared lock on its file. It never unlocks: the kernel does, when the last descriptor
//!    is closed. So whoever gets the exclusive lock knows that no thread of the owner uses the lease any more.
//! 2. The id of the lease is a hash of a secret in the file, of its device and inode, and of the boot id. No other file
//!    has this inode while the owner keeps it open. So a copy, or a file that somebody has made up, names no living
//!    lease.
//! 3. The owner writes the secret after it has locked, and others read it after they have locked. So a file that is not
//!    locked *yet* names no lease.
//!
//! A file is called `tenure-LEASE.lease`. It contains the secret, and then the identity of the session. Processes of
//! different releases share a directory, so another format needs another name.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) use system::{open, try_lock, try_lock_shared};

/// The length of the secret in bytes.
pub(crate) const SECRET_LENGTH: usize = 33;

/// The pauses before a file that is locked is examined again. A supervisor may start a reaper while a large process, or
/// a child of it, is still ending.
pub(crate) const RECHECK_DELAYS: [Duration; 4] =
    [Duration::from_millis(10), Duration::from_millis(50), Duration::from_millis(250), Duration::from_secs(1)];

pub(crate) const MISMATCH: &str = "removed a lease file that proves nothing, so its lease lasts for the TTL: it is a copy, or was \
                                   written with another boot id or device number (before a reboot, in a sandbox, or outside a volume)";

/// Anybody may write to the directory, so no more than this is read of a file.
const MAX_FILE_LENGTH: u64 = 1024;

/// What is known of the owner of a file.
pub(crate) enum Finding {
    /// The file is locked, so its owner may be alive.
    Locked,
    Dead(DeadLease),
    /// The file was not locked, and did not fit its name. It is removed: say [`MISMATCH`].
    Mismatch,
    /// The file is gone, or was empty.
    Nothing,
}

/// A lease that may be revoked, because its owner has ended.
pub(crate) struct DeadLease {
    pub(crate) id: i64,
    /// What the file says. It proves nothing.
    pub(crate) identity: String,
}

pub(crate) fn path_of(dir: &Path, lease: i64) -> PathBuf {
    dir.join(format!("tenure-{lease:x}.lease"))
}

fn lease_in_name(path: &Path) -> Option<i64> {
    let lease = path.file_name()?.to_str()?.strip_circumfix("tenure-", ".lease")?;
    i64::from_str_radix(lease, 16).ok().filter(|id| lease == format!("{id:x}"))
}

/// Returns the id of the only lease for which `file` can stand.
pub(crate) fn lease_id(secret: &[u8], file: &File) -> io::Result<i64> {
    let mut hash = hmac_sha256::Hash::new();
    hash.update(secret);
    hash.update(system::fingerprint(file)?);
    let first = *hash.finalize().first_chunk().expect("a hash has 32 bytes");
    Ok((u64::from_be_bytes(first) >> 1).max(1).cast_signed())
}

/// Returns the lease files in `dir`. Links and all other entries are left out.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if lease_in_name(&entry.path()).is_some() && entry.file_type().is_ok_and(|kind| kind.is_file()) {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// Finds out whether the owner of a file has ended. Removes a file that is not locked and names no lease: a copy, one
/// from before the machine was booted, or one whose owner never got its lease.
///
/// The lock is not kept. An owner does not come back, and a reaper that cannot reach etcd must not keep out others.
pub(crate) fn examine(path: &Path) -> io::Result<Finding> {
    let file = match open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Finding::Nothing),
        file => file?,
    };
    match try_lock(&file) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Finding::Locked),
        locked => locked?,
    }
    let mut content = Vec::new();
    (&file).take(MAX_FILE_LENGTH).read_to_end(&mut content)?;
    if let Some((secret, identity)) = content.split_at_checked(SECRET_LENGTH) {
        let id = lease_id(secret, &file)?;
        if lease_in_name(path) == Some(id) {
            let identity = String::from_utf8_lossy(identity).trim_end().to_owned();
            return Ok(Finding::Dead(DeadLease { id, identity }));
        }
    }
    remove(path)?;
    Ok(if content.len() < SECRET_LENGTH { Finding::Nothing } else { Finding::Mismatch })
}

/// Removes a file, unless somebody else has done so.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(unix)]
mod system {
    use std::fs::{self, File};
    use std::io;
    use std::os::unix::fs::MetadataExt as _;
    use std::path::Path;

    use rustix::fs::{FlockOperation, Mode, OFlags, flock};

    const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

    /// Opens a file for reading. If somebody has replaced it, this follows no link and waits for no pipe.
    pub(crate) fn open(path: &Path) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY;
        Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
    }

    /// Locks as a reaper does. Fails with `WouldBlock` if anybody has a lock.
    pub(crate) fn try_lock(file: &File) -> io::Result<()> {
        Ok(flock(file, FlockOperation::NonBlockingLockExclusive)?)
    }

    /// Locks as an owner does. Fails with `WouldBlock` if a reaper has the lock.
    pub(crate) fn try_lock_shared(file: &File) -> io::Result<()> {
        Ok(flock(file, FlockOperation::NonBlockingLockShared)?)
    }

    /// Returns what tells an open file from every other one, on every machine.
    pub(super) fn fingerprint(file: &File) -> io::Result<Vec<u8>> {
        let kernel = if cfg!(target_os = "linux") {
            fs::read(BOOT_ID).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => io::Error::other(format!("{BOOT_ID}: {error}")),
                _ => error,
            })?
        } else {
            gethostname::gethostname().into_encoded_bytes()
        };
        let metadata = file.metadata()?;
        Ok([&metadata.dev().to_be_bytes()[..], &metadata.ino().to_be_bytes(), &kernel].concat())
    }
}

#[cfg(not(unix))]
mod system {
    use std::fs::File;
    use std::io::{self, ErrorKind};
    use std::path::Path;

    pub(crate) fn open(_: &Path) -> io::Result<File> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(crate) fn try_lock(_: &File) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(crate) fn try_lock_shared(_: &File) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(super) fn fingerprint(_: &File) -> io::Result<Vec<u8>> {
        Err(ErrorKind::Unsupported.into())
    }
}
