//! Follows which partitions this replica should have. That is a task of its own, so that work which blocks its thread
//! is told of a move.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_util::sync::CancellationToken;

use super::partition::Wanted;
use super::view::{View, Views};
use crate::error::{Error, Result};
use crate::name::Name;
use crate::session::Core;

/// What one view adds to the share. It is one message, since the receiver polls all its work after each message, and
/// yields only when none is left.
type NewPartitions = Vec<(u32, Arc<Wanted>)>;

/// The partitions of this replica. Dropping it stops all of them, and the task.
pub(super) struct Share {
    new: UnboundedReceiver<Result<NewPartitions>>,
    given_up: UnboundedSender<u32>,
    _stop: tokio_util::sync::DropGuard,
}

struct ShareFollower {
    core: Arc<Core>,
    name: Arc<Name>,
    /// The number of the replica's key as a member.
    member: u64,
    count: u32,
    wanted: HashMap<u32, Arc<Wanted>>,
    new: UnboundedSender<Result<NewPartitions>>,
    stop: CancellationToken,
}

impl Share {
    pub(super) fn follow(core: &Arc<Core>, views: Views, member: u64, shutdown: &CancellationToken) -> Self {
        let stop = shutdown.child_token();
        let (tell, new) = unbounded_channel();
        let (given_up, heard) = unbounded_channel();
        let follower = ShareFollower {
            core: core.clone(),
            name: views.name().clone(),
            member,
            count: views.count(),
            wanted: HashMap::new(),
            new: tell,
            stop: stop.clone(),
        };
        core.spawn(follower.run(views, heard));
        Self { new, given_up, _stop: stop.drop_guard() }
    }

    /// Returns the next partitions that the replica should take. Returns `None` after the shutdown. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Result<NewPartitions>> {
        self.new.recv().await
    }

    /// The replica neither holds this partition nor waits for it any more. It may get it again.
    pub(super) fn give_up(&self, index: u32) {
        let _ = self.given_up.send(index);
    }
}

impl ShareFollower {
    async fn run(mut self, mut views: Views, mut given_up: UnboundedReceiver<u32>) {
        let error: Error = loop {
            let view = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                Some(index) = given_up.recv() => {
                    self.wanted.remove(&index);
                    // What was seen before does not tell whose it is now.
                    views.read_again();
                    continue;
                }
                view = views.next() => view,
            };
            let followed = view.and_then(|view| self.act_on(&view));
            if let Err(error) = followed {
                break error;
            }
        };
        let _ = self.new.send(Err(error));
    }

    fn act_on(&mut self, view: &View) -> Result<()> {
        // A member whose key is gone for a moment stays with what it has.
        let Some(me) = view.find((self.core.lease_id(), self.member)) else { return Ok(()) };
        view.check_count(self.count).map_err(|mismatch| mismatch.of(self.name.as_str()))?;
        let mut new = Vec::new();
        for (index, assigned) in (0..).zip(view.assigned()) {
            match self.wanted.get(&index) {
                None if assigned == Some(me) => {
                    let ours = Arc::new(Wanted { stop: self.stop.child_token(), holds: false.into() });
                    self.wanted.insert(index, ours.clone());
                    new.push((index, ours));
                }
                Some(ours) if assigned != Some(me) => {
                    let waits = !ours.holds.load(Ordering::Relaxed);
                    if waits || view.newest(index as usize).is_some_and(|newest| newest != me) {
                        ours.stop.cancel();
                    }
                }
                _ => {}
            }
        }
        if !new.is_empty() {
            let _ = self.new.send(Ok(new));
        }
        Ok(())
    }
}
