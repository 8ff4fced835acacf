//! Keys that the session keeps for as long as their owner wants: registrations, members of groups, and messages to
//! other sessions.
//!
//! 1. A task writes, keeps and deletes each key. So a dropped future or a dropped owner leaves nothing behind.
//! 2. The task writes the key again under each new lease of the session, and after somebody else has deleted it.
//!    The session revokes a lost lease only after that write, so readers see no gap.
//! 3. A message ends with the lease under which it was written. It names revisions, and these may belong to other keys
//!    once etcd's history was rewound.

pub(crate) mod writer;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::writer::{KeyWriter, Unwritten};
use super::Core;
use super::lease::{Lease, REASON_TIMEOUT};
use super::watch::list::ListWatch;
use crate::backoff::{self, Delays};
use crate::error::{Error, Loss, Result};
use crate::name::{Key, Revision};
use crate::owner::{identity, lease_of};
use etcd_client::KeyValue;

/// The age at which a key is watched for its deletion: a short message costs no watch.
const WATCH_DELAY: Duration = Duration::from_millis(100);

/// How long the deletion of a key waits for the reply to a repeated write. With that reply, it voids no other request.
const REPEATED_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A key of the session. Dropping this deletes the key in the background.
#[derive(Debug)]
pub(crate) struct OwnKey {
    orders: UnboundedSender<Order>,
    limit: Duration,
    number: Option<u64>,
    given_up: tokio_util::sync::DropGuard,
    deleted: oneshot::Receiver<Result<()>>,
}

/// A value to write, and who waits for the create revision of the key.
type Order = (Vec<u8>, oneshot::Sender<Result<Revision>>);

/// For how long a key is kept.
#[derive(Debug)]
enum KeyLife {
    WithSession,
    /// A message.
    WithLease(Arc<Lease>),
    /// A message whose lease was lost. It does not keep the lease, which can then be revoked.
    Lost(Loss),
}

/// Where a key lies.
#[derive(Debug)]
enum KeyName {
    Named(String),
    /// Below this prefix, with the lease and this number as its name.
    Numbered {
        prefix: String,
        number: u64,
    },
}

impl KeyName {
    fn number(&self) -> Option<u64> {
        match self {
            Self::Named(_) => None,
            Self::Numbered { number, .. } => Some(*number),
        }
    }

    fn key(&self, lease: i64) -> String {
        match self {
            Self::Named(key) => key.clone(),
            Self::Numbered { prefix, number } => format!("{prefix}{lease:x}-{number:x}"),
        }
    }
}

impl OwnKey {
    /// The key of this name. It is not written yet.
    pub(crate) fn named(core: &Arc<Core>, key: String) -> Self {
        Self::new(core, KeyName::Named(key), KeyLife::WithSession)
    }

    /// A key below `prefix` that no other key of the session shares. It is not written yet.
    pub(crate) fn below(core: &Arc<Core>, prefix: String) -> Self {
        Self::new(core, KeyName::Numbered { prefix, number: core.numbers.take() }, KeyLife::WithSession)
    }

    /// A message to other sessions, in a key below `prefix`. It is not written yet. Once `lease` is lost, it is never
    /// written again.
    pub(crate) fn message(core: &Arc<Core>, lease: &Arc<Lease>, prefix: String) -> Self {
        Self::new(core, KeyName::Numbered { prefix, number: core.numbers.take() }, KeyLife::WithLease(lease.clone()))
    }

    fn new(core: &Arc<Core>, name: KeyName, kept: KeyLife) -> Self {
        let (orders, todo) = mpsc::unbounded_channel();
        let task = KeyTask {
            core: core.clone(),
            writer: KeyWriter::new(String::new()),
            name,
            kept,
            value: None,
            lease: None,
            keeps_lease: None,
            seen: None,
            watch: None,
            delays: backoff::delays(),
        };
        let given_up = CancellationToken::new();
        let (confirm, deleted) = oneshot::channel();
        let number = task.name.number();
        core.spawn(task.run(todo, given_up.clone(), confirm));
        Self { orders, limit: core.call_limit, number, given_up: given_up.drop_guard(), deleted }
    }

    /// The number that distinguishes it from the session's other keys below the same prefix.
    pub(crate) fn number(&self) -> Option<u64> {
        self.number
    }

