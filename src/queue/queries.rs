//! Reads queues, for sessions and for viewers without a session.

use crate::client::data_below;
use crate::client::kv::Kv;
use crate::client::requests::Requests;
use crate::error::Result;
use crate::name::{self, Name};
use crate::owner::lease_of;
use crate::queue::waiter::Waiter;
use etcd_client::{Error, GetOptions, KeyValue, ResponseHeader, SortOrder, SortTarget};

/// What to read of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// The values, too, if a key does not tell its lease without: see [`lease_of`].
    Keys,
    Values,
}

impl Read {
    /// How many keys a request asks for.
    fn page(self) -> i64 {
        match self {
            Self::Keys => 10_000,
            Self::Values => 1_000,
        }
    }
}

/// The direct children of the queue, oldest first.
pub(crate) async fn list(requests: &Requests, name: &Name, read: Read) -> Result<Vec<KeyValue>> {
    let mut kvs = requests.read(|mut kv| async move { children(&mut kv, name, read).await }).await?;
    kvs.sort_by_key(KeyValue::create_revision);
    Ok(kvs)
}

/// The direct children of a queue in key order, all as they were at one revision. Reads in pages, so that no request
/// keeps etcd busy for long or fills a connection.
async fn children(kv: &mut Kv, name: &Name, mut read: Read) -> Result<Vec<KeyValue>, Error> {
    let mut revision = 0;
    let mut found = Vec::new();
    let mut from = name.prefix().as_bytes().to_vec();
    loop {
        let options = GetOptions::new().with_range(name.end()).with_limit(read.page()).with_revision(revision);
        let options = if read == Read::Keys { options.with_keys_only() } else { options };
        let mut reply = kv.get(from.as_slice(), Some(options)).await?;
        if revision == 0 {
            // The revision of the list. The replies for later pages have newer ones.
            revision = reply.header().map_or(0, ResponseHeader::revision);
        }
        let tells_leases = reply.kvs().iter().all(|kv| !name.is_direct(kv.key()) || lease_of(kv) != 0);
        if read == Read::Keys && !tells_leases {
            read = Read::Values;
            continue;
        }
        data_below::check_list(&[name], &reply);
        let more = reply.more();
        let page = reply.take_kvs();
        let next = page.last().filter(|_| more).map(|last| [last.key(), b"\0"].concat());
        found.extend(page.into_iter().filter(|kv| name.is_direct(kv.key())));
        match next {
            Some(next) => from = next,
            None => return Ok(found),
        }
    }
}

/// The oldest direct child of the queue.
pub(crate) async fn oldest(requests: &Requests, name: &Name) -> Result<Option<KeyValue>> {
    let first = &GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend).with_limit(1);
    let prefix = name.prefix();
    let mut reply = requests.read(|mut kv| async move { kv.get(prefix, Some(first.clone())).await }).await?;
    match reply.take_kvs().pop() {
        Some(nested) if !name.is_direct(nested.key()) => {
            Ok(list(requests, name, Read::Values).await?.into_iter().next())
        }
        oldest => Ok(oldest),
    }
}

/// Whose client a candidate is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Session,
    Other,
}

/// The candidates with these keys. A key's value is the candidate's proposal: the session key tells whose it
/// is.
pub(crate) async fn candidates(requests: &Requests, name: &Name, kvs: &[KeyValue]) -> Result<Vec<(Waiter, Owner)>> {
    let keys: Vec<_> = kvs.iter().map(|kv| name::session_key(name.namespace(), lease_of(kv))).collect();
    let session_keys = requests.get_each(&keys, &GetOptions::new()).await?;
    let candidate = |(kv, session_key): (&KeyValue, Option<KeyValue>)| match session_key {
        Some(session_key) => (Waiter::of(kv, session_key.value()), Owner::Session),
        None => (Waiter::of(kv, &[]), Owner::Other),
    };
    Ok(kvs.iter().zip(session_keys).map(candidate).collect())
}
