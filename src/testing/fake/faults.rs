//! What can go wrong: the state of the network and of the server, and what befalls single calls.

use std::collections::BTreeSet;

use tonic::Status;

use crate::error::{CallError, Verdict, unsent};

/// The number of a client's connection.
pub(super) type LineId = u64;

/// What arrives, and whether anybody listens.
#[derive(Debug, Default)]
pub(super) struct Network {
    /// The server does nothing, and keeps its connections.
    pub(super) is_frozen: bool,
    /// The server does not run.
    pub(super) is_down: bool,
    /// How often the server has ended.
    pub(super) ends: u64,
    /// Whose messages get lost.
    pub(super) cut: BTreeSet<LineId>,
    pub(super) lines: LineId,
    /// A request goes on if its future is dropped.
    pub(super) keeps_dropped: bool,
    /// Watches tell of no event, and otherwise work.
    pub(super) loses_events: bool,
}

/// What befalls the next call.
#[derive(Debug)]
pub(super) enum Fault {
    /// It is refused, without effect.
    Refused(Status),
    /// It takes effect, and the client gets this in place of the reply.
    Unanswered(Status),
}

impl Fault {
    /// A client takes only etcd's own texts as proof that a request had no effect. So a final refusal with another text
    /// comes from the client's side of the connection, which is proof, too.
    pub(super) fn refusal(status: Status) -> Self {
        let seen = CallError::Etcd(status.clone().into());
        let lacks_proof =
            matches!(seen.verdict(), Verdict::Never | Verdict::Reauthenticate) && !seen.is_without_effect();
        Self::Refused(if lacks_proof { unsent(status) } else { status })
    }
}

impl Network {
    /// Whether the server does anything, such as letting leases expire.
    pub(super) fn server_runs(&self) -> bool {
        !self.is_frozen && !self.is_down
    }

    pub(super) fn carries(&self, line: LineId) -> bool {
        !self.is_frozen && !self.cut.contains(&line)
    }
}
