//! An etcd of one member as plain data: no I/O, and the time is an argument.
//!
//! The same model answers the clients of a [`FakeEtcd`](super::FakeEtcd) and the requests of the simulator. It is
//! compared with a real etcd, reply by reply.

use etcd_client::proto::{
    PbCompactionRequest, PbCompactionResponse, PbDeleteRequest, PbDeleteResponse, PbLeaseGrantRequest,
    PbLeaseGrantResponse, PbLeaseLeasesResponse, PbLeaseRevokeRequest, PbLeaseRevokeResponse, PbLeaseStatus,
    PbLeaseTimeToLiveRequest, PbLeaseTimeToLiveResponse, PbPutRequest, PbPutResponse, PbRangeRequest, PbRangeResponse,
    PbResponseHeader, PbStatusResponse, PbTxnRequest, PbTxnResponse, PbWatchRequestUnion,
};
use tonic::Status;

use super::lease::{Leases, Renewal, Time};
use super::store::{KeyRange, Store, Write};
use super::watch::{FakeWatches, StreamId, StreamResponse};
use super::{kv, txn};
use crate::name::Revision;

/// The keys, leases and watches of one etcd.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    pub(crate) store: Store,
    pub(crate) leases: Leases,
    watches: FakeWatches,
    cluster: u64,
    /// How often it has elected a leader: itself, at every start.
    pub(super) term: u64,
}

/// The only member.
const MEMBER_ID: u64 = 1;

/// The release whose behaviour this is.
const VERSION: &str = "3.5.30";

impl Model {
    pub(crate) fn new() -> Self {
        Self { store: Store::new(), leases: Leases::default(), watches: FakeWatches::default(), cluster: 1, term: 1 }
    }

    /// The header of a reply to a client.
    pub(crate) fn header(&self, revision: Revision) -> Option<PbResponseHeader> {
        Some(PbResponseHeader { cluster_id: self.cluster, member_id: MEMBER_ID, revision, raft_term: self.term })
    }

    fn header_now(&self) -> Option<PbResponseHeader> {
        self.header(self.store.revision)
    }

    pub(crate) fn status(&self) -> PbStatusResponse {
        let version = VERSION.to_owned();
        let leader = MEMBER_ID;
        let raft_term = self.term;
        PbStatusResponse { header: self.header_now(), version, leader, raft_term, ..PbStatusResponse::default() }
    }

    // Time.

    /// When it has something to do by itself.
    pub(crate) fn next_due(&self) -> Option<Time> {
        let expiry = self.leases.next_due().map(|(due, _)| due);
        expiry.into_iter().chain(self.watches.next_due).min()
    }

    /// Does what was due until `now`.
    pub(crate) fn advance(&mut self, now: Time) {
        while let Some(due) = self.next_due().filter(|due| *due <= now) {
            if self.watches.next_due == Some(due) {
                self.watches.catch_up(&self.store);
            } else if let Some((_, lease)) = self.leases.next_due() {
                self.end_lease(lease);
            }
        }
    }

    // Keys.

    pub(crate) fn range(&self, request: &PbRangeRequest) -> Result<PbRangeResponse, Status> {
        kv::check_range(request)?;
        kv::check_revision(&self.store, request.revision, self.store.revision)?;
        let reply = kv::range(&self.store, self.store.revision, request);
        Ok(PbRangeResponse { header: self.header_now(), ..reply })
    }

    pub(crate) fn put(&mut self, request: &PbPutRequest) -> Result<PbPutResponse, Status> {
        kv::check_put(request)?;
        kv::check_lease(&self.leases, request)?;
        kv::check_kept(&self.store, request)?;
        let reply = self.write(|write| kv::put(write, request));
        Ok(PbPutResponse { header: self.header_now(), ..reply })
    }

    pub(crate) fn delete(&mut self, request: &PbDeleteRequest) -> Result<PbDeleteResponse, Status> {
        if request.key.is_empty() {
            return Err(kv::empty_key());
        }
        let reply = self.write(|write| kv::delete(write, request));
        Ok(PbDeleteResponse { header: self.header_now(), ..reply })
    }

    pub(crate) fn txn(&mut self, request: &PbTxnRequest) -> Result<PbTxnResponse, Status> {
        txn::check(request)?;
        let path = txn::decide(&self.store, request);
        txn::check_puts(&self.store, &self.leases, request, &path)?;
        txn::check_ranges(&self.store, request, &path)?;
        let reply = self.write(|write| txn::apply(write, request, &path));
        Ok(PbTxnResponse { header: self.header_now(), ..reply })
    }

