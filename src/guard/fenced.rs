//! Transactions that etcd applies only while one or several locks are held.

use super::{Guard, harm};
use crate::client::kv::Kv;
use crate::error::{Error, Result};
use crate::name::Revision;
use etcd_client::{GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse, TxnResponse};
use tonic::Code;

/// Asks etcd whether all these locks are held. If this takes several requests, all were held at the first one: a key
/// with the same create revision has existed all the time.
pub(crate) async fn verify(guards: &[Guard]) -> Result<()> {
    let keys: Vec<_> = guards.iter().map(Guard::key_without_effect).collect();
    let found = guards[0].session.core().get_each(&keys, &GetOptions::new().with_keys_only()).await?;
    for (guard, found) in guards.iter().zip(found) {
        if !is_held(guard, found.as_ref()) {
            return Err(guard.why_gone().await.into());
        }
    }
    Ok(())
}

/// Returns the revision of a read that shows the hold.
pub(super) async fn present_revision(guard: &Guard) -> Result<Revision> {
    let key = guard.key_without_effect();
    let read = |mut kv: Kv| async move { kv.get(key, Some(GetOptions::new().with_keys_only())).await };
    let found = guard.session.core().read(read).await?;
    if !is_held(guard, found.kvs().first()) {
        return Err(guard.why_gone().await.into());
    }
    let header =
        found.header().ok_or_else(|| Error::from_message(Code::Unknown, "the reply to a read is incomplete"))?;
    Ok(header.revision())
}

/// Commits the user's transaction, if all these locks are held. Does not ask etcd if one of them was released.
pub(crate) async fn txn(guards: &[Guard], txn: Txn) -> Result<TxnResponse> {
    harm::refuse(guards, &txn.clone().into())?;
    let mut begun = Vec::with_capacity(guards.len());
    for guard in guards {
        let may_write = guard.hold.begin_write();
        if !may_write {
            end_writes(&begun);
            return Err(guard.lost().await.into());
        }
        begun.push(guard);
    }
    let reply = match guards[0].session.core().write_once(&fence(guards, txn)).await {
        Ok(reply) => answer(guards, reply).await,
        Err(error) => Err(error),
    };
    if !matches!(reply, Err(Error::Unknown)) {
        end_writes(&begun);
    }
    reply
}

fn end_writes(guards: &[&Guard]) {
    for guard in guards {
        guard.hold.end_write();
    }
}

/// Adds the conditions to `txn`.
fn fence(guards: &[Guard], txn: Txn) -> Txn {
    let conditions: Vec<_> = guards.iter().map(Guard::condition).collect();
    let keys: Vec<_> = guards.iter().map(own).collect();
    Txn::new().when(conditions).and_then([TxnOp::txn(txn)]).or_else(keys)
}

/// Returns the part of the reply that belongs to `txn`.
async fn answer(guards: &[Guard], reply: TxnResponse) -> Result<TxnResponse> {
    let mut responses = reply.op_responses();
    if !reply.succeeded() {
        let stands = |(guard, own): &(&Guard, TxnOpResponse)| match own {
            TxnOpResponse::Get(own) => is_held(guard, own.kvs().first()),
            _ => false,
        };
        let gone = guards.iter().zip(responses).find(|held| !stands(held)).map_or(&guards[0], |(guard, _)| guard);
        return Err(gone.why_gone().await.into());
    }
    match responses.pop() {
        Some(TxnOpResponse::Txn(reply)) => Ok(reply),
        _ => Err(Error::from_message(Code::Unknown, "the reply to a transaction is incomplete")),
    }
}

/// Returns whether what was found under the guard's key is its hold.
fn is_held(guard: &Guard, found: Option<&KeyValue>) -> bool {
    found.is_some_and(|found| found.create_revision() == guard.token().0)
}

/// Reads the key of a hold.
fn own(guard: &Guard) -> TxnOp {
    TxnOp::get(guard.key_without_effect(), Some(GetOptions::new().with_keys_only()))
}
