//! Refuses a user's transaction that would harm the session's own locks.
//!
//! The session forgets a hold at its deadline, while etcd may still apply its transactions. So the guards of the
//! transaction count in any case, beside what the session knows.

use std::ops::Range;

use etcd_client::proto::{PbTxnOpRequest, PbTxnRequest};

use super::Guard;
use crate::engine::prefix_of;
use crate::error::{Error, Result};
use crate::name::Key;

/// Fails for a harmful operation in any branch.
pub(super) fn refuse(guards: &[Guard], txn: &PbTxnRequest) -> Result<()> {
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(PbTxnOpRequest::RequestTxn(nested)) => refuse(guards, nested)?,
            Some(PbTxnOpRequest::RequestPut(put)) if lies_in_held_queue(guards, &put.key) => {
                // A put to the key of a hold adds nothing to its queue, unless it takes the key off its lease.
                let has_lease = put.lease != 0 || put.ignore_lease;
                if !(has_lease && is_key_of_place(guards, &put.key)) {
                    return Err(would_block(&put.key));
                }
            }
            // Whoever names one key means it. With the hold's own key, the transaction commits and releases at once.
            Some(PbTxnOpRequest::RequestDeleteRange(delete)) if !delete.range_end.is_empty() => {
                if let Some(key) = find_key_in_use(guards, &delete.key[..]..&delete.range_end[..]) {
                    return Err(would_delete(&key));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn lies_in_held_queue(guards: &[Guard], key: &[u8]) -> bool {
    let is_above = |guard: &Guard| guard.place().lock_request.name.prefix().as_bytes() == prefix_of(key);
    guards.iter().any(is_above) || guards[0].session.core().holds_above(key)
}

fn is_key_of_place(guards: &[Guard], key: &[u8]) -> bool {
    guards.iter().any(|guard| *guard.place().key == *key) || guards[0].session.core().has_created(key)
}

/// Returns a key in `range` with which the session holds or waits.
fn find_key_in_use(guards: &[Guard], range: Range<&[u8]>) -> Option<Key> {
    // For etcd, an end of one zero byte means that the range has no end.
    let is_in_range = |key: &[u8]| range.start <= key && (range.end == [0] || key < range.end);
    let of_guard = guards.iter().map(|guard| &guard.place().key).find(|key| is_in_range(key)).cloned();
    of_guard.or_else(|| guards[0].session.core().find_key_in_use(is_in_range))
}

fn would_block(key: &[u8]) -> Error {
    let reason = format!(
        "the key {:?} lies directly below a lock, an election or a pool that this session holds, and would block it: \
         keep the data under another prefix",
        String::from_utf8_lossy(key),
    );
    Error::InvalidOption { option: "txn", reason }
}

fn would_delete(key: &[u8]) -> Error {
    let reason = format!(
        "it would delete a range that contains the key {:?} of this session's own lock or election: delete the \
         prefixes further down instead",
        String::from_utf8_lossy(key),
    );
    Error::InvalidOption { option: "txn", reason }
}
