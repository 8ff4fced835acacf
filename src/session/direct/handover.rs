//! Who has asked about which of the session's keys, and which releases its places wait for.
//!
//! Datagrams may be lost, repeated, late, in any order or forged. What a stranger sends changes nothing but the
//! questions about a key that the session has, and their number is limited. No place is called while the tables are
//! locked.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::datagram::{Datagram, KeyHash, Secret, Use};
use crate::engine::messages::Notice;
use crate::name::{Key, Revision};
use crate::session::watch::Watcher;
use crate::telemetry;

/// How many questions are kept for one key. Usually there is one, but many readers can wait for the same writer.
const QUESTIONS: usize = 64;

/// How many releases are remembered for questions that come late, for how long, and how often each is told.
const RELEASES: usize = 256;
const REMEMBERED: Duration = Duration::from_secs(2);
const ANSWERS: usize = 64;

/// After this time a question is sent again. On its way through a network with address translation, an answer passes
/// only for some seconds.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// When the key of a holder that has released should be gone.
pub(crate) const OVERDUE: Duration = Duration::from_millis(500);
const KEPT_OVERDUE: usize = 1024;

pub(crate) struct DirectHandover {
    socket: UdpSocket,
    address: SocketAddr,
    /// The process that holds the locks. A fork of it must not give them away.
    process: u32,
    tables: Mutex<Tables>,
}

#[derive(Default)]
struct Tables {
    last_id: u64,
    /// The session's own keys.
    own: HashMap<KeyHash, OwnKey>,
    /// The last releases, oldest first.
    released: VecDeque<Released>,
    /// The releases that places of this session wait for.
    awaited: HashMap<Use, Awaited>,
    /// Keys whose holders have released, each with the time since when.
    handed_over: VecDeque<(Instant, Key, Revision)>,
}

struct OwnKey {
    id: u64,
    /// Who has asked, and about which use of the key.
    questions: Vec<(Revision, SocketAddr)>,
}

struct Released {
    at: Instant,
    of: Use,
    secret: Secret,
    answers: usize,
}

struct Awaited {
    key: Key,
    address: SocketAddr,
    hash: [u8; 32],
    asked: Instant,
    watcher: Weak<dyn Watcher>,
}

/// The secret of a key that the session has or will create. Dropping it forgets the questions about the key.
pub(crate) struct SealedKey {
    exchange: Arc<DirectHandover>,
    key: KeyHash,
    id: u64,
    secret: Secret,
}

/// A question that a place has sent. Dropping it means that the place does not wait for the answer any more.
pub(crate) struct Question {
    exchange: Arc<DirectHandover>,
    of: Use,
}

/// What etcd says about the key that a place waits for.
pub(crate) struct Asked<'a> {
    pub(crate) key: &'a Key,
    pub(crate) created: Revision,
    pub(crate) address: SocketAddr,
    pub(crate) hash: [u8; 32],
}

impl DirectHandover {
    pub(super) fn new(socket: UdpSocket, address: SocketAddr) -> Self {
        Self { socket, address, process: process::id(), tables: Mutex::default() }
    }

    /// Where others can ask.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Draws a secret for a key that will be created. Returns `None` if the system has no random numbers.
    pub(crate) fn seal(self: &Arc<Self>, cluster: u64, key: &Key) -> Option<SealedKey> {
        let (key, secret) = (KeyHash::new(cluster, key), Secret::new()?);
        let mut tables = self.lock();
        let id = tables.next_id();
        tables.own.insert(key, OwnKey { id, questions: Vec::new() });
        drop(tables);
        Some(SealedKey { exchange: self.clone(), key, id, secret })
    }

    /// Asks the owner of a key for its receipt. `watcher` hears [`Notice::Receipt`] when it has come.
    pub(crate) fn ask(self: &Arc<Self>, cluster: u64, asked: &Asked<'_>, watcher: Weak<dyn Watcher>) -> Question {
        let Asked { key, created, address, hash } = *asked;
        let of = Use { key: KeyHash::new(cluster, key), created };
        self.lock().awaited.insert(of, Awaited { key: key.clone(), address, hash, asked: Instant::now(), watcher });
        self.send(&Datagram::Question(of), address);
        Question { exchange: self.clone(), of }
    }

    /// Processes a datagram from anybody.
    pub(super) fn receive(&self, bytes: &[u8], from: SocketAddr) {
        let refused = match Datagram::parse(bytes) {
            None => Some("malformed"),
            Some(Datagram::Question(of)) => self.answer(of, from),
            Some(Datagram::Receipt(of, secret)) => self.take(of, &secret),
        };
        if let Some(reason) = refused {
            telemetry::datagram_refused(reason);
        }
    }

