//! Requests of a session that share a transaction. Their replies then arrive, or are lost, one by one.

use std::sync::Arc;

use super::etcd;
use super::world::{Packet, World};
use crate::engine::bundle::{Bundle, BundleReply};
use crate::engine::messages::Failure;

impl World {
    /// Returns the requests of a session that etcd has not performed yet.
    pub(super) fn unperformed(&self, s: usize) -> impl Iterator<Item = &Packet> {
        self.packets.iter().filter(move |packet| packet.session == s && packet.reply.is_none())
    }

    /// etcd performs the first bundle that these requests make up, or refuses it because of one of them.
    pub(super) fn share(&mut self, s: usize, refusal: Option<Failure>) -> Option<()> {
        let requests = self.unperformed(s).map(|packet| packet.request.clone()).collect();
        let bundles = Bundle::pack(requests, self.plan.limits.chunk + 2);
        let bundle = bundles.into_iter().find(|bundle| bundle.requests().len() > 1)?;
        let lacks_space = self.is_full && !bundle.deletes();
        let reply = match refusal.or(lacks_space.then_some(Failure::Full)) {
            Some(failure) => bundle.fail(failure),
            None => self.write(|etcd| etcd::perform_bundle(etcd, &bundle)),
        };
        self.tell(|| format!("    etcd answers a bundle of {s}: {reply:?}"));
        // After a split, each request is still on its way.
        let BundleReply::Each(replies) = reply else { return Some(()) };
        self.ledger.tally.bundles += 1;
        for (request, reply) in bundle.requests().iter().zip(replies) {
            let packet = self.packets.iter_mut().find(|packet| Arc::ptr_eq(&packet.request, request))?;
            packet.reply = Some((reply, self.etcd.store.revision));
        }
        Some(())
    }
}
