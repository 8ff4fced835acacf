//! Refuses a user's transaction that would harm the session's own locks.
//!
//! The session forgets a hold at its deadline, while etcd may still apply its transactions. So the guards of the
//! transaction count in any case, beside what the session knows.

use etcd_client::proto::{PbDeleteRequest, PbPutRequest, PbTxnOpRequest, PbTxnRequest};

use super::Guard;
use crate::engine::prefix_of;
use crate::error::{Error, Result};

/// Fails for a harmful operation in any branch.
pub(super) fn refuse(guards: &[Guard], txn: &PbTxnRequest) -> Result<()> {
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(PbTxnOpRequest::RequestTxn(nested)) => refuse(guards, nested)?,
            Some(PbTxnOpRequest::RequestPut(put)) => refuse_put_into_queue(guards, put)?,
            Some(PbTxnOpRequest::RequestDeleteRange(delete)) => refuse_range_around_place(guards, delete)?,
            Some(PbTxnOpRequest::RequestRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Fails for a put that would block a queue in which the session holds.
fn refuse_put_into_queue(guards: &[Guard], put: &PbPutRequest) -> Result<()> {
    // A put to the key of a hold adds nothing to its queue, unless it takes the key off its lease.
    let has_lease = put.lease != 0 || put.ignore_lease;
    if !lies_in_held_queue(guards, &put.key) || (has_lease && is_key_of_place(guards, &put.key)) {
        return Ok(());
    }
    let reason = format!(
        "the key {:?} lies directly below a lock, an election or a pool that this session holds, and would block it: \
         keep the data under another prefix",
        String::from_utf8_lossy(&put.key),
    );
    Err(Error::InvalidOption { option: "txn", reason })
}

fn lies_in_held_queue(guards: &[Guard], key: &[u8]) -> bool {
    let is_above = |guard: &Guard| guard.place().lock_request.name.prefix().as_bytes() == prefix_of(key);
    guards.iter().any(is_above) || guards[0].session.core().holds_above(key)
}

fn is_key_of_place(guards: &[Guard], key: &[u8]) -> bool {
    guards.iter().any(|guard| *guard.place().key == *key) || guards[0].session.core().has_created(key)
}

/// Fails for the deletion of a range that contains a key with which the session holds or waits.
fn refuse_range_around_place(guards: &[Guard], delete: &PbDeleteRequest) -> Result<()> {
    // Whoever names one key means it. With the hold's own key, the transaction commits and releases at once.
    if delete.range_end.is_empty() {
        return Ok(());
    }
    // For etcd, an end of one zero byte means that the range has no end.
    let is_deleted = |key: &[u8]| *delete.key <= *key && (delete.range_end == [0] || *key < *delete.range_end);
    let of_guard = guards.iter().map(|guard| &guard.place().key).find(|key| is_deleted(key)).cloned();
    let Some(key) = of_guard.or_else(|| guards[0].session.core().find_key_in_use(is_deleted)) else { return Ok(()) };
    let reason = format!(
        "it would delete a range that contains the key {:?}, with which this session holds or waits: delete the \
         prefixes further down instead",
        String::from_utf8_lossy(&key),
    );
    Err(Error::InvalidOption { option: "txn", reason })
}
