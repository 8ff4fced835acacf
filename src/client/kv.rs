//! The only access to etcd's keys. It checks every reply for a rewound history before anybody else gets it.

use std::sync::Arc;

use etcd_client::proto::PbTxnRequest;
use prost::Message as _;
use tokio::sync::watch as channel;
use tokio::time::Instant;

use super::denial::{keys_of, name_keys};
use super::history::History;
use super::linger::linger;
use crate::error::note_size;
use crate::name::Revision;
use etcd_client::{
    DeleteResponse, Error, GetOptions, GetResponse, KvClient, PutOptions, PutResponse, ResponseHeader, Txn,
    TxnOpResponse, TxnResponse,
};

/// The client for keys. All of its requests are linearizable.
#[derive(Clone)]
pub(crate) struct Kv {
    client: KvClient,
    history: Arc<channel::Sender<History>>,
    /// Until when a request goes on if its future is dropped.
    lingers: Option<Instant>,
}

impl Kv {
    pub(crate) fn new(client: KvClient) -> Self {
        Self { client, history: Arc::new(channel::Sender::new(History::default())), lingers: None }
    }

    /// Returns a client for reads, which go on `until` then if their futures are dropped. A write that its caller has
    /// given up should not be sent any more.
    pub(super) fn lingering(&self, until: Instant) -> Self {
        Self { lingers: Some(until), ..self.clone() }
    }

    pub(crate) async fn get(
        &mut self,
        key: impl Into<Vec<u8>>,
        options: Option<GetOptions>,
    ) -> Result<GetResponse, Error> {
        let key = key.into();
        let sent = self.known();
        let reply = self.send_get(key.clone(), options.clone()).await;
        let mut reply = reply.map_err(|error| name_keys(error, || vec![key.clone()]))?;
        if sent.may_be_older(reply.header()) {
            reply = self.send_get(key, options).await?;
        }
        self.hear(&sent, reply.header());
        Ok(reply)
    }

    pub(crate) async fn put(
        &mut self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        options: Option<PutOptions>,
    ) -> Result<PutResponse, Error> {
        let key = key.into();
        let sent = self.known();
        let reply = self.client.put(key.clone(), value, options).await;
        let reply = reply.map_err(|error| name_keys(error, || vec![key]))?;
        self.hear(&sent, reply.header());
        Ok(reply)
    }

    pub(crate) async fn delete(&mut self, key: Vec<u8>) -> Result<DeleteResponse, Error> {
        let sent = self.known();
        let reply = self.client.delete(key.clone(), None).await;
        let reply = reply.map_err(|error| name_keys(error, || vec![key]))?;
        self.hear(&sent, reply.header());
        Ok(reply)
    }

    pub(crate) async fn txn(&mut self, txn: Txn) -> Result<TxnResponse, Error> {
        let sent = self.known();
        let reply = self.send_txn(txn.clone()).await;
        let reply = reply.map_err(|error| note_size(error, PbTxnRequest::from(txn.clone()).encoded_len()));
        let mut reply = reply.map_err(|error| name_keys(error, || keys_of(txn.clone())))?;
        let is_read = |op: &TxnOpResponse| matches!(op, TxnOpResponse::Get(_));
        if sent.may_be_older(reply.header()) && reply.op_responses().iter().all(is_read) {
            reply = self.send_txn(txn).await?;
        }
        self.hear(&sent, reply.header());
        Ok(reply)
    }

    async fn send_get(&mut self, key: Vec<u8>, options: Option<GetOptions>) -> Result<GetResponse, Error> {
        let Some(until) = self.lingers else { return self.client.get(key, options).await };
        let mut client = self.client.clone();
        linger(until, async move { client.get(key, options).await }).await
    }

    async fn send_txn(&mut self, txn: Txn) -> Result<TxnResponse, Error> {
        let Some(until) = self.lingers else { return self.client.txn(txn).await };
        let mut client = self.client.clone();
        linger(until, async move { client.txn(txn).await }).await
    }

    /// Returns the present epoch.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch { rewinds: self.known().rewinds, history: self.history.clone() }
    }

    pub(crate) fn known(&self) -> History {
        *self.history.borrow()
    }

    fn hear(&self, sent: &History, header: Option<&ResponseHeader>) {
        let Some(header) = header else { return };
        let heard = |history: &mut History| history.hear(sent, header.cluster_id(), header.revision());
        let is_rewound = self.history.send_if_modified(heard);
        if is_rewound && sent.cluster() != 0 && sent.cluster() != header.cluster_id() {
            tracing::warn!(
                before = ?sent,
                now = ?self.known(),
                "another cluster answers, so the history of etcd was rewound: every hold is lost. Unless etcd was restored, \
                 check that all endpoints belong to one cluster, or a lock can have a holder in each"
            );
        } else if is_rewound {
            tracing::warn!(before = ?sent, now = ?self.known(), "the history of etcd was rewound: every hold is lost");
        }
    }
}

