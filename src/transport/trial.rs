//! Requests that try whether a member serves a kind. They take the way through etcd that all of their kind take, but they
//! change nothing and need no permission: a refusal that every member would give is an answer, too.

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, ConnectOptions, Error, Txn, TxnOp};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::link::{Link, status_of, unreachable};
use super::request_kind::RequestKind;
use super::status_class::StatusClass;
use crate::error::{Verdict, verdict};

/// How long a member may take for an answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// How long an election may take until the members that have no leader count as failed.
const ELECTION: Duration = Duration::from_secs(2);

const ANY_KEY: &str = "\0";

/// The id that stands for "no lease".
const NO_LEASE: i64 = 0;

impl Link {
    /// Has the member serve a request of each kind. A frozen member accepts connections, and a learner or a proxy answers,
    /// too.
    pub(super) async fn serve(&self, kinds: &[RequestKind]) -> Result<(), Status> {
        try_join_all(kinds.iter().map(|kind| self.serve_one(*kind))).await?;
        Ok(())
    }

    async fn serve_one(&self, kind: RequestKind) -> Result<(), Status> {
        let options = ConnectOptions::new().with_require_leader(true);
        // etcd refuses some kinds at once if there is no token, but a read only after it has asked its leader.
        let token = if matches!(kind, RequestKind::Read | RequestKind::Other) { None } else { self.token() };
        let mut client = self.client_with_token(token, Some(options)).await.map_err(status_of)?;
        let begun = Instant::now();
        loop {
            let answer = timeout(ANSWER_LIMIT, send(&mut client, kind)).await;
            let answer = answer.map_err(|_| unreachable("no answer"))?;
            let Err(error) = answer else { break };
            let status = status_of(error);
            match StatusClass::of(&status) {
                StatusClass::Serves => break,
                StatusClass::Unavailable if begun.elapsed() < ELECTION && !self.health.is_over() => {
                    sleep(Duration::from_millis(fastrand::u64(50..150))).await;
                }
                StatusClass::Unavailable | StatusClass::Refuses | StatusClass::Foreign => return Err(status),
                StatusClass::Broken => return Err(unreachable(status)),
            }
        }
        self.health.hear(kind);
        Ok(())
    }
}

async fn send(client: &mut Client, kind: RequestKind) -> Result<(), Error> {
    match kind {
        RequestKind::Read | RequestKind::Other => client.get(ANY_KEY, None).await.map(drop),
        RequestKind::Write => {
            let never = Compare::version(ANY_KEY, CompareOp::Less, 0);
            client.txn(Txn::new().when([never]).and_then([TxnOp::delete(ANY_KEY, None)])).await.map(drop)
        }
        RequestKind::Watch => {
            let created = client.watch(ANY_KEY, None).await?.message().await?;
            created.map(drop).ok_or_else(|| Error::WatchError("the stream ended".to_owned()))
        }
        RequestKind::Renewal => match client.lease_keep_alive(NO_LEASE).await {
            Err(error) if verdict(&error) == Verdict::NoLease => Ok(()),
            renewed => renewed.map(drop),
        },
        // The members agree on the request before they find that the TTL is too large.
        RequestKind::Grant => client.lease_grant(i64::MAX, None).await.map(drop),
    }
}
