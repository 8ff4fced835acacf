//! What a run counts and measures. Times are milliseconds.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Figure {
    /// The work of two holders has overlapped.
    TwoHolders,
    /// A holder had no larger token than the one before.
    TokenOrder,
    /// By how many microseconds a deadline lay behind the moment at which etcd could expire the lease.
    LateDeadline,
    /// Fenced writes that etcd has applied more than once.
    DoubledWrites,
    /// Fenced writes that etcd has applied outside of their hold.
    UnfencedWrites,
    /// Fenced writes whose caller was told the wrong outcome.
    MisreportedWrites,
    /// A watch of the user's has neither got a write, nor ended.
    MissedEvents,
    /// Calls that should wait, and have failed.
    GaveUp,
    /// By how much a call has exceeded its limit.
    OverLimit,
    NotRecovered,
    StaleObserver,
    LeftKeys,
    LeftLeases,
    LeftWatches,
    LeftConnections,
    LeftTasks,
    /// The longest time without a leader or holder while etcd serves.
    IdleInVain,
    NoLeader,
    NoHolder,
    /// The longest wait of a user's watch for an event while etcd serves.
    WatchLag,
    /// The longest time to open a session.
    Open,
    /// The longest time from a jeopardy or a loss until the session was safe again.
    Recovery,
    /// The time from the end of an outage until all sessions are safe and one leads, and stay so.
    Comeback,
    /// The time to proclaim a large value.
    Upload,
    Shutdown,
    Jeopardy,
    LeasesLost,
    TermsLost,
    FailedOpens,
    FailedReads,
    FailedTries,
    /// When the last steady call with a limit began that has failed.
    LastFailedTry,
    FailedWrites,
    /// Steady locks that have taken more than 250 ms with their release.
    SlowLocks,
    UserLeasesLost,
    /// Streams of the user's that were ended on a member that is well.
    WellStreamsEnded,
    IllStreamsEnded,
    /// Attempts to connect.
    Syns,
    /// Attempts that have got a connection.
    Dials,
    /// The most that were open at a time.
    Connections,
    /// How often the writes of a replica have changed to a newer connection.
    Moves,
    /// Renewals of a session on a connection that it has left more than a second ago.
    StrayRenewals,
    /// Events for its waiters and observers on such a connection.
    StrayEvents,
    /// The longest time from a renewal on the connection in use, or from the move there, until the next dial. It shows
    /// how soon a hang is noticed.
    SilenceUntilDial,
    Requests,
    /// Health checks count, too.
    RenewalStreams,
    /// Reads and writes that only check a member.
    Checks,
    Logins,
    /// Writes and logins that were sent again while etcd worked on them.
    Copies,
    /// The longest time that etcd was behind with its work.
    Backlog,
}
