//! Warns of much data further down below a name, such as `myapp/config/..` beside the election `myapp`. It is in no
//! queue. But etcd cannot list only the direct children of a prefix, so each list of the queue carries the data along.

use std::collections::BTreeSet;
use std::sync::Mutex;

use etcd_client::{GetResponse, KeyValue, TxnOpResponse, TxnResponse};
use prost::Message as _;

use crate::name::Name;
use crate::owner::{is_ours, lease_of};
use crate::printable::printable;
use crate::sync::lock;

/// From this many bytes in one reply on, the data costs more than the lock.
const WARNING_THRESHOLD_BYTES: usize = 256 * 1024;

/// The prefixes for which this process has warned.
static WARNED: Mutex<BTreeSet<Box<str>>> = Mutex::new(BTreeSet::new());

/// Looks at a reply that lists the queue of one of the `names`.
pub(crate) fn check_list(names: &[&Name], reply: &GetResponse) {
    if reply.0.encoded_len() < WARNING_THRESHOLD_BYTES {
        return;
    }
    for name in names {
        let mut data: Vec<_> = reply.kvs().iter().filter(|kv| is_data(name, kv)).collect();
        let bytes: usize = data.iter().map(|kv| kv.key().len() + kv.value().len()).sum();
        if bytes < WARNING_THRESHOLD_BYTES {
            continue;
        }
        let is_first = lock(&WARNED).insert(name.prefix().into());
        if is_first {
            data.sort_by_key(|kv| kv.key());
            let [first, last] = [data[0], data[data.len() - 1]].map(|kv| String::from_utf8_lossy(kv.key()));
            tracing::warn!(
                name = name.as_str(),
                first = &*printable(&first),
                last = &*printable(&last),
                "at least {} kB of data lie further down below the name, and each list of its queue downloads them: give \
                 the lock or election a prefix of its own",
                bytes / 1_000
            );
        }
    }
}

/// Does the same for each list in the reply to a transaction.
pub(crate) fn check_txn(names: &[&Name], reply: &TxnResponse) {
    if reply.0.encoded_len() < WARNING_THRESHOLD_BYTES {
        return;
    }
    for response in reply.op_responses() {
        match response {
            TxnOpResponse::Get(list) => check_list(names, &list),
            TxnOpResponse::Txn(nested) => check_txn(names, &nested),
            TxnOpResponse::Put(_) | TxnOpResponse::Delete(_) => {}
        }
    }
}

/// The crate's own keys are no data: partitions and numbers have theirs further down.
fn is_data(name: &Name, kv: &KeyValue) -> bool {
    let key = String::from_utf8_lossy(kv.key());
    let tail = key.strip_prefix(name.prefix()).and_then(|below| below.rsplit_once('/'));
    tail.is_some_and(|(_, tail)| !is_ours(tail, lease_of(kv)))
}
