//! Who has asked about which of the session's keys, and which releases its places wait for.
//!
//! Datagrams may be lost, repeated, late, in any order or forged. What a stranger sends changes nothing but the
//! questions about a key that the session has, and their number is limited.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::datagram::{Datagram, KeyHash, Secret, Use};
use crate::engine::messages::Notice;
use crate::engine::value::DirectSeal;
use crate::name::{Key, Revision};
use crate::sync::lock;
use crate::telemetry;

/// How many questions are kept for one key. Usually there is one, but many readers can wait for the same writer.
const MAX_QUESTIONS_PER_KEY: usize = 64;

/// How many releases are remembered for questions that come late, for how long, and how often each is told.
const MAX_REMEMBERED_RELEASES: usize = 256;
const RELEASE_RETENTION: Duration = Duration::from_secs(2);
const MAX_ANSWERS_PER_RELEASE: usize = 64;

/// After this time a question is sent again. On its way through a network with address translation, an answer passes
/// only for some seconds.
const QUESTION_INTERVAL: Duration = Duration::from_secs(5);

/// When the key of a holder that has released should be gone.
pub(crate) const DELETION_TIMEOUT: Duration = Duration::from_millis(500);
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
    /// The session's own keys: who has asked, and about which use of the key.
    own: HashMap<KeyHash, Vec<(Revision, SocketAddr)>>,
    /// The last releases, oldest first.
    released: VecDeque<Released>,
    /// The releases that places of this session wait for.
    awaited: HashMap<Use, Awaited>,
    /// Keys whose holders have released, each with the time since when.
    handed_over: VecDeque<(Instant, Key, Revision)>,
}

struct Released {
    at: Instant,
    of: Use,
    secret: Secret,
    answers: usize,
}

struct Awaited {
    key: Key,
    seal: DirectSeal,
    asked: Instant,
}

/// The secret of a key that the session has or will create. Dropping it forgets the questions about the key. A
/// place drops it when it ends, so before another place can have the key.
pub(crate) struct SealedKey {
    exchange: Arc<DirectHandover>,
    key: KeyHash,
    secret: Secret,
}

/// A question that a place has sent. Dropping it means that the place does not wait for the answer any more.
pub(crate) struct Question {
    exchange: Arc<DirectHandover>,
    of: Use,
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
        let key = KeyHash::new(cluster, key);
        let secret = Secret::new()?;
        self.lock().own.insert(key, Vec::new());
        Some(SealedKey { exchange: self.clone(), key, secret })
    }

    /// Asks the owner of a key for its receipt.
    pub(crate) fn ask(self: &Arc<Self>, cluster: u64, key: &Key, created: Revision, seal: DirectSeal) -> Question {
        let of = Use { key: KeyHash::new(cluster, key), created };
        self.lock().awaited.insert(of, Awaited { key: key.clone(), seal, asked: Instant::now() });
        self.send(&Datagram::Question(of), seal.address);
        Question { exchange: self.clone(), of }
    }

    /// Processes a datagram from anybody. Returns the news if it is a true receipt that was asked for.
    pub(super) fn receive(&self, bytes: &[u8], from: SocketAddr) -> Option<Notice> {
        let outcome = match Datagram::parse(bytes) {
            None => Err("malformed"),
            Some(Datagram::Question(of)) => self.answer(of, from).map(|()| None),
            Some(Datagram::Receipt(of, secret)) => self.take(of, &secret).map(Some),
        };
        match outcome {
            Ok(notice) => notice,
            Err(reason) => {
                telemetry::datagram_refused(reason);
                None
            }
        }
    }

    /// Answers if the holder has released, else keeps the question. Fails with the reason if it does neither.
    fn answer(&self, of: Use, from: SocketAddr) -> Result<(), &'static str> {
        let mut tables = self.lock();
        let is_asked = |released: &&mut Released| released.of == of && released.at.elapsed() <= RELEASE_RETENTION;
        if let Some(released) = tables.released.iter_mut().rev().find(is_asked) {
            if released.answers == MAX_ANSWERS_PER_RELEASE {
                return Err("limit");
            }
            released.answers += 1;
            let secret = released.secret;
            drop(tables);
            self.send(&Datagram::Receipt(of, secret), from);
            return Ok(());
        }
        let questions = tables.own.get_mut(&of.key).ok_or("unknown")?;
        if questions.contains(&(of.created, from)) {
            return Ok(());
        }
        if questions.len() == MAX_QUESTIONS_PER_KEY {
            return Err("limit");
        }
        questions.push((of.created, from));
        Ok(())
    }

    /// Accepts a receipt if its secret matches what etcd says.
    fn take(&self, of: Use, secret: &Secret) -> Result<Notice, &'static str> {
        let mut tables = self.lock();
        if tables.awaited.get(&of).is_some_and(|awaited| awaited.seal.hash != secret.hash()) {
            return Err("forged");
        }
        let Awaited { key, .. } = tables.awaited.remove(&of).ok_or("unknown")?;
        tables.check_later(key.clone(), of.created);
        Ok(Notice::Receipt { key, created: of.created })
    }

    /// Sends questions again that were not answered for a while. Returns the keys that their holders should have
    /// deleted by now.
    pub(super) fn tidy(&self) -> Vec<(Key, Revision)> {
        let now = Instant::now();
        let mut tables = self.lock();
        let mut again = Vec::new();
        for (of, awaited) in &mut tables.awaited {
            if now - awaited.asked >= QUESTION_INTERVAL {
                awaited.asked = now;
                again.push((*of, awaited.seal.address));
            }
        }
        let count = tables.handed_over.iter().take_while(|(since, ..)| now - *since >= DELETION_TIMEOUT).count();
        let overdue = tables.handed_over.drain(..count).map(|(_, key, created)| (key, created)).collect();
        drop(tables);
        for (of, address) in again {
            self.send(&Datagram::Question(of), address);
        }
        overdue
    }

    /// The keys could not be checked.
    pub(super) fn check_again(&self, keys: &[(Key, Revision)]) {
        let mut tables = self.lock();
        for (key, created) in keys {
            tables.check_later(key.clone(), *created);
        }
    }

    /// If a datagram is lost, the hand-off takes the usual way through etcd.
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
        lock(&self.tables)
    }
}

/// Returns whether datagrams may be sent there. Whoever may write keys can name any address.
pub(crate) fn can_reach(address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    address.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && !is_broadcast
}

impl Tables {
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
        let of = Use { key: self.key, created };
        let secret = self.secret;
        let now = Instant::now();
        let mut tables = self.exchange.lock();
        let Tables { own, released, .. } = &mut *tables;
        let questions = own.remove(&self.key);
        let asked: Vec<SocketAddr> =
            questions.into_iter().flatten().filter(|(about, _)| *about == created).map(|(_, from)| from).collect();
        while released.len() == MAX_REMEMBERED_RELEASES
            || released.front().is_some_and(|oldest| now - oldest.at > RELEASE_RETENTION)
        {
            released.pop_front();
        }
        released.push_back(Released { at: now, of, secret, answers: asked.len() });
        drop(tables);
        for from in asked {
            self.exchange.send(&Datagram::Receipt(of, secret), from);
        }
    }
}

impl Drop for SealedKey {
    fn drop(&mut self) {
        self.exchange.lock().own.remove(&self.key);
    }
}

impl Drop for Question {
    fn drop(&mut self) {
        self.exchange.lock().awaited.remove(&self.of);
    }
}

#[cfg(test)]
mod tests;
