//! Names, and the keys that belong to them.
//!
//! The queue of a name lives under `<namespace><name>/`; our keys there are
//! `<lane><lease id, lowercase hex>-<n, lowercase hex>`, where `n` is the smallest number that the session has free.
//! Only direct children count, so that a name `a` and a name `a/b` never meet.
//!
//! Slashes are part of a name, byte for byte, wherever they are: Go's `concurrency` has the queue of `/my-lock/` under
//! `/my-lock//`, and so do we.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::error::{Error, Result};
use crate::length::{TOO_LONG, overlong, overlong_name};
use crate::numbered::numbered;
use crate::owner::number_of;
use crate::sync::lock;

/// A key of etcd. Other clients' keys need not be UTF-8.
pub(crate) type Key = Arc<[u8]>;

/// A revision of the etcd store.
pub(crate) type Revision = i64;

/// The prefix of keys that belong to no queue, after the namespace. A lease in hex has no slash, so the two cannot be
/// mixed up.
pub(crate) const RESERVED: &str = "~session/";

/// A name that passed the check, with the prefix under which its queue lives.
#[derive(Debug)]
pub(crate) struct Name {
    name: Box<str>,
    /// `<namespace><name>/`
    prefix: Box<str>,
}

impl Name {
    pub(crate) fn new(namespace: &str, name: &str) -> Result<Self> {
        if let Some(beginning) = overlong_name(name) {
            return Err(too_long(beginning));
        }
        if let Some(reason) = flaw(name) {
            return Err(Error::InvalidName { name: name.to_owned(), reason });
        }
        Ok(Self { name: name.into(), prefix: format!("{namespace}{name}/").into() })
    }

    /// Checks that `NAME/N` can be a name, too.
    pub(crate) fn check_numbers(&self) -> Result<()> {
        overlong(&self.name).map_or(Ok(()), |beginning| Err(too_long(beginning)))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.name
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.prefix[..self.prefix.len() - self.name.len() - 1]
    }

    /// Where keys lie that say something about the queue, and are in no queue: `topic` says what, such as
    /// `revoke` or `once`.
    pub(crate) fn beside(&self, topic: &str) -> String {
        format!("{}{RESERVED}{topic}/{}/", self.namespace(), self.name)
    }

    /// The first key after every key of the queue.
    pub(crate) fn end(&self) -> Vec<u8> {
        let mut end = self.prefix.as_bytes().to_vec();
        *end.last_mut().expect("a prefix ends with a slash") += 1;
        end
    }

    /// Returns whether `key` is directly below the prefix.
    pub(crate) fn is_direct(&self, key: &[u8]) -> bool {
        is_child(&self.prefix, key)
    }

    /// Returns `N` if `key` is in the queue of the name `NAME/N`.
    pub(crate) fn number_below(&self, key: &[u8]) -> Option<u32> {
        let queue = &key[..key.iter().rposition(|byte| *byte == b'/')?];
        let (whole, number) = numbered(str::from_utf8(queue).ok()?)?;
        (self.prefix.strip_suffix('/') == Some(whole)).then_some(number)
    }

    /// The prefix of the keys that a lease has in a lane.
    pub(crate) fn own(&self, lane: &str, lease: i64) -> Key {
        format!("{}{lane}{lease:x}-", self.prefix).into_bytes().into()
    }

    /// The range of the keys whose names begin with the first digits of a lease.
    pub(crate) fn part(&self, lease: i64, digits: usize) -> Range<Vec<u8>> {
        let lease = format!("{lease:x}");
        let start = format!("{}{lease:.digits$}", self.prefix).into_bytes();
        let mut end = start.clone();
        *end.last_mut().expect("a prefix is not empty") += 1;
        start..end
    }

    /// The key of the place with this number.
    pub(crate) fn key(&self, lane: &str, lease: i64, number: u64) -> Key {
        format!("{}{lane}{lease:x}-{number:x}", self.prefix).into_bytes().into()
    }
}

/// The numbers of a session's places, each one's own while it has it.
///
/// A key that is deleted stays in etcd's index until the next compaction, and every range over its queue passes it:
/// a key per acquisition would make a busy lock slower with each of them. So numbers that are given back are given
/// out again, the smallest first.
#[derive(Debug, Default)]
pub(crate) struct KeyNumbers(Mutex<Pool>);

#[derive(Debug, Default)]
struct Pool {
    /// The next number that nobody has had.
    next: u64,
    free: BinaryHeap<Reverse<u64>>,
    /// The numbers in use, each with a revision after which its key is created.
    taken: HashMap<u64, Revision>,
}

