//! The first reply of a renewal stream. etcd-client reads it, and hides the TTL that it states. If the stream goes
//! through this crate's own channel, the reply passes here, in the task that opens the stream.

use std::cell::Cell;
use std::future::pending;
use std::sync::Arc;

use etcd_client::proto::PbLeaseKeepAliveResponse;
use prost::Message as _;
use tokio_util::sync::CancellationToken;

use crate::transport::failover::health::LinkHealth;

tokio::task_local! {
    static FIRST_REPLY: Cell<FirstReply>;
}

/// What the channel has seen of a new renewal stream.
#[derive(Default)]
pub(crate) struct FirstReply {
    pub(crate) reply: Option<PbLeaseKeepAliveResponse>,
    link: Option<Arc<LinkHealth>>,
    outdated: CancellationToken,
}

impl FirstReply {
    /// Completes when another stream has to follow the session to a new connection. On another channel, it never does.
    pub(crate) async fn until_moved(self, lease: i64) {
        let Some(link) = self.link else { return pending().await };
        link.followers.until_renewals_move(lease, &self.outdated, &link.facts).await;
    }
}

/// Awaits `opening`, which opens a renewal stream. Also returns the first reply, if it was seen.
pub(crate) async fn with_first_reply<F: Future>(opening: F) -> (F::Output, FirstReply) {
    let opening = async {
        let opened = opening.await;
        (opened, FIRST_REPLY.with(Cell::take))
    };
    FIRST_REPLY.scope(Cell::default(), opening).await
}

/// Keeps the reply at the beginning of a response, if somebody waits for it. Returns the token that tells this stream of
/// a past term.
pub(crate) fn note(data: &[u8], link: &Arc<LinkHealth>) -> CancellationToken {
    let outdated = CancellationToken::new();
    let seen = FirstReply { reply: decode(data), link: Some(link.clone()), outdated: outdated.clone() };
    let _ = FIRST_REPLY.try_with(|first| first.set(seen));
    outdated
}

/// Returns the reply if it is complete.
fn decode(data: &[u8]) -> Option<PbLeaseKeepAliveResponse> {
    // One byte says "not compressed", four have the length.
    let (&[0, a, b, c, d], rest) = data.split_first_chunk()? else { return None };
    let message = rest.get(..u32::from_be_bytes([a, b, c, d]) as usize)?;
    PbLeaseKeepAliveResponse::decode(message).ok()
}
