//! Requests to read and write keys.

use std::borrow::Cow;
use std::cmp::{Ordering, Reverse};
use std::sync::Arc;

use etcd_client::proto::{
    PbDeleteRequest, PbDeleteResponse, PbEvent, PbKeyValue, PbPutRequest, PbPutResponse, PbRangeRequest,
    PbRangeResponse, PbResponseHeader,
};
use tonic::Status;

use super::lease::Leases;
use super::store::{Change, KeyRange, Record, Records, Store, Write};
use crate::name::Revision;

const SORT_ASCEND: i32 = 1;
const SORT_DESCEND: i32 = 2;

/// What reads can be sorted by, after the key.
const SORT_BY_VERSION: i32 = 1;
const SORT_BY_CREATE: i32 = 2;
const SORT_BY_MODIFY: i32 = 3;
const SORT_BY_VALUE: i32 = 4;

const EVENT_PUT: i32 = 0;
const EVENT_DELETE: i32 = 1;

impl Record {
    pub(super) fn to_kv(&self) -> PbKeyValue {
        PbKeyValue {
            key: self.key.to_vec(),
            create_revision: self.created,
            mod_revision: self.modified,
            version: self.version,
            value: self.value.to_vec(),
            lease: self.lease,
        }
    }
}

impl Change {
    pub(super) fn event(&self, before: Option<&Record>) -> PbEvent {
        let gone = || PbKeyValue { key: self.key.to_vec(), mod_revision: self.at, ..PbKeyValue::default() };
        PbEvent {
            r#type: if self.after.is_some() { EVENT_PUT } else { EVENT_DELETE },
            kv: Some(self.after.as_ref().map_or_else(gone, |after| after.to_kv())),
            prev_kv: before.map(Record::to_kv),
        }
    }
}

/// The header of a reply inside a reply, which says nothing but the revision.
pub(super) fn header(revision: Revision) -> Option<PbResponseHeader> {
    Some(PbResponseHeader { revision, ..PbResponseHeader::default() })
}

pub(super) fn empty_key() -> Status {
    Status::invalid_argument("etcdserver: key is not provided")
}

/// What etcd refuses without looking at its keys.
pub(super) fn check_range(request: &PbRangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(empty_key());
    }
    if !(0..=SORT_DESCEND).contains(&request.sort_order) || !(0..=SORT_BY_VALUE).contains(&request.sort_target) {
        return Err(Status::invalid_argument("etcdserver: invalid sort option"));
    }
    Ok(())
}

/// The same for a put.
pub(super) fn check_put(request: &PbPutRequest) -> Result<(), Status> {
    let refuse = |why: &str| Err(Status::invalid_argument(why));
    if request.key.is_empty() {
        Err(empty_key())
    } else if request.ignore_value && !request.value.is_empty() {
        refuse("etcdserver: value is provided")
    } else if request.ignore_lease && request.lease != 0 {
        refuse("etcdserver: lease is provided")
    } else {
        Ok(())
    }
}

/// Whether a read at `revision` can be answered by a store that is at `now`.
pub(super) fn check_revision(store: &Store, revision: Revision, now: Revision) -> Result<(), Status> {
    if revision > now {
        Err(Status::out_of_range("etcdserver: mvcc: required revision is a future revision"))
    } else if revision > 0 && revision < store.compacted {
        Err(compacted())
    } else {
        Ok(())
    }
}

pub(super) fn compacted() -> Status {
    Status::out_of_range("etcdserver: mvcc: required revision has been compacted")
}

pub(super) fn check_lease(leases: &Leases, request: &PbPutRequest) -> Result<(), Status> {
    if request.lease != 0 && leases.get(request.lease).is_none() {
        return Err(Status::not_found("etcdserver: requested lease not found"));
    }
    Ok(())
}

