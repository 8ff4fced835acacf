//! Reads many keys with few requests, however small they have to be (`--max-txn-ops`, `--max-request-bytes`).

use etcd_client::{GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};
use tonic::Code;

use super::requests::Requests;
use crate::error::{Error, Result};

/// How many keys the first request reads. By default, etcd allows 128 operations.
const KEYS_PER_READ: usize = 100;

impl Requests {
    /// Returns what each of the keys holds, or `None` if it does not exist. The keys may be read at different
    /// revisions.
    pub(crate) async fn get_each(
        &self,
        mut keys: &[impl AsRef<[u8]>],
        options: &GetOptions,
    ) -> Result<Vec<Option<KeyValue>>> {
        let mut found = Vec::with_capacity(keys.len());
        let mut size = KEYS_PER_READ;
        while !keys.is_empty() {
            let (chunk, rest) = keys.split_at(size.min(keys.len()));
            match self.get_together(chunk, options).await {
                Ok(more) => {
                    found.extend(more);
                    keys = rest;
                }
                Err(error) if chunk.len() > 1 && (error.has_too_many_operations() || error.is_too_large()) => {
                    size = chunk.len() / 2;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    async fn get_together(&self, keys: &[impl AsRef<[u8]>], options: &GetOptions) -> Result<Vec<Option<KeyValue>>> {
        let gets: Vec<_> = keys.iter().map(|key| TxnOp::get(key.as_ref(), Some(options.clone()))).collect();
        let txn = &Txn::new().and_then(gets);
        let reply = self.read(|mut kv| async move { kv.txn(txn.clone()).await }).await?;
        let mut found = Vec::with_capacity(keys.len());
        for response in reply.op_responses() {
            if let TxnOpResponse::Get(mut get) = response {
                found.push(get.take_kvs().pop());
            }
        }
        if found.len() != keys.len() {
            return Err(Error::from_message(Code::Unknown, "the reply to a transaction is incomplete"));
        }
        Ok(found)
    }
}