/// The time until the history is rewound.
#[derive(Clone, Debug)]
pub(crate) struct Epoch {
    history: Arc<channel::Sender<History>>,
    rewinds: u64,
}

impl Epoch {
    pub(crate) fn is_over(&self) -> bool {
        self.history.borrow().rewinds != self.rewinds
    }

    /// Completes when the history was rewound.
    pub(crate) async fn over(&self) {
        let over = |history: &History| history.rewinds != self.rewinds;
        let _ = self.history.subscribe().wait_for(over).await;
    }

    /// Ends the epoch: something other than a revision has proved that the history was rewound.
    pub(crate) fn end(&self) {
        let ended = self.history.send_if_modified(|history| {
            let stands = history.rewinds == self.rewinds;
            if stands {
                history.rewind();
            }
            stands
        });
        if ended {
            tracing::warn!("the history of etcd was rewound, as the session's own keys show: every hold is lost");
        }
    }

    /// How often the history had been rewound when this began.
    pub(crate) fn rewinds(&self) -> u64 {
        self.rewinds
    }

    /// Records that a member has reached the revision of this header in this epoch. Returns the revision.
    pub(crate) fn reach(&self, header: Option<&ResponseHeader>) -> Revision {
        let (cluster, revision) = header.map_or((0, 0), |header| (header.cluster_id(), header.revision()));
        self.history.send_if_modified(|history| {
            history.reach(self.rewinds, cluster, revision);
            false
        });
        revision
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::ready;
    use std::sync::Mutex;

    use etcd_client::proto::{PbRangeRequest, PbRangeResponse, PbResponseHeader};
    use etcd_client::{Channel, Client};
    use tonic::{Request, Response, Status, server::Grpc};
    use tonic_prost::ProstCodec;
    use tower::service_fn;
    use tower::util::BoxCloneSyncService;

    use super::*;

    /// An etcd whose replies to reads have these revisions, one after the other.
    async fn replies(revisions: impl Into<VecDeque<i64>>) -> Kv {
        let revisions = Arc::new(Mutex::new(revisions.into()));
        let etcd = service_fn(move |request: http::Request<tonic::body::Body>| {
            let revisions = revisions.clone();
            let read = service_fn(move |_: Request<PbRangeRequest>| {
                let revision = revisions.lock().unwrap().pop_front().expect("no more reads");
                let header = Some(PbResponseHeader { revision, ..PbResponseHeader::default() });
                ready(Ok::<_, Status>(Response::new(PbRangeResponse { header, ..PbRangeResponse::default() })))
            });
            async move { Ok::<_, !>(Grpc::new(ProstCodec::default()).unary(read, request).await) }
        });
        let etcd = Channel::Custom(BoxCloneSyncService::new(tower::ServiceExt::map_err(etcd, |never| never)));
        Kv::new(Client::from_channel(etcd, None).await.unwrap().kv_client())
    }

    #[tokio::test]
    async fn a_read_from_the_past_is_repeated_before_it_proves_a_rewind() {
        let mut kv = replies([10, 9, 10, 9, 9]).await;
        let epoch = kv.epoch();
        for _ in 0..2 {
            let reply = kv.get("key", None).await.unwrap();
            assert_eq!((reply.header().unwrap().revision(), epoch.is_over()), (10, false));
        }
        kv.get("key", None).await.unwrap();
        assert!(epoch.is_over());
    }

    /// Otherwise whoever reads after a watch has started would miss what happened in between.
    #[tokio::test]
    async fn a_read_that_is_older_than_a_watch_is_repeated() {
        let mut kv = replies([10, 11, 12]).await;
        kv.get("key", None).await.unwrap();
        kv.epoch().reach(Some(&ResponseHeader(PbResponseHeader { revision: 12, ..PbResponseHeader::default() })));
        let reply = kv.get("key", None).await.unwrap();
        assert_eq!(reply.header().unwrap().revision(), 12);
    }

    #[tokio::test]
    async fn a_write_proves_a_rewind_without_being_repeated() {
        let etcd = crate::testing::FakeEtcd::new();
        let mut kv = Kv::new(etcd.client().await.unwrap().kv_client());
        let snapshot = etcd.revision();
        for _ in 0..5 {
            kv.put("key", "", None).await.unwrap();
        }
        let epoch = kv.epoch();
        etcd.rewind(snapshot);
        kv.txn(Txn::new().and_then([etcd_client::TxnOp::put("key", "", None)])).await.unwrap();
        assert_eq!(etcd.revision(), snapshot + 1);
        assert!(epoch.is_over());
    }
}
