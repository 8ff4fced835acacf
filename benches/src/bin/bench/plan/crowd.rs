//! The row `crowd`: many sessions ask for one lock at the same moment.

use super::{Case, figure, micros};
use crate::figure::Unit;
use crate::place::Place;

/// The number of sessions with which the larger ones are compared.
pub const BASELINE_SESSIONS: usize = 250;

pub fn cases() -> Vec<Case> {
    let mut cases = Vec::from([BASELINE_SESSIONS, 2_500, 5_000].map(|sessions| at_once("mutex", sessions)));
    cases.extend([BASELINE_SESSIONS, 2_500, 5_000].map(|sessions| at_once("election", sessions)));
    cases.extend([BASELINE_SESSIONS, 2_500, 5_000].map(|sessions| at_once("semaphore", sessions)));
    cases.push(impatient());
    cases
}

fn at_once(kind: &str, sessions: usize) -> Case {
    let handoffs = if kind == "mutex" { 200 } else { 0 };
    Case {
        id: format!("crowd/{kind}/{sessions}"),
        row: "crowd",
        title: format!("{sessions} sessions ask for one {kind} at once, TTL 10 s"),
        places: vec![Place::Memory],
        floor: None,
        ring: None,
        tenure: format!("arrivals --kind {kind} --n {sessions} --ttl 10 --handoffs {handoffs}"),
        direct: None,
        go: None,
        others: None,
        // A few sessions are quick to measure, and their figures vary most.
        rounds: if sessions == BASELINE_SESSIONS { 3 } else { 1 },
        peer_rounds: 0,
        fresh: true,
        comeback: None,
        figures: vec![
            figure("until all stand in the queue and etcd is calm, ms", "calm_ms", Unit::Millis),
            figure("leases lost", "lost_leases", Unit::Count),
            figure("etcd's CPU for an arrival, µs", "cost_arrival.per_op.etcd_cpu_us", Unit::Count),
            figure("KV requests for an arrival", "kv_requests_each", Unit::Count),
            figure("calls that end with an error", "failed_calls", Unit::Count),
            figure("leases that a bystander lost", "bystander.lost_leases", Unit::Count),
            micros("the bystander's lock and unlock", "bystander.cycle", ""),
            micros("hand-off, of the first 200", "handoff", ""),
            figure("etcd's CPU for a hand-off, µs", "cost_handoff.per_op.etcd_cpu_us", Unit::Count),
        ],
    }
}

fn impatient() -> Case {
    Case {
        id: "crowd/impatient".into(),
        title: "2500 sessions ask for one mutex at once, and 9 of 10 give up after 15 s".into(),
        tenure: "arrivals --kind mutex --n 2500 --ttl 10 --handoffs 0 --try-for 15s".into(),
        ..at_once("mutex", 2_500)
    }
}
