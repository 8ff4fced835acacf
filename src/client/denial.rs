//! Names the keys of a request that etcd has denied. Its own "permission denied" names none.

use etcd_client::proto::{PbTxnOpRequest, PbTxnRequest};
use etcd_client::{Error, Txn};

use crate::error::{is_denied, with_remark};
use crate::name::RESERVED;

/// How many keys an error names.
const MOST_NAMED_KEYS: usize = 4;

const KNOWN_USER: &str =
    "Also check that etcd knows the user: without a password, that is the common name of the certificate";

/// Adds the keys to `error`, if a permission was missing.
pub(super) fn name_keys(error: Error, keys: impl FnOnce() -> Vec<Vec<u8>>) -> Error {
    match error {
        Error::GRpcStatus(status) if is_denied(&status) => with_remark(status, remark(&keys())).into(),
        error => error,
    }
}

/// Returns the keys of the operations, and then those of the conditions.
pub(super) fn keys_of(txn: Txn) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    add_keys(txn.into(), &mut keys);
    keys
}

fn add_keys(txn: PbTxnRequest, keys: &mut Vec<Vec<u8>>) {
    for operation in txn.success.into_iter().chain(txn.failure).filter_map(|operation| operation.request) {
        match operation {
            PbTxnOpRequest::RequestRange(get) => keys.push(get.key),
            PbTxnOpRequest::RequestPut(put) => keys.push(put.key),
            PbTxnOpRequest::RequestDeleteRange(delete) => keys.push(delete.key),
            PbTxnOpRequest::RequestTxn(nested) => add_keys(nested, keys),
        }
    }
    keys.extend(txn.compare.into_iter().map(|condition| condition.key));
}

fn remark(keys: &[Vec<u8>]) -> String {
    let mut distinct = Vec::new();
    for key in keys.iter().map(|key| String::from_utf8_lossy(key)) {
        if !distinct.contains(&key) {
            distinct.push(key);
        }
    }
    let mut shown: Vec<_> = distinct.iter().take(MOST_NAMED_KEYS).map(|key| format!("{key:?}")).collect();
    if distinct.len() > MOST_NAMED_KEYS {
        shown.push(format!("and {} more", distinct.len() - MOST_NAMED_KEYS));
    }
    let asked = format!("(asked for {})", shown.join(", "));
    // Beside other keys, the crate's own are rarely the cause: the session has written one of them when it opened.
    let namespaces: Option<Vec<_>> = distinct.iter().map(|key| Some(key.split_once(RESERVED)?.0)).collect();
    match namespaces.as_deref() {
        Some(["", ..]) => format!(
            "{asked}: Tenure keeps keys of its own there. Either grant the role `readwrite` on the prefix \
             \"{RESERVED}\", or set a `namespace` that the role covers, which needs no administrator. \
             With a namespace, remove that prefix from your names, or they become other locks. {KNOWN_USER}"
        ),
        Some([namespace, ..]) => {
            format!("{asked}: check that the role has `readwrite` on the prefix \"{namespace}\". {KNOWN_USER}")
        }
        _ if distinct.len() > 1 => format!("{asked}: the role lacks a permission for at least one of them"),
        _ => asked,
    }
}