impl KeyNumbers {
    pub(crate) fn take(&self) -> u64 {
        let mut pool = self.lock();
        let number = match pool.free.pop() {
            Some(Reverse(free)) => free,
            None => {
                pool.next += 1;
                pool.next - 1
            }
        };
        pool.taken.insert(number, 0);
        number
    }

    /// The key with this number does not exist yet, and the history has reached the revision `at`. So all earlier keys
    /// with this number were created up to then.
    pub(crate) fn date(&self, number: u64, at: Revision) {
        self.lock().taken.insert(number, at);
    }

    /// Returns a number that no request on its way uses any more.
    pub(crate) fn give_back(&self, number: u64) {
        self.retire(number);
        self.lock().free.push(Reverse(number));
    }

    /// Its key is gone, and nobody gets it again.
    pub(crate) fn retire(&self, number: u64) {
        self.lock().taken.remove(&number);
    }

    /// Returns the revision up to which nobody here can have created `key`, which exists on `lease`. Returns `None` if
    /// the key has no number of this lease, or its number is in use without a [date](Self::date).
    pub(crate) fn strange_until(&self, key: &[u8], lease: i64) -> Option<Revision> {
        let tail = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let number = number_of(std::str::from_utf8(tail).ok()?, lease)?;
        Some(self.lock().taken.get(&number).copied().unwrap_or(Revision::MAX)).filter(|until| *until > 0)
    }

    fn lock(&self) -> MutexGuard<'_, Pool> {
        lock(&self.0)
    }
}

/// Whether `key`, which begins with `prefix`, is a direct child.
pub(crate) fn is_child(prefix: &str, key: &[u8]) -> bool {
    !key[prefix.len()..].contains(&b'/')
}

fn too_long(beginning: String) -> Error {
    Error::InvalidName { name: beginning, reason: TOO_LONG }
}

/// Checks the length of a text that is no name, and that the caller has given as `option`.
pub(crate) fn check_length(option: &'static str, text: &str) -> Result<()> {
    let invalid = |beginning| Error::InvalidOption { option, reason: format!("{beginning:?}: {TOO_LONG}") };
    overlong(text).map_or(Ok(()), |beginning| Err(invalid(beginning)))
}

/// Checks a key that the caller chose, below the namespace.
pub(crate) fn check_key(key: &str) -> Result<()> {
    if let Some(beginning) = overlong(key) {
        return Err(too_long(beginning));
    }
    let reason = if key.is_empty() {
        "it is empty"
    } else if key.ends_with('/') {
        "it ends with a slash"
    } else if key.starts_with('~') {
        "a leading `~` is reserved"
    } else {
        return Ok(());
    };
    Err(Error::InvalidName { name: key.to_owned(), reason })
}

/// Checks a namespace: empty, or what can be a name, followed by a slash. A slash alone is one, too.
pub(crate) fn check_namespace(namespace: &str) -> Result<()> {
    check_length("namespace", namespace)?;
    let reason = match namespace {
        "" => None,
        _ if !namespace.ends_with('/') => Some("it must end with a slash"),
        _ => flaw(namespace),
    };
    reason.map_or(Ok(()), |reason| {
        Err(Error::InvalidOption { option: "namespace", reason: format!("{namespace:?}: {reason}") })
    })
}

/// The key that voids the late writes of a lease when it is rewritten.
pub(crate) fn session_key(namespace: &str, lease: i64) -> String {
    format!("{namespace}{RESERVED}{lease:x}")
}

