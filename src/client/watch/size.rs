//! Keeps a watch that is too large off the streams: etcd would end the whole stream for it.
//!
//! The limit is a setting of etcd. So a read of the same size asks etcd first, and fails alone.

use etcd_client::GetOptions;

use crate::backoff;
use crate::client::requests::Requests;
use crate::error::Verdict;
use crate::name::is_long;

/// Makes the read as large as a watch with its id and its revision.
const PADDING: [u8; 32] = [0; 32];

/// Returns whether etcd can read the request for a watch of `prefix`. Makes no request unless the prefix [`is_long`],
/// and then waits out an outage. Cancel safe.
pub(crate) async fn watch_fits(requests: &Requests, prefix: &[u8]) -> bool {
    if !is_long(prefix) {
        return true;
    }
    let mut kv = requests.kv.clone();
    let mut delays = backoff::delays();
    loop {
        let read = kv.get([prefix, &PADDING].concat(), Some(GetOptions::new().with_prefix().with_count_only()));
        let Err(error) = requests.call(read).await else { return true };
        // The watch meets any other refusal, too, and handles it.
        if matches!(error.verdict(), Verdict::Never | Verdict::Reauthenticate) {
            return !requests.failed(error).is_too_large();
        }
        requests.acquire_retry(&mut delays).await;
    }
}