/// A put that keeps something needs a key that has it.
pub(super) fn check_kept(store: &Store, request: &PbPutRequest) -> Result<(), Status> {
    if (request.ignore_value || request.ignore_lease) && !store.live.contains_key(&*request.key) {
        return Err(Status::invalid_argument("etcdserver: key not found"));
    }
    Ok(())
}

/// Reads a range, for a reader who sees the store at `now`.
pub(super) fn range(store: &Store, now: Revision, request: &PbRangeRequest) -> PbRangeResponse {
    let records: Cow<'_, Records> = match request.revision {
        1.. if request.revision < now => Cow::Owned(store.past(request.revision)),
        _ => Cow::Borrowed(&store.live),
    };
    let mut found: Vec<&Arc<Record>> = KeyRange::new(&request.key, &request.range_end).of(&records).collect();
    let count = found.len();
    if request.count_only {
        found.clear();
    }
    found.retain(|record| is_wanted(request, record));
    sort(&mut found, request.sort_order, request.sort_target);
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let more = found.len() > limit;
    found.truncate(limit);
    let mut kvs: Vec<_> = found.into_iter().map(|record| record.to_kv()).collect();
    if request.keys_only {
        // etcd finds the keys without reading their values, unless these decide the order.
        let hides_leases = store.hides_leases && request.sort_target != SORT_BY_VALUE;
        for kv in &mut kvs {
            kv.value.clear();
            kv.lease = if hides_leases { 0 } else { kv.lease };
        }
    }
    PbRangeResponse { header: header(now), kvs, more, count: count.try_into().unwrap_or(i64::MAX) }
}

fn is_wanted(request: &PbRangeRequest, record: &Record) -> bool {
    let within = |revision, min, max| (min == 0 || revision >= min) && (max == 0 || revision <= max);
    within(record.modified, request.min_mod_revision, request.max_mod_revision)
        && within(record.created, request.min_create_revision, request.max_create_revision)
}

fn sort(found: &mut [&Arc<Record>], order: i32, target: i32) {
    let by = |a: &Record, b: &Record| -> Ordering {
        match target {
            SORT_BY_VERSION => a.version.cmp(&b.version),
            SORT_BY_CREATE => a.created.cmp(&b.created),
            SORT_BY_MODIFY => a.modified.cmp(&b.modified),
            SORT_BY_VALUE => a.value.cmp(&b.value),
            _ => a.key.cmp(&b.key),
        }
    };
    match order {
        SORT_DESCEND if target == 0 => found.sort_by_key(|record| Reverse(&record.key)),
        SORT_DESCEND => found.sort_by(|a, b| by(b, a)),
        // They come in the order of their keys.
        SORT_ASCEND.. => found.sort_by(|a, b| by(a, b)),
        _ if target != 0 => found.sort_by(|a, b| by(a, b)),
        _ => {}
    }
}

/// A put that has been checked.
pub(super) fn put(write: &mut Write<'_>, request: &PbPutRequest) -> PbPutResponse {
    let before = write.store.live.get(&*request.key).cloned();
    let value = before.as_ref().filter(|_| request.ignore_value).map(|before| before.value.clone());
    let value = value.unwrap_or_else(|| request.value.as_slice().into());
    let lease = before.as_ref().filter(|_| request.ignore_lease).map_or(request.lease, |before| before.lease);
    write.put(&request.key, value, lease);
    let prev_kv = before.filter(|_| request.prev_kv).map(|before| before.to_kv());
    PbPutResponse { header: header(write.revision()), prev_kv }
}

pub(super) fn delete(write: &mut Write<'_>, request: &PbDeleteRequest) -> PbDeleteResponse {
    let deleted = write.delete(KeyRange::new(&request.key, &request.range_end));
    PbDeleteResponse {
        header: header(write.revision()),
        deleted: deleted.len().try_into().unwrap_or(i64::MAX),
        prev_kvs: deleted.iter().filter(|_| request.prev_kv).map(|record| record.to_kv()).collect(),
    }
}
