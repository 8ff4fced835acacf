//! The two datagrams of direct hand-over. Both have the same size, so that an answer is never larger than its question.

use crate::name::{Key, Revision};

/// What every datagram begins with.
const MAGIC: [u8; 4] = *b"tnr1";
const QUESTION_TAG: u8 = 1;
const RECEIPT_TAG: u8 = 2;
pub(crate) const DATAGRAM_LENGTH: usize = 61;

/// A key of one cluster, as datagrams name it. Who cannot read etcd cannot guess it, since keys contain a random lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct KeyHash(pub(super) [u8; 16]);

/// Whoever knows it knows that the holder of a key has released.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret([u8; 32]);

/// One use of a key: its place in the queue has this create revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Use {
    pub(crate) key: KeyHash,
    pub(crate) created: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Datagram {
    /// Send me the receipt when you release.
    Question(Use),
    /// The holder has released.
    Receipt(Use, Secret),
}

impl KeyHash {
    /// The same key in a copy of the cluster has another hash, so that nobody there asks the owners of the original.
    pub(crate) fn new(cluster: u64, key: &Key) -> Self {
        let mut hash = hmac_sha256::Hash::new();
        hash.update(cluster.to_be_bytes());
        hash.update(key);
        Self(*hash.finalize().first_chunk().expect("16 of 32 bytes"))
    }
}

impl Secret {
    /// Returns `None` if the system has no random numbers.
    pub(crate) fn new() -> Option<Self> {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).ok()?;
        Some(Self(secret))
    }

    pub(crate) fn hash(&self) -> [u8; 32] {
        hmac_sha256::Hash::hash(&self.0)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

impl Datagram {
    pub(crate) fn to_bytes(&self) -> [u8; DATAGRAM_LENGTH] {
        let (kind, of, secret) = match self {
            Self::Question(of) => (QUESTION_TAG, of, [0; 32]),
            Self::Receipt(of, secret) => (RECEIPT_TAG, of, secret.0),
        };
        let mut bytes = [0; DATAGRAM_LENGTH];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4] = kind;
        bytes[5..21].copy_from_slice(&of.key.0);
        bytes[21..29].copy_from_slice(&of.created.to_be_bytes());
        bytes[29..].copy_from_slice(&secret);
        bytes
    }

    /// Returns `None` for anything that [`to_bytes`](Self::to_bytes) does not produce.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; DATAGRAM_LENGTH] = bytes.try_into().ok()?;
        let rest = bytes.strip_prefix(&MAGIC)?;
        let (kind, rest) = rest.split_first()?;
        let (key, rest) = rest.split_first_chunk()?;
        let (created, secret) = rest.split_first_chunk()?;
        let of = Use { key: KeyHash(*key), created: Revision::from_be_bytes(*created) };
        match *kind {
            QUESTION_TAG if secret == [0; 32] => Some(Self::Question(of)),
            RECEIPT_TAG => Some(Self::Receipt(of, Secret(*secret.first_chunk()?))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes_are_a_datagram_or_nothing(mut bytes in prop::collection::vec(any::<u8>(), 0..2 * DATAGRAM_LENGTH), kind in 0u8..4) {
            prop_assert!(bytes.starts_with(&MAGIC) || Datagram::parse(&bytes).is_none());
            // Nearly right ones, too.
            bytes.resize(DATAGRAM_LENGTH, 0);
            bytes[..4].copy_from_slice(&MAGIC);
            bytes[4] = kind;
            if let Some(datagram) = Datagram::parse(&bytes) {
                prop_assert_eq!(datagram.to_bytes().to_vec(), bytes);
            }
        }
    }

    #[test]
    fn a_datagram_survives_the_way() {
        let of = Use { key: KeyHash::new(7, &Key::from(*b"q/1-a")), created: 12 };
        for datagram in [Datagram::Question(of), Datagram::Receipt(of, Secret::new().unwrap())] {
            assert_eq!(Datagram::parse(&datagram.to_bytes()), Some(datagram));
        }
    }

    #[test]
    fn a_copy_of_the_cluster_has_other_names() {
        let key = Key::from(*b"q/1-a");
        assert_ne!(KeyHash::new(1, &key), KeyHash::new(2, &key));
    }
}
