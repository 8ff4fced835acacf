//! Transactions that etcd applies only while one or several locks are held.

use super::Guard;
use crate::client::kv::Kv;
use crate::error::{Error, Result, code};
use etcd_client::{GetOptions, Txn, TxnOp, TxnOpResponse, TxnResponse};

/// Asks etcd whether all these locks are held.
pub(crate) async fn verify(guards: &[Guard]) -> Result<()> {
    // A transaction of compares alone may be answered by a member that lags; a range in it may not.
    let question = &fence(guards, Txn::new().and_then([own(&guards[0])]));
    let ask = |mut kv: Kv| async move { kv.txn(question.clone()).await };
    answer(guards, guards[0].session.core().read(ask).await?).await.map(|_| ())
}

/// Commits the user's transaction, if all these locks are held. Does not ask etcd if one of them was released.
pub(crate) async fn txn(guards: &[Guard], txn: Txn) -> Result<TxnResponse> {
    let begun = guards.iter().take_while(|guard| guard.hold.begin_write()).count();
    let reply = match guards.get(begun) {
        Some(released) => Err(released.lost().await.into()),
        None => match guards[0].session.core().write_once(&fence(guards, txn)).await {
            Ok(reply) => answer(guards, reply).await,
            Err(error) => Err(error),
        },
    };
    if !matches!(reply, Err(Error::Unknown)) {
        guards[..begun].iter().for_each(|guard| guard.hold.end_write());
    }
    reply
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
            TxnOpResponse::Get(own) => own.kvs().iter().any(|own| own.create_revision() == guard.token().0),
            _ => false,
        };
        let gone = guards.iter().zip(responses).find(|held| !stands(held)).map_or(&guards[0], |(guard, _)| guard);
        return Err(gone.why_gone().await.into());
    }
    match responses.pop() {
        Some(TxnOpResponse::Txn(reply)) => Ok(reply),
        _ => Err(Error::told(code::UNKNOWN, "the reply to a transaction is incomplete")),
    }
}

/// Reads the key of a hold.
fn own(guard: &Guard) -> TxnOp {
    TxnOp::get(guard.key(), Some(GetOptions::new().with_keys_only()))
}
