//! The one limit on names, namespaces, slots, registered keys and identities.
//!
//! A request has some of them several times. With all of them at the limit, it still fits a default etcd. And a watch
//! fits every etcd, which would end the whole stream for one that is too large.

use crate::numbered::numbered;

const MAX_BYTES: usize = 16_384;

/// What an error says about a text that is past the limit.
pub(crate) const TOO_LONG: &str = "it has more than 16384 bytes";

/// Returns the beginning of `text`, for an error, if `text` is past the limit.
pub(crate) fn overlong(text: &str) -> Option<String> {
    (text.len() > MAX_BYTES).then(|| text.chars().take(40).chain("...".chars()).collect())
}

/// Does the same for the name of a lock. In `NAME/7` only `NAME` counts, so that every pool has its numbers.
pub(crate) fn overlong_name(name: &str) -> Option<String> {
    overlong(numbered(name).map_or(name, |(whole, _)| whole))
}
