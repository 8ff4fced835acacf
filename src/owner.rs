//! Whose a key is: what its lease, its name and its value say.

use etcd_client::KeyValue;

/// From here on, a number in a key can be a lease. etcd and this crate choose the ids of leases at random from 63 bits.
/// A small number is a name that somebody chose, such as `jobs/42`.
const LEAST_LEASE: i64 = 1 << 32;

/// Returns the lease of a key, or 0 if it has none.
///
/// Only this file reads the field. etcd 3.7.0 to 3.7.5 leave the lease out when only keys are requested
/// (etcd #22209). Then the name of the key tells it, for keys of this crate, of Go's `concurrency` and of `etcdctl`.
/// For other names the answer is 0. Where the lease of such a key matters, read its value, too.
#[expect(clippy::disallowed_methods, reason = "everybody else calls this function")]
pub(crate) fn lease_of(kv: &KeyValue) -> i64 {
    lease_from_parts(kv.key(), kv.value(), kv.lease())
}

/// The same for a key that was read with its value. Then etcd tells the lease, or that there is none.
#[expect(clippy::disallowed_methods, reason = "the value was read, too")]
pub(crate) fn lease_beside_value(kv: &KeyValue) -> i64 {
    kv.lease()
}

/// The same for the parts of a key.
pub(crate) fn lease_from_parts(key: &[u8], value: &[u8], lease: i64) -> i64 {
    // With a value, etcd tells the lease.
    if lease != 0 || !value.is_empty() { lease } else { lease_in_name(key).unwrap_or(0) }
}

fn lease_in_name(key: &[u8]) -> Option<i64> {
    let tail = key.rsplit(|byte| *byte == b'/').next()?;
    let (lease, _) = split(str::from_utf8(tail).ok()?);
    i64::from_str_radix(lease, 16).ok().filter(|id| *id >= LEAST_LEASE && lease == format!("{id:x}"))
}

/// Whether a key whose last part is `tail` is one of this crate's, given its lease.
pub(crate) fn is_ours(tail: &str, lease: i64) -> bool {
    number_of(tail, lease).is_some()
}

/// The number that a key of this crate has among those of its lease.
pub(crate) fn number_of(tail: &str, lease: i64) -> Option<u64> {
    let (owner, number) = split(tail);
    u64::from_str_radix(number?, 16).ok().filter(|_| owner == format!("{lease:x}"))
}

/// The lease and the number in the last part of a key.
fn split(tail: &str) -> (&str, Option<&str>) {
    let tail = tail.trim_prefix("r-");
    tail.split_once('-').map_or((tail, None), |(lease, number)| (lease, Some(number)))
}

/// Whose a value is, be it of a lock's key or of a session key; `None` for another client's.
pub(crate) fn identity(value: &[u8]) -> Option<Box<str>> {
    #[derive(serde::Deserialize)]
    struct StatedIdentity {
        identity: Box<str>,
    }
    let owner: StatedIdentity = serde_json::from_slice(object(value)?).ok()?;
    Some(owner.identity)
}

/// Returns `value` if it can be an object of JSON. serde would also take an array of other data for a struct.
pub(crate) fn object(value: &[u8]) -> Option<&[u8]> {
    value.trim_ascii_start().starts_with(b"{").then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_says_its_lane_its_lease_and_its_number() {
        assert!(is_ours("r-1f-a", 31) && is_ours("1f-0", 31));
        for others in ["1f", "1f-", "1f-x", "20-0", "r-1f", "leader"] {
            assert!(!is_ours(others, 31), "{others}");
        }
    }

    /// As etcd 3.7.4 answers when only keys are requested.
    #[test]
    fn a_key_without_its_value_tells_its_lease_by_its_name() {
        let lease = 0x694d_9ab3_c1f2_0a11;
        for ours_gos_and_etcdctls in ["q/694d9ab3c1f20a11-0", "q/r-694d9ab3c1f20a11-a", "q/694d9ab3c1f20a11"] {
            assert_eq!(lease_from_parts(ours_gos_and_etcdctls.as_bytes(), b"", 0), lease);
        }
        for name in ["q/0", "q/42", "q/2026-12", "q/leader", "q/0694d9ab3c1f20a1", "q/694D9AB3C1F20A11", "q/"] {
            assert_eq!(lease_from_parts(name.as_bytes(), b"", 0), 0, "{name}");
        }
        assert_eq!(lease_from_parts(b"q/42", b"", 7), 7, "etcd says so");
    }

    /// An operator has put it again, without a lease.
    #[test]
    fn a_key_with_its_value_has_the_lease_that_etcd_says() {
        assert_eq!(lease_from_parts(b"q/694d9ab3c1f20a11-0", b"x", 0), 0);
    }
}