    /// Answers if the holder has released, else keeps the question. Returns why not.
    fn answer(&self, of: Use, from: SocketAddr) -> Option<&'static str> {
        let mut tables = self.lock();
        let is_asked = |released: &&mut Released| released.of == of && released.at.elapsed() <= REMEMBERED;
        if let Some(released) = tables.released.iter_mut().rev().find(is_asked) {
            if released.answers == ANSWERS {
                return Some("limit");
            }
            released.answers += 1;
            let secret = released.secret;
            drop(tables);
            self.send(&Datagram::Receipt(of, secret), from);
            return None;
        }
        let Some(own) = tables.own.get_mut(&of.key) else { return Some("unknown") };
        if own.questions.contains(&(of.created, from)) {
            return None;
        }
        if own.questions.len() == QUESTIONS {
            return Some("limit");
        }
        own.questions.push((of.created, from));
        None
    }

    /// Tells the watcher of this release, if the secret matches what etcd says. Returns why not.
    fn take(&self, of: Use, secret: &Secret) -> Option<&'static str> {
        let mut tables = self.lock();
        let Some(awaited) = tables.awaited.get(&of) else { return Some("unknown") };
        if awaited.hash != secret.hash() {
            return Some("forged");
        }
        let Awaited { key, watcher, .. } = tables.awaited.remove(&of)?;
        tables.check_later(key.clone(), of.created);
        drop(tables);
        if let Some(watcher) = watcher.upgrade() {
            watcher.tell(&Notice::Receipt { key, created: of.created });
        }
        None
    }

    /// Sends questions again that were not answered for a while. Returns the keys that their holders should have
    /// deleted by now.
    pub(super) fn tidy(&self) -> Vec<(Key, Revision)> {
        let now = Instant::now();
        let mut tables = self.lock();
        let mut again = Vec::new();
        for (of, awaited) in &mut tables.awaited {
            if now - awaited.asked >= ASK_AGAIN {
                awaited.asked = now;
                again.push((*of, awaited.address));
            }
        }
        let count = tables.handed_over.iter().take_while(|(since, ..)| now - *since >= OVERDUE).count();
        let overdue = tables.handed_over.drain(..count).map(|(_, key, created)| (key, created)).collect();
        drop(tables);
        again.into_iter().for_each(|(of, address)| self.send(&Datagram::Question(of), address));
        overdue
    }

    /// The keys could not be checked.
    pub(super) fn check_again(&self, keys: &[(Key, Revision)]) {
        let mut tables = self.lock();
        keys.iter().for_each(|(key, created)| tables.check_later(key.clone(), *created));
    }

    /// If a datagram is lost, the hand-over takes the usual way through etcd.
    fn send(&self, datagram: &Datagram, to: SocketAddr) {
        let to = match to.ip() {
            IpAddr::V4(ip) if self.socket.local_addr().is_ok_and(|own| own.is_ipv6()) => {
                SocketAddr::new(ip.to_ipv6_mapped().into(), to.port())
            }
            _ => to,
        };
        if can_reach(to) && process::id() == self.process {
            let _ = self.socket.send_to(&datagram.to_bytes(), to);
        }
    }

    /// A second handle of the socket, to receive with.
    pub(super) fn socket(&self) -> std::io::Result<UdpSocket> {
        self.socket.try_clone()
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether datagrams may be sent there. Whoever may write keys can name any address.
pub(crate) fn can_reach(address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    address.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && !is_broadcast
}

impl Tables {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// The holder of this key has released, and should delete it soon.
    fn check_later(&mut self, key: Key, created: Revision) {
        if self.handed_over.len() == KEPT_OVERDUE {
            self.handed_over.pop_front();
        }
        self.handed_over.push_back((Instant::now(), key, created));
    }
}

impl SealedKey {
    /// What the value of the key must say.
    pub(crate) fn hash(&self) -> [u8; 32] {
        self.secret.hash()
    }

    /// The holder has released for good: sends the receipt to everybody who has asked.
    pub(crate) fn release(self, created: Revision) {
        let (of, secret, now) = (Use { key: self.key, created }, self.secret, Instant::now());
        let mut tables = self.exchange.lock();
        let Tables { own, released, .. } = &mut *tables;
        let questions =
            own.get_mut(&self.key).filter(|own| own.id == self.id).map(|own| std::mem::take(&mut own.questions));
        let asked: Vec<SocketAddr> =
            questions.into_iter().flatten().filter(|(about, _)| *about == created).map(|(_, from)| from).collect();
        while released.len() == RELEASES || released.front().is_some_and(|oldest| now - oldest.at > REMEMBERED) {
            released.pop_front();
        }
        released.push_back(Released { at: now, of, secret, answers: asked.len() });
        drop(tables);
        asked.into_iter().for_each(|from| self.exchange.send(&Datagram::Receipt(of, secret), from));
    }
}

impl Drop for SealedKey {
    fn drop(&mut self) {
        let mut tables = self.exchange.lock();
        // Another place of the session may have the same key by now.
        if tables.own.get(&self.key).is_some_and(|own| own.id == self.id) {
            tables.own.remove(&self.key);
        }
    }
}

impl Drop for Question {
    fn drop(&mut self) {
        self.exchange.lock().awaited.remove(&self.of);
    }
}

impl fmt::Debug for DirectHandover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectHandover").field("address", &self.address).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