    pub(crate) fn compact(&mut self, request: &PbCompactionRequest) -> Result<PbCompactionResponse, Status> {
        kv::check_revision(&self.store, request.revision, self.store.revision)?;
        if request.revision <= self.store.compacted {
            return Err(kv::compacted());
        }
        self.store.compacted = request.revision;
        Ok(PbCompactionResponse { header: self.header_now() })
    }

    /// Writes in one revision, and tells the watches.
    pub(crate) fn write<T>(&mut self, change: impl FnOnce(&mut Write<'_>) -> T) -> T {
        let before = self.store.log.len();
        let outcome = change(&mut self.store.write());
        if self.store.log.len() > before {
            self.watches.announce(&self.store.log[before..], self.store.revision);
        }
        outcome
    }

    // Leases.

    pub(crate) fn grant(&mut self, request: &PbLeaseGrantRequest, now: Time) -> Result<PbLeaseGrantResponse, Status> {
        let (id, ttl) = self.leases.grant(request.id, request.ttl, now, self.store.revision)?;
        Ok(PbLeaseGrantResponse { header: self.header_now(), id, ttl, error: String::new() })
    }

    pub(crate) fn revoke(&mut self, request: &PbLeaseRevokeRequest) -> Result<PbLeaseRevokeResponse, Status> {
        if !self.end_lease(request.id) {
            return Err(Status::not_found("etcdserver: requested lease not found"));
        }
        Ok(PbLeaseRevokeResponse { header: self.header_now() })
    }

    /// Deletes its keys in one revision. `false` if there is no such lease.
    pub(crate) fn end_lease(&mut self, id: i64) -> bool {
        if self.leases.get(id).is_none() {
            return false;
        }
        let keys = self.keys_of(id);
        self.write(|write| {
            for key in &keys {
                write.delete(KeyRange::new(key, &[]));
            }
        });
        self.leases.end(id, self.store.revision)
    }

    fn keys_of(&self, lease: i64) -> Vec<Vec<u8>> {
        let attached = self.store.live.values().filter(|record| record.lease == lease);
        attached.map(|record| record.key.to_vec()).collect()
    }

    pub(crate) fn renew(&mut self, id: i64, now: Time) -> Renewal {
        self.leases.renew(id, now)
    }

    pub(crate) fn time_to_live(&self, request: &PbLeaseTimeToLiveRequest, now: Time) -> PbLeaseTimeToLiveResponse {
        let header = self.header_now();
        let id = request.id;
        let Some((lease, ttl)) = self.leases.get(id).zip(self.leases.remaining(id, now)) else {
            return PbLeaseTimeToLiveResponse { header, id, ttl: -1, ..PbLeaseTimeToLiveResponse::default() };
        };
        let keys = if request.keys { self.keys_of(id) } else { Vec::new() };
        PbLeaseTimeToLiveResponse { header, id, ttl, granted_ttl: lease.ttl, keys }
    }

    pub(crate) fn leases(&self) -> PbLeaseLeasesResponse {
        let leases = self.leases.ids().into_iter().map(|id| PbLeaseStatus { id }).collect();
        PbLeaseLeasesResponse { header: self.header_now(), leases }
    }

    // Watches.

    pub(crate) fn open_stream(&mut self) -> StreamId {
        self.watches.open()
    }

    pub(crate) fn watches(&self) -> usize {
        self.watches.count()
    }

    pub(crate) fn close_stream(&mut self, stream: StreamId) {
        self.watches.close(stream);
    }

    pub(crate) fn watch(&mut self, stream: StreamId, request: PbWatchRequestUnion, now: Time) {
        self.watches.request(stream, request, &self.store, now);
    }

    /// What the watches were told since this was last asked, in order.
    pub(crate) fn take_responses(&mut self) -> Vec<StreamResponse> {
        let mut responses = self.watches.take_responses();
        for (_, reply) in &mut responses {
            reply.header = self.header(reply.header.as_ref().map_or(0, |header| header.revision));
        }
        responses
    }

    // What operators do.

    /// The process ends and starts again on its data: watches are gone, leases get their full TTL.
    pub(crate) fn restart(&mut self, now: Time) {
        self.watches.reset();
        self.leases.extend(now);
        self.term += 1;
    }

    /// Starts again on a snapshot that was taken at `revision`.
    pub(crate) fn rewind(&mut self, revision: Revision, now: Time) {
        self.store.rewind(revision);
        self.leases.rewind(revision);
        self.restart(now);
    }

    /// Starts again on an empty data directory, as another cluster.
    pub(crate) fn wipe(&mut self) {
        self.watches.reset();
        let store = Store { hides_leases: self.store.hides_leases, ..Store::new() };
        self.store = store;
        self.leases = Leases::default();
        self.term = 1;
        self.cluster += 1;
    }
}
