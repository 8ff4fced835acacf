//! Requests of a session that share a transaction. Their replies then arrive, or are lost, one by one.

use std::sync::Arc;

use super::etcd;
use super::world::{Packet, World};
use crate::engine::batch::{Batch, BatchReply};
use crate::engine::messages::Failure;

impl World {
    /// Returns the requests of a session that etcd has not performed yet.
    pub(super) fn unperformed(&self, s: usize) -> impl Iterator<Item = &Packet> {
        self.packets.iter().filter(move |packet| packet.session == s && packet.reply.is_none())
    }

    /// etcd performs the first batch that these requests make up, or refuses it because of one of them.
    pub(super) fn share(&mut self, s: usize, refusal: Option<Failure>) -> Option<()> {
        let requests = self.unperformed(s).map(|packet| packet.request.clone()).collect();
        let batches = Batch::pack(requests, self.plan.limits.chunk + 2);
        let batch = batches.into_iter().find(|batch| batch.requests().len() > 1)?;
        let lacks_space = self.is_full && !batch.deletes();
        let reply = match refusal.or(lacks_space.then_some(Failure::Full)) {
            Some(failure) => batch.fail(failure),
            None => self.write(|etcd| etcd::perform_batch(etcd, &batch)),
        };
        self.tell(|| format!("    etcd answers a batch of {s}: {reply:?}"));
        // After a split, each request is still on its way.
        let BatchReply::Each(replies) = reply else { return Some(()) };
        self.ledger.tally.batches += 1;
        for (request, reply) in batch.requests().iter().zip(replies) {
            let packet = self.packets.iter_mut().find(|packet| Arc::ptr_eq(&packet.request, request))?;
            packet.reply = Some((reply, self.etcd.store.revision));
        }
        Some(())
    }
}
