//! The connections between clients and the server, and what can happen to them.
//!
//! A client behaves as one that was connected with [`connect_options`](crate::connect_options): a call takes 5 s at
//! most, and a stream over which nothing arrives breaks after 7 s, by HTTP/2's keep-alive.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use etcd_client::proto::{PbLeaseKeepAliveRequest, PbLeaseKeepAliveResponse, PbWatchRequest, PbWatchResponse};
use futures_util::TryStreamExt as _;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{sleep, sleep_until, timeout};
use tokio_stream::adapters::Chain;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Once, StreamExt, once};
use tonic::{Status, Streaming};

use super::faults::{Fault, LineId, Network};
use super::lease::{Renewal, Time};
use super::model::Model;
use super::server::Server;
use crate::error::unsent;

/// The time limit of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stream survives silence.
const SILENCE_LIMIT: Duration = Duration::from_secs(7);

/// One client's connection.
#[derive(Clone)]
pub(super) struct FakeLine {
    pub(super) id: LineId,
    pub(super) server: Arc<Server>,
}

/// The replies of a stream: the first one, and those to come.
pub(super) type Replies<T> = Chain<Once<Result<T, Status>>, UnboundedReceiverStream<Result<T, Status>>>;

/// A stream is open when its first reply arrives: etcd sends the headers with it.
async fn first_reply<T>(mut replies: UnboundedReceiver<Result<T, Status>>) -> Result<Replies<T>, Status> {
    match timeout(CALL_TIMEOUT, replies.recv()).await {
        Ok(Some(first)) => Ok(once(Ok(first?)).chain(UnboundedReceiverStream::new(replies))),
        Ok(None) => Err(broken()),
        Err(_) => Err(late()),
    }
}

fn late() -> Status {
    Status::cancelled("Timeout expired")
}

pub(super) fn broken() -> Status {
    Status::unknown("h2 protocol error: error reading a body from connection")
}

impl FakeLine {
    /// Sends a request, and waits for the reply.
    pub(super) async fn call<T>(
        &self,
        answer: impl FnOnce(&mut Model, Time) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let answered = async {
            self.travel().await;
            let instead = self.accept()?;
            let ends = self.server.network.borrow().ends;
            let reply = self.server.with(answer);
            self.travel().await;
            if self.server.network.borrow().ends != ends {
                return Err(broken());
            }
            instead.map_or(reply, Err)
        };
        timeout(CALL_TIMEOUT, answered).await.unwrap_or_else(|_| Err(late()))
    }

    /// A call reaches a server that runs, and meets the fault that waits for it. Returns what the client will get in
    /// place of the reply.
    fn accept(&self) -> Result<Option<Status>, Status> {
        if self.server.network.borrow().is_down {
            return Err(unsent(Status::unavailable("tcp connect error")));
        }
        self.server.calls.fetch_add(1, Relaxed);
        match self.server.next_fault() {
            Some(Fault::Refused(status)) => Err(status),
            Some(Fault::Unanswered(status)) => Ok(Some(status)),
            None => Ok(None),
        }
    }

    /// The way of one message. While the connection is cut it is sent again and again.
    async fn travel(&self) {
        let delay = self.server.delay();
        if !delay.is_zero() {
            sleep(delay).await;
        }
        self.carries().await;
    }

    async fn carries(&self) {
        if !self.server.network.borrow().carries(self.id) {
            let _ = self.server.network.subscribe().wait_for(|network| network.carries(self.id)).await;
        }
    }

    /// Completes when the connection is lost: because the server has ended, or because nothing arrived for long.
    async fn breaks(&self) {
        let mut network = self.server.network.subscribe();
        let ends = network.borrow().ends;
        let has_ended = |network: &Network| network.is_down || network.ends != ends;
        loop {
            let _ = network.wait_for(|network| has_ended(network) || !network.carries(self.id)).await;
            let heard =
                timeout(SILENCE_LIMIT, network.wait_for(|network| has_ended(network) || network.carries(self.id)));
            if heard.await.map_or(true, |network| network.is_ok_and(|network| has_ended(&network))) {
                return;
            }
        }
    }

    /// Answers the renewals of one stream, in order.
    pub(super) async fn keep_alive(
        self,
        requests: Streaming<PbLeaseKeepAliveRequest>,
    ) -> Result<Replies<PbLeaseKeepAliveResponse>, Status> {
        if let Some(instead) = self.accept()? {
            return Err(instead);
        }
        let (replies, stream) = unbounded_channel();
        tokio::spawn(async move {
            let round_trip = async |request: PbLeaseKeepAliveRequest| {
                self.travel().await;
                let reply = self.renew(request.id).await;
                self.travel().await;
                Ok(reply)
            };
            let answer = async {
                // A renewal does not wait for the answer to the one before.
                let mut answers = requests.map_ok(&round_trip).try_buffered(usize::MAX);
                while let Some(Ok(reply)) = answers.next().await {
                    let _ = replies.send(Ok(reply));
                }
            };
            tokio::select! {
                () = answer => {}
                () = replies.closed() => {}
                () = self.breaks() => {
                    let _ = replies.send(Err(broken()));
                }
            }
        });
        first_reply(stream).await
    }

    async fn renew(&self, id: i64) -> PbLeaseKeepAliveResponse {
        loop {
            let (renewal, header, now) = self.server.with(|model, now| {
                let header = model.header(model.store.revision);
                (model.renew(id, now), header, now)
            });
            match renewal {
                Renewal::Renewed { ttl } => return PbLeaseKeepAliveResponse { header, id, ttl },
                Renewal::NotFound => return PbLeaseKeepAliveResponse { header, id, ttl: 0 },
                Renewal::Pending(until) => sleep(until.saturating_sub(now)).await,
            }
        }
    }

    /// Serves the watches of one stream.
    pub(super) async fn watch(
        self,
        mut requests: Streaming<PbWatchRequest>,
    ) -> Result<Replies<PbWatchResponse>, Status> {
        if let Some(instead) = self.accept()? {
            return Err(instead);
        }

        let (replies, stream) = unbounded_channel();
        tokio::spawn(async move {
            let (id, mut arrivals) = self.server.open_stream();
            let hear = async {
                while let Ok(Some(request)) = requests.message().await {
                    self.travel().await;
                    if let Some(request) = request.request_union {
                        self.server.with(|model, now| model.watch(id, request, now));
                    }
                }
                // A client that has nothing more to ask may still listen.
                pending::<()>().await;
            };
            let tell = async {
                while let Some((at, reply)) = arrivals.recv().await {
                    sleep_until(at).await;
                    self.carries().await;
                    if reply.events.is_empty() || !self.server.network.borrow().loses_events {
                        let _ = replies.send(Ok(reply));
                    }
                }
            };

            tokio::select! {
                () = hear => {}
                () = tell => {}
                () = replies.closed() => {}
                () = self.breaks() => {
                    let _ = replies.send(Err(broken()));
                }
            }
            self.server.close_stream(id);
        });
        first_reply(stream).await
    }
}
