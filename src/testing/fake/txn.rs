//! Transactions: one revision, and one answer.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use etcd_client::proto::{
    PbCompare, PbPutRequest, PbResponseOp, PbTargetUnion, PbTxnOpRequest, PbTxnOpResponse, PbTxnRequest,
    PbTxnRequestOp, PbTxnResponse,
};
use tonic::Status;

use super::kv::{self, header};
use super::lease::Leases;
use super::store::{KeyRange, Record, Store, Write};

/// etcd's default limit.
const MAX_OPS: usize = 128;

const COMPARE_EQUAL: i32 = 0;
const COMPARE_GREATER: i32 = 1;
const COMPARE_LESS: i32 = 2;

/// Which branch is taken, and by each transaction inside it. Decided before anything is written.
pub(super) struct Path {
    succeeded: bool,
    nested: Vec<Self>,
}

/// What etcd refuses without looking at its keys.
pub(super) fn check(request: &PbTxnRequest) -> Result<(), Status> {
    check_ops(request, MAX_OPS)?;
    writes(&request.success)?;
    writes(&request.failure)?;
    Ok(())
}

fn check_ops(request: &PbTxnRequest, limit: usize) -> Result<(), Status> {
    let PbTxnRequest { compare, success, failure } = request;
    let most = compare.len().max(success.len()).max(failure.len());
    if most > limit {
        return Err(Status::invalid_argument("etcdserver: too many operations in txn request"));
    }
    if compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(kv::empty_key());
    }
    success.iter().chain(failure).filter_map(|op| op.request.as_ref()).try_for_each(|op| match op {
        PbTxnOpRequest::RequestRange(range) => kv::check_range(range),
        PbTxnOpRequest::RequestPut(put) => kv::check_put(put),
        PbTxnOpRequest::RequestDeleteRange(delete) if delete.key.is_empty() => Err(kv::empty_key()),
        PbTxnOpRequest::RequestDeleteRange(_) => Ok(()),
        PbTxnOpRequest::RequestTxn(txn) => check_ops(txn, limit - most),
    })
}

#[derive(Default)]
struct TxnWrites<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<KeyRange<'a>>,
}

impl<'a> TxnWrites<'a> {
    fn put(&mut self, key: &'a [u8]) -> Result<(), Status> {
        if self.deletes.iter().any(|span| span.contains(key)) || self.puts.contains(key) {
            return Err(Status::invalid_argument("etcdserver: duplicate key given in txn request"));
        }
        self.puts.insert(key);
        Ok(())
    }
}

/// What the operations of one branch may write. No key may be put twice, or put and deleted; the branches of a
/// transaction inside it exclude each other.
fn writes(ops: &[PbTxnRequestOp]) -> Result<TxnWrites<'_>, Status> {
    let mut all = TxnWrites::default();
    let ops = || ops.iter().filter_map(|op| op.request.as_ref());
    for op in ops() {
        // etcd overlooks a range without an end.
        if let PbTxnOpRequest::RequestDeleteRange(delete) = op
            && delete.range_end != [0]
        {
            all.deletes.push(KeyRange::new(&delete.key, &delete.range_end));
        }
    }
    for op in ops() {
        if let PbTxnOpRequest::RequestTxn(txn) = op {
            let then = writes(&txn.success)?;
            let otherwise = writes(&txn.failure)?;
            for key in then.puts.union(&otherwise.puts) {
                all.put(key)?;
            }
            all.deletes.extend(then.deletes.into_iter().chain(otherwise.deletes));
        }
    }
    for op in ops() {
        if let PbTxnOpRequest::RequestPut(PbPutRequest { key, .. }) = op {
            all.put(key)?;
        }
    }
    Ok(all)
}

/// Compares, and takes the branches.
pub(super) fn decide(store: &Store, request: &PbTxnRequest) -> Path {
    let succeeded = request.compare.iter().all(|compare| holds(store, compare));
    let inner = branch(request, succeeded).filter_map(|op| match op {
        PbTxnOpRequest::RequestTxn(txn) => Some(decide(store, txn)),
        _ => None,
    });
    Path { succeeded, nested: inner.collect() }
}

