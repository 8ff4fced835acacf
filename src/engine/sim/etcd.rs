//! Calls of the model of etcd, in the messages that would go over the wire.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::proto::{PbLeaseGrantRequest, PbTxnOpRequest};
use etcd_client::{DeleteResponse, GetResponse, TxnOp, TxnResponse};

use crate::engine::batch::{Batch, BatchReply};
use crate::engine::messages::{Failure, Reply, Request};
use crate::engine::wire::{Call, Response};
use crate::name::Revision;
use crate::testing::fake::model::Model;
use crate::testing::fake::store::KeyRange;

pub(super) fn perform(etcd: &mut Model, request: &Arc<Request>) -> Reply {
    match perform_batch(etcd, &Batch::of(request.clone())) {
        BatchReply::Each(mut replies) => replies.remove(0),
        BatchReply::Split => panic!("a single request is split"),
    }
}

pub(super) fn perform_batch(etcd: &mut Model, batch: &Batch) -> BatchReply {
    let op = match batch.encode() {
        Call::Get(key, options) => TxnOp::get(key, Some(options)),
        Call::Delete(key) => TxnOp::delete(key, None),
        Call::Txn(txn) => TxnOp::txn(txn),
    };
    let response = match op.into() {
        PbTxnOpRequest::RequestRange(range) => etcd.range(&range).map(GetResponse).map(Response::Get),
        PbTxnOpRequest::RequestDeleteRange(one) => etcd.delete(&one).map(DeleteResponse).map(Response::Delete),
        PbTxnOpRequest::RequestTxn(txn) => etcd.txn(&txn).map(TxnResponse).map(Response::Txn),
        PbTxnOpRequest::RequestPut(_) => unreachable!("no call is a put"),
    };
    match response {
        Ok(response) => batch.decode(&response).expect("the response is complete"),
        Err(status) if status.message().contains("lease not found") => batch.fail(Failure::NoLease),
        Err(status) if status.message().contains("required revision") => batch.fail(Failure::Again),
        Err(status) => panic!("etcd refuses {batch:?}: {status}"),
    }
}

/// The lease never expires by itself.
pub(super) fn grant(etcd: &mut Model, id: i64) {
    etcd.grant(&PbLeaseGrantRequest { id, ttl: 60 }, Duration::ZERO).expect("the id is new");
}

/// Writes keys without values, in one revision.
pub(super) fn put(etcd: &mut Model, keys: &[String], lease: i64) {
    etcd.write(|write| {
        for key in keys {
            write.put(key.as_bytes(), [].into(), lease);
        }
    });
}

pub(super) fn delete(etcd: &mut Model, key: &[u8]) {
    etcd.write(|write| write.delete(KeyRange::new(key, &[])));
}

pub(super) fn created(etcd: &Model, key: &[u8]) -> Option<Revision> {
    etcd.store.live.get(key).map(|record| record.created)
}
