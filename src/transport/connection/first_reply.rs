//! The first reply of a renewal stream. etcd-client reads it, and hides the TTL that it states. If the stream goes
//! through this crate's own channel, the reply passes here, in the task that opens the stream.

use std::cell::Cell;

use etcd_client::proto::PbLeaseKeepAliveResponse;
use prost::Message as _;

tokio::task_local! {
    static FIRST_REPLY: Cell<Option<PbLeaseKeepAliveResponse>>;
}

/// Awaits `opening`, which opens a renewal stream. Also returns the first reply, if it was seen.
pub(crate) async fn with_first_reply<F: Future>(opening: F) -> (F::Output, Option<PbLeaseKeepAliveResponse>) {
    let opening = async {
        let opened = opening.await;
        (opened, FIRST_REPLY.with(Cell::take))
    };
    FIRST_REPLY.scope(Cell::new(None), opening).await
}

/// Keeps the reply at the beginning of a response, if it is complete and somebody waits for it.
pub(crate) fn note(data: &[u8]) {
    // One byte says "not compressed", four have the length.
    let Some((&[0, a, b, c, d], rest)) = data.split_first_chunk() else { return };
    let Some(message) = rest.get(..u32::from_be_bytes([a, b, c, d]) as usize) else { return };
    let _ = FIRST_REPLY.try_with(|first| first.set(PbLeaseKeepAliveResponse::decode(message).ok()));
}
