//! Runs many watches on one stream. It matches the responses to them, and leaves all decisions to its owner.
//!
//! 1. The owner chooses the ids. None is 0, and none is used twice on a stream.
//! 2. The owner sends a request only if there is [room](Multiplex::has_room). So sending never waits for etcd, and the
//!    owner goes on reading.

use std::collections::{HashSet, VecDeque};

use etcd_client::{Error, WatchOptions, WatchRequestSender, WatchResponse, WatchResponseStream};

use super::ids::Ids;
use crate::client::requests::Requests;
use crate::error::CallError;

pub(crate) struct Multiplex {
    sender: WatchRequestSender,
    responses: WatchResponseStream,
    ids: Ids,
    /// The watches that etcd has not answered for yet, in order.
    creating: VecDeque<i64>,
    /// By the ids of the server.
    cancelling: HashSet<i64>,
}

/// What a response says, and of which watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchReply {
    Created(i64),
    Refused(i64),
    Events(i64),
    /// Nobody has asked for that. The id is missing if the watch is not known.
    Cancelled(Option<i64>),
    /// It confirms a cancellation, or comes for a watch that is closed.
    Nothing,
}

impl Multiplex {
    /// A stream opens with its first watch.
    pub(crate) async fn open(
        requests: &Requests,
        id: i64,
        key: Vec<u8>,
        options: WatchOptions,
    ) -> Result<Self, CallError> {
        let mut client = requests.watch_client();
        let (sender, responses) = requests.call(client.watch(key, Some(options.with_watch_id(id)))).await?.split();
        Ok(Self { sender, responses, ids: Ids::default(), creating: VecDeque::from([id]), cancelling: HashSet::new() })
    }

    pub(crate) fn has_room(&self) -> bool {
        self.creating.len() + self.cancelling.len() < self.ids.unanswered()
    }

    /// Returns whether the server gives ids of its own, as `grpc-proxy` does. The first watch that it creates shows that.
    pub(crate) fn has_given_ids(&self) -> bool {
        matches!(self.ids, Ids::Given(..))
    }

    pub(crate) async fn create(&mut self, id: i64, key: Vec<u8>, options: WatchOptions) -> Result<(), Error> {
        self.creating.push_back(id);
        self.sender.watch(key, Some(options.with_watch_id(id))).await
    }

    pub(crate) async fn cancel(&mut self, id: i64) -> Result<(), Error> {
        let id = self.ids.close(id);
        self.cancelling.insert(id);
        self.sender.cancel(id).await
    }

    /// Returns the next response and what it says, or `None` at the end of the stream. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<(WatchReply, WatchResponse)>, Error> {
        let Some(response) = self.responses.message().await? else { return Ok(None) };
        let theirs = response.watch_id();
        let reply = if response.created() {
            self.answer_creation(&response)?
        } else if !response.canceled() {
            self.ids.ours(theirs).map_or(WatchReply::Nothing, WatchReply::Events)
        } else {
            let was_asked = self.cancelling.remove(&theirs);
            if was_asked { WatchReply::Nothing } else { WatchReply::Cancelled(self.ids.ours(theirs)) }
        };
        Ok(Some((reply, response)))
    }

    fn answer_creation(&mut self, response: &WatchResponse) -> Result<WatchReply, Error> {
        // Mostly the first one. A proxy may take our ids and answer in another order.
        let at = self.creating.iter().position(|id| *id == response.watch_id()).unwrap_or(0);
        let id = self.creating.remove(at).ok_or_else(|| Error::WatchError("a watch that nobody asked for".into()))?;
        if response.canceled() {
            // etcd does not answer when a watch is cancelled that does not exist.
            self.cancelling.remove(&id);
            return Ok(WatchReply::Refused(id));
        }
        self.ids.created(id, response.watch_id());
        Ok(WatchReply::Created(id))
    }
}