fn branch(request: &PbTxnRequest, succeeded: bool) -> impl Iterator<Item = &PbTxnOpRequest> {
    let ops = if succeeded { &request.success } else { &request.failure };
    ops.iter().filter_map(|op| op.request.as_ref())
}

/// Whether it is true of every key in its range. What does not exist has revision, version and lease 0, and no value.
fn holds(store: &Store, compare: &PbCompare) -> bool {
    let mut found = KeyRange::new(&compare.key, &compare.range_end).of(&store.live).peekable();
    if found.peek().is_none() {
        return holds_for(None, compare);
    }
    found.all(|record| holds_for(Some(record), compare))
}

fn holds_for(record: Option<&Record>, compare: &PbCompare) -> bool {
    let number = |field: fn(&Record) -> i64, given: i64| record.map_or(0, field).cmp(&given);
    let order = match &compare.target_union {
        Some(PbTargetUnion::Version(given)) => number(|record| record.version, *given),
        Some(PbTargetUnion::CreateRevision(given)) => number(|record| record.created, *given),
        Some(PbTargetUnion::ModRevision(given)) => number(|record| record.modified, *given),
        Some(PbTargetUnion::Lease(given)) => number(|record| record.lease, *given),
        Some(PbTargetUnion::Value(given)) => match record {
            Some(record) => (*record.value).cmp(given),
            None => return false,
        },
        None => return false,
    };
    match compare.result {
        COMPARE_EQUAL => order == Ordering::Equal,
        COMPARE_GREATER => order == Ordering::Greater,
        COMPARE_LESS => order == Ordering::Less,
        _ => order != Ordering::Equal,
    }
}

/// What the puts of the branches that are taken need. A transaction is refused as a whole.
pub(super) fn check_puts(store: &Store, leases: &Leases, request: &PbTxnRequest, path: &Path) -> Result<(), Status> {
    let mut nested = path.nested.iter();
    branch(request, path.succeeded).try_for_each(|op| match op {
        PbTxnOpRequest::RequestPut(put) => {
            kv::check_kept(store, put)?;
            kv::check_lease(leases, put)
        }
        PbTxnOpRequest::RequestTxn(txn) => nested.next().map_or(Ok(()), |path| check_puts(store, leases, txn, path)),
        _ => Ok(()),
    })
}

/// The same for its reads, which etcd checks after all puts.
pub(super) fn check_ranges(store: &Store, request: &PbTxnRequest, path: &Path) -> Result<(), Status> {
    let mut nested = path.nested.iter();
    branch(request, path.succeeded).try_for_each(|op| match op {
        PbTxnOpRequest::RequestRange(range) => kv::check_revision(store, range.revision, store.revision),
        PbTxnOpRequest::RequestTxn(txn) => nested.next().map_or(Ok(()), |path| check_ranges(store, txn, path)),
        _ => Ok(()),
    })
}

/// The header of a transaction inside another says nothing, not even a revision.
pub(super) fn apply(write: &mut Write<'_>, request: &PbTxnRequest, path: &Path) -> PbTxnResponse {
    let mut nested = path.nested.iter();
    let responses = branch(request, path.succeeded).map(|op| match op {
        PbTxnOpRequest::RequestRange(range) => {
            PbTxnOpResponse::ResponseRange(kv::range(write.store, write.revision(), range))
        }
        PbTxnOpRequest::RequestPut(put) => PbTxnOpResponse::ResponsePut(kv::put(write, put)),
        PbTxnOpRequest::RequestDeleteRange(delete) => PbTxnOpResponse::ResponseDeleteRange(kv::delete(write, delete)),
        PbTxnOpRequest::RequestTxn(txn) => {
            let path = nested.next().expect("decided with the branch");
            PbTxnOpResponse::ResponseTxn(apply(write, txn, path))
        }
    });
    let responses = responses.map(|response| PbResponseOp { response: Some(response) }).collect();
    PbTxnResponse { header: header(0), succeeded: path.succeeded, responses }
}
