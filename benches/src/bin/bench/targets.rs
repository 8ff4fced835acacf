//! The targets for the figures, and whether a run met them.
//!
//! Each target is a ratio within one run, a size or a count. An absolute time or rate would judge the machine and etcd.

use std::fmt;

use crate::contenders::{Contenders, FLOOR, GO, RING};
use crate::figure::{median, number, shown};
use crate::plan::{FAILOVER_TTL, OUTAGE, Work, comeback, crowd};
use crate::records::{Of, Records};
use Limit::{AtLeast, AtMost};
use Measure::{Largest, OverFew, OverFloor, OverGo, OverOwn, OverPeers, OverRing, PercentOf, Size, UnderPeers};

/// Crowds of 5,000 overload two cores, so they are only reported.
const CROWDS: &[&str] = &["crowd/mutex/2500", "crowd/election/2500", "crowd/semaphore/2500"];

/// Two measurements of the same code may differ by this factor.
const SAME: f64 = 1.05;

/// Where Tenure and etcd-client both wait for one commit, either can be ahead by this factor.
const ONE_COMMIT: f64 = 1.15;

const TARGETS: [Target; 23] = [
    Target {
        says: "uncontended lock and unlock, p50, × the same two requests",
        cases: &["uncontended"],
        measure: OverOwn("beside_cycle.p50_us", "same_cycle.p50_us"),
        limit: AtMost(1.15),
    },
    Target {
        says: "128 tasks on one session, hand-offs a second, × the best other etcd client",
        cases: &["inside/128"],
        measure: OverPeers("handoffs_s"),
        limit: AtLeast(8.0),
    },
    Target {
        says: "10,000 waiters on one session, bytes for each",
        cases: &["queue/10000/1"],
        measure: Size("client_bytes_per_waiter"),
        limit: AtMost(2_000.0),
    },
    Target {
        says: "10,000 waiters on one session drain, × deleting as many bare keys",
        cases: &["queue/10000/1"],
        measure: OverFloor("emptied_ms", "bare_deletes_ms"),
        limit: AtMost(2.0),
    },
    Target {
        says: "hand-off after 5 ms of work, p50, × the ring",
        cases: &["worked/2", "worked/32"],
        measure: OverRing("handoff.p50_us"),
        limit: AtMost(1.15),
    },
    Target {
        says: "slowest fail-over after SIGKILL, % of the TTL",
        cases: &["failover"],
        measure: PercentOf("failover_kill.max_us", FAILOVER_TTL as f64 * 1e6),
        // etcd looks for expired leases every 0.5 s, which is 10 % of this TTL.
        limit: AtMost(114.0),
    },
    Target {
        says: "slowest fail-over after SIGTERM, % of the TTL",
        cases: &["failover"],
        measure: PercentOf("failover_term.max_us", FAILOVER_TTL as f64 * 1e6),
        limit: AtMost(1.0),
    },
    Target {
        says: "fail-over after SIGKILL with `tenure reap --follow`, p50, × sooner than the best other etcd client",
        cases: &["crash"],
        measure: UnderPeers("crash_sidecar.p50_us", "failover_orphan.p50_us"),
        limit: AtLeast(100.0),
    },
    Target {
        says: "fail-over after SIGKILL with a restart at once, p50, × sooner than the best other etcd client",
        cases: &["crash"],
        measure: UnderPeers("crash_restart.p50_us", "failover_orphan.p50_us"),
        limit: AtLeast(30.0),
    },
    Target {
        says: "lock with a lease directory, p50, × without",
        cases: &["crash"],
        measure: OverOwn("lock_with.p50_us", "lock_without.p50_us"),
        limit: AtMost(SAME),
    },
    Target {
        says: "hand-off with a lease directory, p50, × without",
        cases: &["crash"],
        measure: OverOwn("handoff_with.p50_us", "handoff_without.p50_us"),
        limit: AtMost(SAME),
    },
    Target {
        says: "5,000 waiters have all had the lock after an outage, % of its length",
        cases: &["outage"],
        measure: PercentOf("emptied_ms", OUTAGE as f64 * 1e3),
        limit: AtMost(25.0),
    },
    Target {
        says: "mean hand-off of a lock or a leadership, × the best other etcd client",
        cases: &["handoff/2", "handoff/32", "handoff/128", "worked/2", "worked/32", "waited", "inside/128", "leader"],
        measure: OverPeers("handoff.mean_us|handover.mean_us"),
        limit: AtMost(ONE_COMMIT),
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
        limit: AtMost(ONE_COMMIT),
    },
    Target {
        says: "2,500 sessions ask at once, leases lost",
        cases: CROWDS,
        measure: Largest("lost_leases"),
        limit: AtMost(0.0),
    },
    Target {
        says: "etcd's CPU for an arrival among 2,500 sessions, × that among 250",
        cases: CROWDS,
        measure: OverFew("cost_arrival.per_op.etcd_cpu_us"),
        limit: AtMost(4.0),
    },
    Target {
        says: "2,500 sessions ask at once, leases that a bystander lost",
        cases: CROWDS,
        measure: Largest("bystander.lost_leases"),
        limit: AtMost(0.0),
    },
    Target {
        says: "2,500 sessions ask at once, 9 of 10 for 15 s at most, calls that end with an error",
        cases: &["crowd/impatient"],
        measure: Largest("failed_calls"),
        limit: AtMost(0.0),
    },
    Target {
        says: "256 tasks with a name each, locks a second, × the same two requests",
        cases: &["names/256"],
        measure: OverOwn("locks.locks_s", "bare.locks_s"),
        limit: AtLeast(2.0),
    },
    Target {
        says: "a fleet is back after etcd was away, × Go's time",
        cases: comeback::CASES,
        measure: OverGo("back_ms"),
        limit: AtMost(3.0),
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
    /// The median.
    Size(&'static str),
    /// The largest.
    Largest(&'static str),
    /// The largest, in percent of a time that the case sets. That time has the unit of the figure.
    PercentOf(&'static str, f64),
    /// Divided by another figure of the same program.
    OverOwn(&'static str, &'static str),
    /// The median, divided by that of the same case with few sessions.
    OverFew(&'static str),
    /// Divided by a figure of the floor in the same round.
    OverFloor(&'static str, &'static str),
    /// Divided by the ring's figure of the same round.
    OverRing(&'static str),
    /// Divided by the figure of the best other etcd client in the same round.
    OverPeers(&'static str),
    /// The median of a time, divided by Go's median. A round of Tenure that timed out counts as infinitely long.
    OverGo(&'static str),
    /// By which factor it is smaller than the second figure, of the best other etcd client in the same round.
    UnderPeers(&'static str, &'static str),
}

enum Limit {
    AtMost(f64),
    AtLeast(f64),
}

impl Target {
    fn needs(&self, case: &str) -> bool {
        let compared = |own| matches!(self.measure, OverFew(_)) && with_few(own) == case;
        self.cases.iter().any(|&own| own == case || compared(own))
    }

    fn figure(&self, records: &Records, contenders: &Contenders, of: Of<'_>) -> Option<f64> {
        let over = |contender, path| records.ratio((of, path), (Of { contender, ..of }, path));
        match self.measure {
            Size(path) => records.median(of, path),
            Largest(path) => records.largest(of, path),
            PercentOf(path, whole) => Some(100.0 * records.largest(of, path)? / whole),
            OverOwn(path, other) => records.ratio((of, path), (of, other)),
            OverFew(path) => {
                let few = records.median(Of { case: &with_few(of.case), ..of }, path)?;
                Some(records.median(of, path)? / few)
            }
            OverFloor(path, other) => records.ratio((of, path), (Of { contender: FLOOR, ..of }, other)),
            OverRing(path) => over(RING, path),
            OverPeers(path) => {
                let ratios = contenders.on_etcd().filter_map(|peer| over(peer, path));
                match self.limit {
                    AtMost(_) => ratios.reduce(f64::max),
                    AtLeast(_) => ratios.reduce(f64::min),
                }
            }
            OverGo(path) => {
                let go = records.median(Of { case: comeback::with_go(of.case), contender: GO, ..of }, path)?;
                let time = |answer| match number(answer, "time_outs") {
                    Some(1.0..) => Some(f64::INFINITY),
                    _ => number(answer, path),
                };
                Some(median(records.answers(of).filter_map(|(_, answer)| time(answer)))? / go)
            }
            UnderPeers(path, theirs) => {
                let ratio = |contender| records.ratio((Of { contender, ..of }, theirs), (of, path));
                contenders.on_etcd().filter_map(ratio).reduce(f64::min)
            }
        }
    }
}

/// `crowd/mutex/2500` becomes `crowd/mutex/250`.
fn with_few(case: &str) -> String {
    format!("{}{}", case.trim_end_matches(|c: char| c.is_ascii_digit()), crowd::BASELINE_SESSIONS)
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
        let targets: Vec<_> = TARGETS.iter().filter(|target| target.needs(&case.id)).collect();
        case.places.truncate(1);
        case.direct = None;
        if !targets.iter().any(|target| matches!(target.measure, OverFloor(..))) {
            case.floor = None;
        }
        if !targets.iter().any(|target| matches!(target.measure, OverRing(_))) {
            case.ring = None;
        }
        if targets.iter().any(|target| matches!(target.measure, OverPeers(_) | UnderPeers(..))) {
            // The least number whose median ignores a disturbed round.
            case.rounds = 3;
            case.peer_rounds = 3;
        } else if !targets.iter().any(|target| matches!(target.measure, OverGo(_))) {
            case.go = None;
            case.others = None;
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
