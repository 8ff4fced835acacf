//! The row `crash`: a leader with a lease directory is killed.

use super::{Case, FAILOVER_TTL, failover, micros};

/// The other libraries wait for the TTL, as in the row `failover`.
pub fn case() -> Case {
    Case {
        id: "crash".into(),
        row: "crash",
        title: format!("fail-over with a lease directory, TTL {FAILOVER_TTL} s"),
        tenure: format!("crash --ttl {FAILOVER_TTL}"),
        figures: vec![
            micros(
                "SIGKILL, with `tenure reap --follow` (peers: no more renewals)",
                "crash_sidecar|failover_orphan",
                "",
            ),
            micros("SIGKILL, with a restart at once (peers: no more renewals)", "crash_restart|failover_orphan", ""),
            micros("lock (floor: without a directory)", "lock_with", "lock_without"),
            micros("hand-off (floor: without a directory)", "handoff_with", "handoff_without"),
        ],
        ..failover()
    }
}