    /// Writes the value, and waits out what can pass; returns the revision at which the key was created. Dropping the
    /// future does not stop the write.
    pub(crate) async fn write(&self, value: Vec<u8>) -> Result<Revision> {
        let (written, answer) = oneshot::channel();
        // If nobody receives the order, the session is closed.
        let _ = self.orders.send((value, written));
        answer.await.unwrap_or(Err(Error::Closed))
    }

    /// Does the same as [`write`](Self::write), within the session's time limit for a call.
    pub(crate) async fn write_soon(&self, value: Vec<u8>) -> Result<Revision> {
        timeout(self.limit, self.write(value)).await.unwrap_or(Err(Error::Unknown))
    }

    /// Does the same for a key that exists, until the deadline of the session's lease at most. The task goes on.
    pub(crate) async fn update(&self, core: &Core, value: Vec<u8>) -> Result<()> {
        let limit = core.remaining().unwrap_or(self.limit);
        timeout(limit, self.write(value)).await.unwrap_or(Err(Error::Unknown)).map(drop)
    }

    /// Deletes the key, and waits until etcd has confirmed, or the key's lease has ended.
    pub(crate) async fn delete(self) -> Result<()> {
        drop(self.given_up);
        self.deleted.await.unwrap_or(Err(Error::Closed))
    }
}

/// The task of one key.
struct KeyTask {
    core: Arc<Core>,
    name: KeyName,
    kept: KeyLife,
    writer: KeyWriter,
    /// The value that the key should have, after the first write.
    value: Option<Vec<u8>>,
    /// The lease of the last write.
    lease: Option<Arc<Lease>>,
    /// Delays the revocation of that lease, unless the key is a message.
    keeps_lease: Option<TaskTrackerToken>,
    /// The create revision of the key that exists as far as we know, ours or somebody else's. When that key is deleted,
    /// we write ours again. `None` if there is nothing to wait for.
    seen: Option<Revision>,
    watch: Option<ListWatch>,
    delays: Delays,
}

impl KeyTask {
    async fn run(
        mut self,
        mut orders: UnboundedReceiver<Order>,
        given_up: CancellationToken,
        confirm: oneshot::Sender<Result<()>>,
    ) {
        let core = self.core.clone();
        let between_repeats = self.writer.between_repeats();
        let may_delete = async {
            given_up.cancelled().await;
            let _ = timeout(REPEATED_WRITE_TIMEOUT, between_repeats).await;
        };
        tokio::select! {
            // The key is deleted with the lease.
            () = core.closing() => return,
            () = may_delete => {}
            () = self.serve(&mut orders) => return,
        }

        // The owner has given the key up. The lease may live on, so the key has to be deleted.
        self.watch = None;
        self.keeps_lease = None;
        let lease = self.lease.take();
        let mut gone = Ok(true);
        if let Some(lease) = &lease {
            // If etcd answers, it is known better than by the clock whether the key is gone.
            let ended = async {
                lease.over().await;
                sleep(REASON_TIMEOUT).await;
                lease.loss().unwrap_or(Loss::Expired)
            };
            tokio::select! {
                () = core.closing() => return,
                outcome = self.writer.delete(&core, lease) => gone = outcome,
                loss = ended => gone = Err(loss.into()),
            }
        }

        // Neither a key that stands nor a request that is still on its way must meet the next key with this number.
        let is_reusable = !self.writer.is_unsure() && gone.is_ok();
        if is_reusable && let Some(number) = self.name.number() {
            core.numbers.give_back(number);
        }
        let is_final = matches!(gone, Ok(true));
        let _ = confirm.send(gone.map(drop));

        // Nobody has to wait for this.
        if !is_final && let Some(lease) = lease {
            let again = async {
                while !matches!(self.writer.delete(&core, &lease).await, Ok(true)) {
                    sleep(self.delays.next()).await;
                }
            };
            tokio::select! {
                () = core.closing() => {}
                () = lease.over() => {}
                () = again => {}
            }
        }
        if !is_reusable && let Some(number) = self.name.number() {
            core.numbers.retire(number);
        }
    }

    /// Writes and keeps the key, until the session is closed.
    async fn serve(&mut self, orders: &mut UnboundedReceiver<Order>) {
        loop {
            tokio::select! {
                Some((value, written)) = orders.recv() => {
                    let outcome = self.write(&value).await;
                    if outcome.is_ok() {
                        self.value = Some(value);
                    }
                    let _ = written.send(outcome);
                }
                value = self.disturbed() => {
                    let existed = self.seen.is_some();
                    match self.write(&value).await {
                        Ok(_) => {}
                        Err(Error::Closed) => return,
                        Err(error) => {
                            // Once, however often it is tried.
                            if existed {
                                let key = self.writer.key();
                                tracing::warn!(key, %error, "a key of the session cannot be written again yet");
                            }
                            // There is no key to watch. After a while the same value may be accepted.
                            if !matches!(error, Error::KeyTaken { .. }) {
                                self.seen = None;
                                self.watch = None;
                            }
                        }
                    }
                }
            }
        }
    }

