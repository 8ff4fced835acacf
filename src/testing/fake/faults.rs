//! What can go wrong: the state of the network and of the server, and what befalls single calls.

use std::collections::BTreeSet;

use tonic::Status;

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
}

/// What befalls the next call.
#[derive(Debug)]
pub(super) enum Fault {
    /// It is refused, without effect.
    Refused(Status),
    /// It takes effect, and the client gets this in place of the reply.
    Unanswered(Status),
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
