//! Ends of ranges that no other watch has.
//!
//! `grpc-proxy` joins all watches of the same range, even to one that etcd has cancelled. They then stay silent, for as
//! long as any client keeps one of them. A range with a random end is joined to none.

/// Returns the end of a range that has the keys with `prefix`. No text contains the byte 0xff.
pub(crate) fn end_of_prefix(prefix: &[u8]) -> Vec<u8> {
    end(prefix, u8::MAX)
}

/// Returns the end of a range that has `key`, and otherwise only keys that go on with a NUL.
pub(crate) fn end_of_key(key: &[u8]) -> Vec<u8> {
    end(key, 0)
}

fn end(start: &[u8], filler: u8) -> Vec<u8> {
    [start, &[filler; 8], &fastrand::u64(..).to_be_bytes()].concat()
}
