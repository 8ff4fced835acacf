//! Lets the watchers read once per TTL while no watch starts. A proxy can pass on everything but watches, and a waiter
//! would then keep its key without ever hearing of its turn.
//!
//! 1. It takes half a TTL without a watch. So an ordinary break of the stream costs no read.
//! 2. etcd must have acknowledged a renewal in that time, and the lease must be safe. So an etcd that is away or
//!    overloaded gets nothing more.

use tokio::time::sleep;

use crate::clock::Moment;
use crate::session::core::Core;

pub(super) async fn run(core: &Core) {
    loop {
        sleep(core.ttl / 2).await;
        let Some(earlier) = renewed_without_watch(core) else { continue };
        sleep(core.ttl / 2).await;
        if renewed_without_watch(core) > Some(earlier) {
            core.watches.tell_unwatched();
        }
    }
}

/// Returns when the last acknowledged renewal was sent, if only the watches fail.
fn renewed_without_watch(core: &Core) -> Option<Moment> {
    if !core.is_untroubled() || core.watches.has_started() {
        return None;
    }
    core.present_lease().map(|lease| lease.sent())
}
