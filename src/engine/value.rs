//! The value of a lock's key: JSON that says who owns it.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};

use super::rule::{Rule, Stated};
use crate::kind::Kind;

/// What the value of a lock's key says about its owner.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Value<'a> {
    /// Borrowed, since every list has many.
    #[serde(borrow)]
    pub(crate) identity: Cow<'a, str>,
    pub(crate) kind: Kind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) weight: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) capacity: Option<u32>,
    /// When it was asked for, in seconds since 1970 by the clock of who asked. For people: nothing is decided by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<u64>,
    /// For the lock of a partition: the number of the member whose it is, in the session's key of the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<u64>,
    /// For a pool of numbers. For people, as `since` is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pool: Option<InPool>,
    /// For direct hand-over: where the owner answers, and the hash of its secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) direct: Option<Cow<'a, str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seal: Option<Cow<'a, str>>,
}

/// What the value of a key says about its pool of numbers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct InPool {
    pub(crate) count: u32,
    /// `None` while the owner waits for a number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) number: Option<u32>,
}

/// What the value of a key says about direct hand-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DirectSeal {
    /// Where the owner of the key answers.
    pub(crate) address: SocketAddr,
    /// The SHA-256 hash of the secret that proves the release.
    pub(crate) hash: [u8; 32],
}

impl<'a> Value<'a> {
    pub(crate) fn new(identity: &'a str, rule: Rule) -> Self {
        let Stated { kind, weight, capacity } = rule.stated();
        let weight = weight.map(u32::from);
        Self {
            identity: identity.into(),
            kind,
            weight,
            capacity,
            since: None,
            member: None,
            pool: None,
            direct: None,
            seal: None,
        }
    }

    /// Parses the first line, which a member's own value follows. Returns `None` for another client's value.
    pub(crate) fn parse(value: &'a [u8]) -> Option<Self> {
        serde_json::from_slice(value.split(|byte| *byte == b'\n').next()?).ok()
    }

    /// Returns whether both ask for the same, at whatever time.
    pub(crate) fn asks_the_same(one: &[u8], other: &[u8]) -> bool {
        let timeless = |value| Value::parse(value).map(|value| Value { since: None, ..value });
        timeless(one).is_some_and(|one| timeless(other) == Some(one))
    }

    /// What follows the line that says whose a value is.
    pub(crate) fn rest(value: &[u8]) -> &[u8] {
        value.iter().position(|byte| *byte == b'\n').map_or(&[], |end| &value[end + 1..])
    }

    pub(crate) fn with_seal(self, seal: &DirectSeal) -> Self {
        let hash = BASE64_URL_SAFE_NO_PAD.encode(seal.hash);
        Self { direct: Some(seal.address.to_string().into()), seal: Some(hash.into()), ..self }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a struct of strings and numbers is JSON")
    }

    pub(crate) fn stated(&self) -> Stated {
        Stated { kind: self.kind, weight: self.weight.and_then(NonZeroU32::new), capacity: self.capacity }
    }

    /// A seal that cannot be read counts as none.
    pub(crate) fn into_seal(self) -> Option<Arc<DirectSeal>> {
        let hash = BASE64_URL_SAFE_NO_PAD.decode(&*self.seal?).ok()?.try_into().ok()?;
        Some(Arc::new(DirectSeal { address: self.direct?.parse().ok()?, hash }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_seal_survives_the_value() {
        let seal = |value: &[u8]| Value::parse(value)?.into_seal();
        let sealed = DirectSeal { address: "[::1]:9".parse().unwrap(), hash: [7; 32] };
        let value = Value::new("a", Rule::MUTEX).with_seal(&sealed).to_bytes();
        assert_eq!(seal(&value).as_deref(), Some(&sealed));
        assert_eq!(seal(&Value::new("a", Rule::MUTEX).to_bytes()), None);
        let broken = String::from_utf8(value).unwrap().replace("[::1]", "nowhere");
        assert_eq!(seal(broken.as_bytes()), None);
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(
            identity in "(?s).{0,12}",
            rest: Vec<u8>,
            (since, member, count, number) in any::<(Option<u64>, Option<u64>, u32, Option<u32>)>(),
            weight in 1..=u32::MAX,
            (ip, port, hash) in any::<(std::net::IpAddr, u16, [u8; 32])>(),
        ) {
            let seal = DirectSeal { address: SocketAddr::new(ip, port), hash };
            let value = Value::new(&identity, Rule::semaphore(u32::MAX, weight)).with_seal(&seal);
            let value = Value { since, member, pool: Some(InPool { count, number }), ..value };
            let bytes = [&value.to_bytes()[..], b"\n", &rest].concat();
            let read = Value::parse(&bytes).unwrap();
            prop_assert_eq!((&read, Value::rest(&bytes)), (&value, &*rest));
            prop_assert_eq!(read.into_seal(), Some(Arc::new(seal)));
        }
    }
}
