//! The transaction and the delete that a lock sends, without the library.

use anyhow::{Result, ensure};
use tenure::Mutex;
use tenure::etcd_client::{Client, Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};

use crate::clock::{Nanos, now};

pub struct SameRequests {
    client: Client,
    lease: i64,
    value: Vec<u8>,
    session_key: String,
    session_key_revision: i64,
}

impl SameRequests {
    /// Locks `mutex` once, to learn what its session writes.
    pub async fn new(mut client: Client, mutex: &Mutex) -> Result<Self> {
        let guard = mutex.lock().await?;
        let lease = guard.lease();
        let value = client.get(guard.key(), None).await?.kvs()[0].value().to_vec();
        guard.unlock().await?;

        let session_key = format!("~session/{lease:x}");
        let session_key_revision = client.get(&*session_key, None).await?.kvs()[0].mod_revision();
        Ok(Self { client, lease, value, session_key, session_key_revision })
    }

    /// Locks and unlocks `name`. Returns how long each of the two took.
    pub async fn send(&self, name: &str) -> Result<(Nanos, Nanos)> {
        let mut client = self.client.kv_client();
        let key = format!("{name}/{:x}-0", self.lease);
        let enter = self.enter(name, &key);
        let begun = now();
        ensure!(client.txn(enter).await?.succeeded(), "etcd has refused the bare transaction");
        let stored = now();
        client.delete(key, None).await?;
        Ok((stored - begun, now() - stored))
    }

    fn enter(&self, name: &str, key: &str) -> Txn {
        Txn::new()
            .when([
                Compare::mod_revision(&*self.session_key, CompareOp::Equal, self.session_key_revision),
                Compare::create_revision(key, CompareOp::Equal, 0),
            ])
            .and_then([
                TxnOp::get(format!("{name}/"), Some(GetOptions::new().with_prefix().with_limit(2))),
                TxnOp::put(key, self.value.clone(), Some(PutOptions::new().with_lease(self.lease))),
            ])
            .or_else([key, &*self.session_key].map(|key| TxnOp::get(key, Some(GetOptions::new().with_keys_only()))))
    }
}