    /// Completes when the key has to be written again, with its value.
    async fn disturbed(&mut self) -> Vec<u8> {
        if let KeyLife::WithLease(lease) = &self.kept {
            lease.over().await;
            let loss = lease.loss().unwrap_or(Loss::Expired);
            self.kept = KeyLife::Lost(loss);
            self.lease = None;
        }
        let (Some(value), Some(lease)) = (self.value.clone(), self.lease.clone()) else { return pending().await };
        tokio::select! {
            () = lease.over() => {}
            () = self.deleted() => {}
        }
        value
    }

    async fn deleted(&mut self) {
        let Some(seen) = self.seen else { return sleep(self.delays.next()).await };
        if self.watch.is_none() {
            sleep(WATCH_DELAY).await;
        }
        let key = || Key::from(self.writer.key().as_bytes());
        let watch = self.watch.get_or_insert_with(|| ListWatch::over_key(&self.core, key()));
        loop {
            match watch.next().await {
                Ok(found) if found.iter().any(|kv| kv.create_revision() == seen) => {}
                Ok(_) => return,
                // The user may not read the key at present, so its deletion would not be seen.
                Err(_) => {
                    self.watch = None;
                    return sleep(self.core.ttl()).await;
                }
            }
        }
    }

    /// Writes the value under the session's present lease, and waits for one if there is none. A message is written
    /// under its own lease only.
    async fn write(&mut self, value: &[u8]) -> Result<Revision> {
        // Until etcd answers, the key may stand on any lease that was tried.
        let mut keeps_earlier = Vec::new();
        loop {
            let lease = match &self.kept {
                KeyLife::WithSession => self.core.lease().await?,
                KeyLife::WithLease(lease) => lease.clone(),
                KeyLife::Lost(loss) => return Err((*loss).into()),
            };

            // The name of the key can contain the lease, so a new lease can mean a new key.
            let key = self.name.key(lease.id);
            if self.writer.key() != key {
                self.writer.rename(key);
                self.watch = None;
                if let Some(number) = self.name.number() {
                    self.core.numbers.date(number, self.core.kv.known().revision());
                }
            }

            if matches!(self.kept, KeyLife::WithSession) {
                keeps_earlier.push(self.keeps_lease.take());
                self.keeps_lease = Some(lease.delay_revocation());
            }
            let last = self.lease.replace(lease.clone());
            let written = self.writer.write(&self.core, &lease, value).await;
            self.seen = Some(self.writer.created()).filter(|created| *created != 0);
            match written {
                Ok(()) => {
                    self.delays.reset();
                    return Ok(self.writer.created());
                }
                // The lease of the last write lives, so etcd has not deleted the key with it.
                Err(Unwritten::Deleted) if last.is_some_and(|last| last.id == lease.id) => {
                    let key = self.writer.key();
                    tracing::warn!(key, "somebody deleted a key that the session keeps: it is written again");
                }
                Err(Unwritten::Deleted) => {}
                Err(Unwritten::NoLease) => {
                    tokio::select! {
                        () = lease.over() => {}
                        () = sleep(self.delays.next()) => {}
                    }
                    if let (KeyLife::WithLease(_), Some(loss)) = (&self.kept, lease.loss()) {
                        return Err(loss.into());
                    }
                }
                Err(Unwritten::Taken(kv)) => {
                    self.seen = Some(kv.create_revision());
                    return Err(self.taken(&kv).await);
                }
                Err(Unwritten::Refused(error)) => return Err(error),
            }
        }
    }

    /// Says whose the key is.
    async fn taken(&self, kv: &KeyValue) -> Error {
        let lease = lease_of(kv);
        let session_key = self.core.session_key(lease);
        let session_key = &session_key;
        let owner = self.core.read(|mut kv| async move { kv.get(session_key.as_str(), None).await }).await;
        let identity = owner.ok().and_then(|owner| identity(owner.kvs().first()?.value()));
        Error::KeyTaken { key: self.writer.key().to_owned(), lease, identity: identity.map(String::from) }
    }
}
