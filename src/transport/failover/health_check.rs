//! Requests that check whether a member serves a kind. They take the way through etcd that all of their kind take, but
//! they change nothing, and etcd logs only a grant or a slow read. A refusal that every member would give is an answer,
//! too.

use std::pin::pin;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error, ResponseHeader, Txn, TxnOp};
use futures_util::future::{Either, select, try_join_all};
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::error::{Verdict, verdict};
use crate::transport::connection::link::{Link, status_of, unreachable};
use crate::transport::connection::recovery::patiently;
use crate::transport::connection::request_kind::RequestKind;
use crate::transport::connection::status_class::StatusClass;
use crate::transport::times::CALL_TIMEOUT;

const ANY_KEY: &str = "\0";

/// The id that stands for "no lease".
const NO_LEASE: i64 = 0;

/// etcd refuses this when it applies the grant.
const TOO_LONG_TTL: i64 = 9_000_000_001;

impl Link {
    /// Has the member serve a request of each kind. A frozen member accepts connections, and a learner or a proxy
    /// answers, too.
    pub(crate) async fn check(&self, kinds: &[RequestKind]) -> Result<(), Status> {
        try_join_all(kinds.iter().map(|kind| self.check_one(*kind))).await?;
        Ok(())
    }

    /// Checks both members at the same moment. Returns whether this one fails some kind, or takes three times as long
    /// as `other` and `margin` more: if all members are slow, one is first by chance. Fails if `other` does.
    pub(crate) async fn is_worse(&self, other: &Self, kinds: &[RequestKind], margin: Duration) -> Result<bool, Status> {
        let begun = Instant::now();
        let is_worse = async |kind| match select(pin!(self.check_one(kind)), pin!(other.check_one(kind))).await {
            Either::Left((Ok(()), _)) => Ok(false),
            Either::Left((Err(_), theirs)) => theirs.await.map(|()| true),
            Either::Right((theirs, ours)) => {
                theirs?;
                let ours = timeout(2 * begun.elapsed() + margin, ours).await;
                Ok(!matches!(ours, Ok(Ok(()))))
            }
        };
        let comparisons: FuturesUnordered<_> = kinds.iter().copied().map(is_worse).collect();
        comparisons.try_any(std::future::ready).await
    }

    async fn check_one(&self, kind: RequestKind) -> Result<(), Status> {
        let options = ConnectOptions::new().with_require_leader(true);
        // etcd refuses a stream at once if it has no token, and any request if its token has expired.
        let token = self.token().filter(|_| kind.is_stream());
        let mut client = self.client_with_token(token, Some(options)).await.map_err(status_of)?;
        let sent = Instant::now();
        self.health.unanswered().on_send(sent);
        let answer = patiently(CALL_TIMEOUT, self.health.facts.recoveries.any_over(), send(&mut client, kind)).await;
        let answer = answer.ok_or_else(|| unreachable("no answer"))?;
        match answer.map_err(status_of) {
            Ok(Some(header)) => {
                self.health.read_header(kind, &header.0);
                if kind == RequestKind::Write {
                    self.health.note_write(sent);
                }
            }
            Ok(None) => {}
            Err(status) => match StatusClass::of(&status) {
                StatusClass::Serves => {}
                StatusClass::Unavailable | StatusClass::Refuses | StatusClass::Foreign => return Err(status),
                StatusClass::Broken => return Err(unreachable(status)),
            },
        }
        self.health.on_response(kind, sent);
        Ok(())
    }
}

/// etcd takes a transaction for a write if it has anything but reads. This one names no key, and so needs no
/// permission.
pub(crate) fn empty_write() -> Txn {
    Txn::new().and_then([TxnOp::txn(Txn::new())])
}

async fn send(client: &mut Client, kind: RequestKind) -> Result<Option<ResponseHeader>, Error> {
    match kind {
        RequestKind::Read | RequestKind::Other => Ok(client.get(ANY_KEY, None).await?.take_header()),
        RequestKind::Write => Ok(client.txn(empty_write()).await?.take_header()),
        RequestKind::Grant => {
            // If all writes are slow, the overdue grant is answered meanwhile, and etcd is spared the warning.
            Box::pin(send(client, RequestKind::Write)).await?;
            Ok(client.lease_grant(TOO_LONG_TTL, None).await?.take_header())
        }
        RequestKind::Watch => {
            let created = client.watch(ANY_KEY, None).await?.message().await?;
            Ok(created.ok_or_else(|| Error::WatchError("the stream ended".to_owned()))?.take_header())
        }
        RequestKind::Renewal => match client.lease_keep_alive(NO_LEASE).await {
            Err(error) if verdict(&error) != Verdict::NoLease => Err(error),
            _ => Ok(None),
        },
    }
}
