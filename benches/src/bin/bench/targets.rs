//! The targets for the figures, and whether a run met them.

use std::fmt;

use crate::contenders::{Contenders, RING};
use crate::figure::shown;
use crate::plan::{FAILOVER_TTL, Work};
use crate::records::{Of, Records};
use Limit::{AtLeast, AtMost};
use Measure::{Largest, Median, OverOwn, OverPeers, OverRing};

const TARGETS: [Target; 13] = [
    Target {
        says: "uncontended lock and unlock, p50, × the same two requests",
        cases: &["uncontended"],
        measure: OverOwn("beside_cycle.p50_us", "same_cycle.p50_us"),
        limit: AtMost(1.05),
    },
    Target {
        says: "128 tasks on one session, hand-offs a second",
        cases: &["inside/128"],
        measure: Median("handoffs_s"),
        limit: AtLeast(9_000.0),
    },
    Target {
        says: "10,000 waiters on one session, bytes for each",
        cases: &["queue/10000/1"],
        measure: Median("client_bytes_per_waiter"),
        limit: AtMost(1_900.0),
    },
    Target {
        says: "10,000 waiters on one session drain, ms",
        cases: &["queue/10000/1"],
        measure: Median("emptied_ms"),
        limit: AtMost(150.0),
    },
    Target {
        says: "hand-off after 5 ms of work, p50, × the ring",
        cases: &["worked/2", "worked/32"],
        measure: OverRing("handoff.p50_us"),
        limit: AtMost(1.15),
    },
    Target {
        says: "slowest fail-over after SIGKILL, µs",
        cases: &["failover"],
        measure: Largest("failover_kill.max_us"),
        // etcd looks for expired leases every 0.5 s.
        limit: AtMost((FAILOVER_TTL as f64 + 0.7) * 1e6),
    },
    Target {
        says: "slowest fail-over after SIGTERM, µs",
        cases: &["failover"],
        measure: Largest("failover_term.max_us"),
        limit: AtMost(50_000.0),
    },
    Target {
        says: "5,000 waiters have all had the lock after an outage, ms",
        cases: &["outage"],
        measure: Largest("emptied_ms"),
        limit: AtMost(2_000.0),
    },
    Target {
        says: "mean hand-off of a lock or a leadership, × the best other etcd client",
        cases: &["handoff/2", "handoff/32", "handoff/128", "worked/2", "worked/32", "waited", "inside/128", "leader"],
        measure: OverPeers("handoff.mean_us|handover.mean_us"),
        limit: AtMost(1.0),
    },
    Target {
        says: "holds a second of impatient tasks, × the best other etcd client",
        cases: &["impatient"],
        measure: OverPeers("grants_s"),
        limit: AtLeast(1.0),
    },
    Target {
        says: "1,000 waiters queue up, × the best other etcd client",
        cases: &["queue/1000/1"],
        measure: OverPeers("enqueue_keys_ms"),
        limit: AtMost(1.0),
    },
    Target {
        says: "1,000 waiters drain, × the best other etcd client",
        cases: &["queue/1000/1"],
        measure: OverPeers("emptied_ms|drain_ms"),
        limit: AtMost(1.0),
    },
    Target {
        says: "etcd's CPU for a hand-off, × the best other etcd client",
        cases: &["handoff/32", "handoff/128"],
        measure: OverPeers("cost.per_op.etcd_cpu_us"),
        limit: AtMost(1.0),
    },
];

struct Target {
    says: &'static str,
    /// The target holds for each of them, at the first of its places.
    cases: &'static [&'static str],
    measure: Measure,
    limit: Limit,
}

/// How the figures of all rounds become one.
enum Measure {
    Median(&'static str),
    Largest(&'static str),
    /// Divided by another figure of the same program.
    OverOwn(&'static str, &'static str),
    /// Divided by the ring's figure of the same round.
    OverRing(&'static str),
    /// Divided by the figure of the best other etcd client in the same round.
    OverPeers(&'static str),
}

enum Limit {
    AtMost(f64),
    AtLeast(f64),
}

impl Target {
    fn figure(&self, records: &Records, contenders: &Contenders, of: Of<'_>) -> Option<f64> {
        let over = |contender, path| records.ratio((of, path), (Of { contender, ..of }, path));
        match self.measure {
            Median(path) => records.median(of, path),
            Largest(path) => records.largest(of, path),
            OverOwn(path, other) => records.ratio((of, path), (of, other)),
            OverRing(path) => over(RING, path),
            OverPeers(path) => {
                let ratios = contenders.on_etcd().filter_map(|peer| over(peer, path));
                match self.limit {
                    AtMost(_) => ratios.reduce(f64::max),
                    AtLeast(_) => ratios.reduce(f64::min),
                }
            }
        }
    }
}

/// A target, and the figure of each of its cases.
pub struct Verdict {
    target: &'static Target,
    figures: Vec<(String, Option<f64>)>,
}

impl Verdict {
    /// What was not measured is missed.
    pub fn missed(&self) -> bool {
        let meets = |figure| match self.target.limit {
            AtMost(limit) => figure <= limit,
            AtLeast(limit) => figure >= limit,
        };
        !self.figures.iter().all(|(_, figure)| figure.is_some_and(meets))
    }
}

/// A row of a table.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = match self.target.limit {
            AtMost(limit) => format!("≤ {}", shown(limit)),
            AtLeast(limit) => format!("≥ {}", shown(limit)),
        };
        let figures = self.figures.iter().map(|(case, figure)| {
            let figure = figure.map_or("not measured".into(), shown);
            if self.target.cases.len() > 1 { format!("{case}: {figure}") } else { figure }
        });
        let outcome = if self.missed() { "**missed**" } else { "met" };
        write!(f, "| {} | {limit} | {} | {outcome} |", self.target.says, figures.collect::<Vec<_>>().join("; "))
    }
}

/// Removes from `work` what no target needs.
pub fn narrow(work: &mut Work) {
    work.cases.retain_mut(|case| {
        let targets: Vec<_> = TARGETS.iter().filter(|target| target.cases.contains(&&*case.id)).collect();
        case.places.truncate(1);
        (case.floor, case.direct) = (None, None);
        if !targets.iter().any(|target| matches!(target.measure, OverRing(_))) {
            case.ring = None;
        }
        if targets.iter().any(|target| matches!(target.measure, OverPeers(_))) {
            // The least number whose median ignores a disturbed round.
            (case.rounds, case.peer_rounds) = (3, 3);
        } else {
            (case.go, case.others) = (None, None);
        }
        !targets.is_empty()
    });
}

/// Judges `contender` by all targets that have a case in `work`.
pub fn judge(records: &Records, work: &Work, contenders: &Contenders, contender: &str) -> Vec<Verdict> {
    let verdicts = TARGETS.iter().map(|target| {
        let figures = target.cases.iter().filter_map(|id| work.case(id)).map(|case| {
            let of = Of { case: &case.id, place: case.places[0], contender };
            (case.id.clone(), target.figure(records, contenders, of))
        });
        Verdict { target, figures: figures.collect() }
    });
    verdicts.filter(|verdict| !verdict.figures.is_empty()).collect()
}
