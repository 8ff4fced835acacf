//! What the answers on all connections to one cluster have shown of the way there, and whether the sessions on them
//! recover. Nothing that was shown is forgotten.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

use super::recovery::Recoveries;
use super::transfers::Transfers;
use crate::sync::lock;

#[derive(Debug, Default)]
pub(crate) struct RouteFacts {
    is_spread: AtomicBool,
    has_etcd_answered: AtomicBool,
    pub(crate) recoveries: Recoveries,
    transfers: Mutex<Transfers>,
}

impl RouteFacts {
    pub(crate) fn transfers(&self) -> MutexGuard<'_, Transfers> {
        lock(&self.transfers)
    }

    pub(crate) fn note_spread(&self) {
        self.is_spread.store(true, Relaxed);
    }

    /// Returns whether a proxy may give each request of one connection to another member.
    pub(crate) fn is_spread(&self) -> bool {
        self.is_spread.load(Relaxed)
    }

    pub(crate) fn note_answer_of_etcd(&self) {
        self.has_etcd_answered.store(true, Relaxed);
    }

    /// Only this tells a proxy that has lost its route from a wrong address.
    pub(crate) fn has_etcd_answered(&self) -> bool {
        self.has_etcd_answered.load(Relaxed)
    }
}