fn flaw(name: &str) -> Option<&'static str> {
    if name.is_empty() {
        Some("it is empty")
    } else if name.contains('\0') {
        Some("it contains a NUL")
    } else if name.starts_with('~') {
        Some("a leading `~` is reserved")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_name_becomes_a_prefix_that_no_nested_name_shares() {
        let name = Name::new("prod/", "jobs/reindex").unwrap();
        assert_eq!(name.prefix(), "prod/jobs/reindex/");
        assert_eq!(name.end(), b"prod/jobs/reindex0");
        assert!(name.is_direct(b"prod/jobs/reindex/1f-0"));
        assert!(!name.is_direct(b"prod/jobs/reindex/1f-0/x"));
    }

    /// Each is the name plus a slash, as in Go's `concurrency`.
    #[test]
    fn slashes_are_part_of_a_name() {
        let names = ["/", "/a", "a/", "/a/", "a//b", "//"];
        for (at, name) in names.into_iter().enumerate() {
            let queue = Name::new("", name).unwrap();
            assert_eq!(queue.prefix(), format!("{name}/"));
            let others = names.into_iter().enumerate().filter(|(other, _)| *other != at);
            for (_, other) in others.filter(|(_, other)| format!("{other}/").starts_with(queue.prefix())) {
                assert!(!queue.is_direct(&Name::new("", other).unwrap().key("", 31, 0)), "{other} in {name}");
            }
        }
    }

    #[test]
    fn a_bad_name_is_refused_with_what_is_wrong_with_it() {
        for bad in ["", "a\0b", "~session"] {
            let error = Name::new("", bad).unwrap_err();
            assert!(error.to_string().contains(&format!("{bad:?}")), "{error}");
        }
    }

    #[test]
    fn the_limit_counts_bytes_but_not_the_last_number() {
        let longest = "é".repeat(8_192);
        assert!(Name::new("", &longest).unwrap().check_numbers().is_ok());
        assert!(Name::new("", &format!("{longest}/4294967295")).unwrap().check_numbers().is_err());
        for more in ["x", "/", "/07", "/7/7"] {
            let error = Name::new("", &format!("{longest}{more}")).unwrap_err().to_string();
            assert_eq!(error, format!("invalid name \"{}...\": it has more than 16384 bytes", "é".repeat(40)));
        }
    }

    #[test]
    fn a_namespace_ends_with_a_slash() {
        assert!(check_namespace("").is_ok());
        for good in ["prod/eu/", "/", "/a/", "a//"] {
            assert!(check_namespace(good).is_ok(), "{good}");
        }
        for bad in ["prod", "/a", "a\0/", "~a/"] {
            assert!(check_namespace(bad).unwrap_err().to_string().contains("namespace"), "{bad}");
        }
    }

    #[test]
    fn a_number_has_one_owner_and_the_smallest_comes_first() {
        let numbers = KeyNumbers::default();
        assert_eq!([numbers.take(), numbers.take(), numbers.take()], [0, 1, 2]);
        numbers.give_back(2);
        numbers.give_back(0);
        assert_eq!([numbers.take(), numbers.take(), numbers.take()], [0, 2, 3]);
    }

    #[test]
    fn a_key_is_strange_unless_its_number_is_its_own() {
        let numbers = KeyNumbers::default();
        let number = numbers.take();
        let strange = |key: &str| numbers.strange_until(key.as_bytes(), 31);
        assert_eq!(strange("a/1f-0"), None, "nobody said since when");
        numbers.date(number, 7);
        assert_eq!([strange("a/1f-0"), strange("b/1f-0")], [Some(7); 2], "an older key is not its own");
        assert_eq!(strange("a/1f-1"), Some(Revision::MAX));
        assert_eq!(strange("b/leader"), None, "the user's own key");
        numbers.give_back(number);
        assert!(strange("a/1f-0").is_some());
    }

    #[test]
    fn a_part_has_the_keys_that_begin_like_a_lease() {
        let name = Name::new("", "a").unwrap();
        assert_eq!(name.part(0x3f9, 1), b"a/3".to_vec()..b"a/4".to_vec());
        assert_eq!(name.part(0x3f9, 2), b"a/3f".to_vec()..b"a/3g".to_vec());
        assert_eq!(name.part(0x9, 2), b"a/9".to_vec()..b"a/:".to_vec());
    }

    #[test]
    fn a_key_says_its_lane_its_lease_and_its_number() {
        assert_eq!(&*Name::new("", "a").unwrap().key("r-", 31, 10), b"a/r-1f-a");
    }

    proptest! {
        #[test]
        fn a_key_is_in_its_own_queue_only_and_tells_its_parts(
            namespace in "(|/|a/|東/)",
            names in prop::array::uniform2("[a0/東]{1,3}"),
            lane in "(r-)?",
            lease in 1 << 32..i64::MAX,
            number: u64,
        ) {
            let [one, other] = names.each_ref().map(|name| Name::new(&namespace, name).unwrap());
            let key = one.key(&lane, lease, number);
            let is_in = |name: &Name| key.starts_with(name.prefix().as_bytes()) && name.is_direct(&key);
            prop_assert!(is_in(&one) && *key < *one.end() && key.starts_with(&one.own(&lane, lease)));
            prop_assert_eq!(is_in(&other), names[0] == names[1]);
            prop_assert_eq!(one.namespace(), namespace);
            prop_assert_eq!(number_of(str::from_utf8(&key[one.prefix().len()..])?, lease), Some(number));
            prop_assert_eq!(crate::owner::lease_from_parts(&key, b"", 0), lease);
        }

        #[test]
        fn only_the_lock_of_a_number_counts_for_it(lock in "[01+/]{1,3}", tail in "[a0\u{fffd}]{0,2}") {
            let number = (0..1_000).find(|number| number.to_string() == lock);
            prop_assert_eq!(Name::new("", "a")?.number_below(format!("a/{lock}/{tail}").as_bytes()), number);
        }
    }
}
