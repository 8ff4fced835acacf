//! Which program measures what, with which arguments, and which figures are shown.

pub mod comeback;
mod crash;
pub mod crowd;
mod names;

use crate::comeback::Comeback;
use crate::contenders::{BASELINE, DIRECT, FLOOR, GO, RING, TENURE};
use crate::figure::{Figure, Unit};
use crate::place::Place;

pub const ROWS: [&str; 16] = [
    "uncontended",
    "kinds",
    "handoff",
    "worked",
    "waited",
    "inside",
    "spread",
    "impatient",
    "leader",
    "failover",
    "crash",
    "outage",
    "names",
    "queue",
    "crowd",
    comeback::ROW,
];

/// Waiters of the hand-offs between processes.
pub const BETWEEN: [usize; 4] = [2, 8, 32, 128];
/// Tasks of the hand-offs inside one process.
const INSIDE: [usize; 3] = [2, 128, 1000];
pub const QUEUED: [usize; 3] = [100, 1_000, 10_000];
/// Sessions, and the tasks of each, that contend for one lock.
const SESSIONS_BY_TASKS: [(usize, usize); 4] = [(64, 1), (32, 2), (8, 8), (8, 16)];
/// Sessions over which a queue is spread.
const SPREAD: [usize; 2] = [1, 32];
/// As many as can be queued up with Go's package in reasonable time.
const GO_QUEUED: usize = 5_000;
/// The TTL of a leader that is killed, in seconds.
pub const FAILOVER_TTL: u64 = 5;
/// How long etcd is frozen, in seconds.
pub const OUTAGE: u64 = 8;

/// One thing that everybody measures.
pub struct Case {
    pub id: String,
    pub row: &'static str,
    pub title: String,
    pub places: Vec<Place>,
    /// Subcommand and flags; `None` is left out.
    pub floor: Option<&'static str>,
    pub ring: Option<String>,
    tenure: String,
    /// Whether it is measured with direct hand-over, too.
    pub direct: Option<String>,
    pub go: Option<String>,
    /// Of all other peers.
    pub others: Option<String>,
    /// At most.
    pub rounds: usize,
    /// Of the peers, which are slow.
    pub peer_rounds: usize,
    /// On an etcd of its own for each, because its memory is looked at.
    pub fresh: bool,
    /// If set, the program only runs a fleet, and the benchmark itself measures.
    pub comeback: Option<Comeback>,
    pub figures: Vec<Figure>,
}

impl Case {
    pub fn arguments(&self, contender: &str) -> Option<&str> {
        match contender {
            FLOOR => self.floor,
            RING => self.ring.as_deref(),
            TENURE | BASELINE => Some(&self.tenure),
            DIRECT => self.direct.as_deref(),
            GO => self.go.as_deref(),
            _ => self.others.as_deref(),
        }
    }

    /// How often, at most.
    pub fn rounds_of(&self, contender: &str, place: Place) -> usize {
        match contender {
            _ if self.arguments(contender).is_none() || !self.places.contains(&place) => 0,
            FLOOR | RING | TENURE | BASELINE | DIRECT => self.rounds,
            _ if place == Place::ThreeMembers && contender != GO => 0,
            _ => self.peer_rounds,
        }
    }
}

pub struct Work {
    pub cases: Vec<Case>,
}

impl Work {
    pub fn case(&self, id: &str) -> Option<&Case> {
        self.cases.iter().find(|case| case.id == id)
    }

    pub fn needs_peers(&self) -> bool {
        self.cases.iter().any(|case| case.go.is_some() || case.others.is_some())
    }
}

pub fn work(only: &[String], fleet: u32) -> Work {
    let mut cases = vec![uncontended(), kinds()];
    cases.extend(BETWEEN.map(between));
    cases.extend(BETWEEN.map(worked));
    cases.extend(INSIDE.map(inside));
    cases.extend(SESSIONS_BY_TASKS.map(spread));
    cases.extend([impatient(), leader(), failover(), crash::case(), outage(), waited()]);
    cases.extend(names::cases());
    // The long ones last, so that what is missing when the time is over is one of them.
    cases.extend(QUEUED.into_iter().flat_map(queues));
    cases.extend(crowd::cases());
    if only.is_empty() {
        cases.push(comeback::sample(fleet));
    } else {
        cases.extend(comeback::cases(fleet));
    }
    cases.retain(|case| only.is_empty() || only.iter().any(|row| row == case.row));
    Work { cases }
}

const fn micros(label: &'static str, path: &'static str, floor: &'static str) -> Figure {
    Figure { label, path, floor, unit: Unit::Micros }
}

const fn figure(label: &'static str, path: &'static str, unit: Unit) -> Figure {
    Figure { label, path, floor: "", unit }
}

const ETCD_CPU: Figure = figure("etcd's CPU, µs each", "cost.per_op.etcd_cpu_us", Unit::Count);
const COMMITS: Figure = figure("etcd's commits, each", "cost.per_op.raft_proposals", Unit::Count);
const EVENTS: Figure = figure("watch events, each", "cost.per_op.watch_events", Unit::Count);
const READS: Figure = figure("reads, each", "cost.per_op.rpc_started.Range", Unit::Count);

/// What the hand-offs are compared with.
const EVENT: &str = "floor --n 300 --processes 2 --event-only";

fn uncontended() -> Case {
    let all = "uncontended --n 500 --warmup 100";
    Case {
        id: "uncontended".into(),
        row: "uncontended",
        title: "lock and unlock, uncontended".into(),
        places: Place::ALL.into(),
        floor: Some("floor --n 300"),
        ring: None,
        tenure: all.into(),
        direct: None,
        go: Some(all.into()),
        others: Some(all.into()),
        rounds: 7,
        peer_rounds: 3,
        fresh: false,
        comeback: None,
        figures: vec![
            micros("lock (floor: put)", "beside_lock|lock", "floor_put"),
            micros("unlock (floor: delete)", "beside_unlock|unlock", "floor_delete"),
            micros("cycle (floor: put and delete)", "beside_cycle|cycle", "floor_cycle"),
            micros("cycle (floor: the same transaction and delete)", "beside_cycle", "same_cycle"),
            micros("delete to its event, in the same process", "", "delete_to_event"),
            micros("linearizable range of one key", "", "get_linearizable_rtt"),
            micros("serializable range of one key", "", "get_serializable_rtt"),
            micros("put and range in a transaction with one condition", "", "txn_put_and_range_rtt"),
            COMMITS,
            ETCD_CPU,
        ],
    }
}

fn kinds() -> Case {
    Case {
        id: "kinds".into(),
        row: "kinds",
        title: "every kind, uncontended, beside the mutex".into(),
        places: vec![Place::Disk, Place::Memory],
        floor: None,
        ring: None,
        tenure: "kinds --n 60 --warmup 6 --clients 2".into(),
        direct: None,
        go: None,
        others: None,
        rounds: 3,
        peer_rounds: 0,
        fresh: false,
        comeback: None,
        figures: vec![
            micros("read and unlock (floor: a mutex)", "read", "mutex"),
            micros("write and unlock (floor: a mutex)", "write", "mutex"),
            micros("acquire and unlock (floor: a mutex)", "acquire", "mutex"),
            micros("re-entrant, first lock and unlock (floor: a mutex)", "reentrant", "mutex"),
            micros("re-entrant, locked again and unlocked", "reentrant_again", ""),
            micros("lock_all of 3 and unlock (floor: a mutex)", "lock_all", "mutex"),
            micros("campaign and resign (floor: a mutex)", "election", "mutex"),
            micros("request_revocation to its being heard", "request_revocation", ""),
            micros("transfer_to to the next term, one gives way", "transfer_to", ""),
        ],
    }
}

fn between(waiters: usize) -> Case {
    // About two seconds for the slowest.
    let (cycles, peer_cycles) = match waiters {
        0..8 => (600, 40),
        8..32 => (800, 160),
        32..128 => (1_000, 500),
        _ => (1_500, 1_000),
    };
    let all = format!("handoff --waiters {waiters} --clients {waiters}");
    let peers = format!("{all} --cycles {peer_cycles} --warmup {}", waiters.max(4));
    Case {
        id: format!("handoff/{waiters}"),
        row: "handoff",
        title: format!("hand-off between processes, {waiters} sessions"),
        places: Place::ALL.into(),
        floor: Some(EVENT),
        ring: Some(format!("{all} --ring --processes 2 --cycles {cycles}")),
        tenure: format!("{all} --processes 2 --cycles {cycles}"),
        direct: Some(format!("{all} --processes 2 --cycles {cycles} --direct")),
        go: Some(peers.clone()),
        others: Some(peers),
        rounds: 7,
        peer_rounds: 3,
        fresh: false,
        comeback: None,
        figures: vec![
            micros("hand-off (floor: delete to event)", "handoff", "delete_to_event"),
            figure("hand-offs", "handoffs_s", Unit::PerSecond),
            READS,
            EVENTS,
            ETCD_CPU,
        ],
    }
}

/// Everybody works for 5 ms under the lock, so that nobody is late for the next hand-off.
fn worked(waiters: usize) -> Case {
    let all = format!("handoff --waiters {waiters} --clients {waiters} --processes 2 --cycles 200 --hold 5ms");
    let cycles = (2 * waiters).clamp(20, 128);
    let peers =
        format!("handoff --waiters {waiters} --clients {waiters} --cycles {cycles} --warmup {waiters} --hold 5ms");
    Case {
        id: format!("worked/{waiters}"),
        row: "worked",
        title: format!("hand-off between processes after 5 ms of work, {waiters} sessions"),
        places: vec![Place::Disk, Place::Memory],
        floor: Some("floor --n 200 --pace 5ms --processes 2"),
        ring: Some(format!("{all} --ring")),
        tenure: all.clone(),
        direct: Some(format!("{all} --direct")),
        go: Some(peers.clone()),
        others: Some(peers),
        rounds: 5,
        peer_rounds: 1,
        fresh: false,
        comeback: None,
        figures: vec![
            micros("hand-off (floor: delete to event)", "handoff", "delete_to_event"),
            figure("mean, µs", "handoff.mean_us", Unit::Count),
            READS,
            EVENTS,
            ETCD_CPU,
        ],
    }
}

fn waited() -> Case {
    let all = "handoff --waiters 2 --clients 2 --cycles 20 --warmup 2 --hold 150ms";
    Case {
        id: "waited".into(),
        row: "waited",
        title: "hand-off between processes, after 150 ms".into(),
        places: vec![Place::Disk, Place::Memory],
        ring: None,
        floor: Some("floor --n 20 --pace 150ms --processes 2"),
        tenure: format!("{all} --processes 2"),
        direct: None,
        go: Some(all.into()),
        others: Some(all.into()),
        rounds: 3,
        peer_rounds: 1,
        fresh: false,
        comeback: None,
        figures: vec![micros("hand-off (floor: delete to event)", "handoff", "delete_to_event")],
    }
}

fn inside(tasks: usize) -> Case {
    let peers = format!("handoff --waiters {tasks} --clients 1 --cycles {}", if tasks < 8 { 40 } else { 1_000 });
    let warmup = tasks.max(10);
    Case {
        id: format!("inside/{tasks}"),
        row: "inside",
        title: format!("hand-off inside one process, {tasks} tasks"),
        places: vec![Place::Disk, Place::Memory],
        floor: (tasks == 128).then_some("keys"),
        ring: None,
        tenure: format!("handoff --waiters {tasks} --sessions 1 --clients 1 --cycles {}", 2_000.max(4 * tasks)),
        direct: None,
        go: Some(format!("{peers} --warmup {warmup}")),
        others: (tasks < 1_000).then(|| format!("{peers} --warmup {warmup}")),
        rounds: 5,
        peer_rounds: 1,
        fresh: false,
        comeback: None,
        figures: vec![
            micros("hand-off", "handoff", ""),
            Figure { floor: "keys_s", ..figure("hand-offs", "handoffs_s", Unit::PerSecond) },
            READS,
            ETCD_CPU,
        ],
    }
}

/// All in one process, so that nothing differs but the sessions.
fn spread((sessions, tasks): (usize, usize)) -> Case {
    let waiters = sessions * tasks;
    Case {
        id: format!("spread/{sessions}x{tasks}"),
        row: "spread",
        title: format!(
            "hand-off between {sessions} sessions with {tasks} task{} each",
            if tasks == 1 { "" } else { "s" }
        ),
        places: vec![Place::Disk, Place::Memory],
        floor: None,
        ring: None,
        tenure: format!("handoff --waiters {waiters} --sessions {sessions} --clients {sessions} --cycles 1500"),
        direct: None,
        go: None,
        others: None,
        rounds: 5,
        peer_rounds: 0,
        fresh: false,
        comeback: None,
        figures: vec![
            micros("hand-off", "handoff", ""),
            figure("hand-offs", "handoffs_s", Unit::PerSecond),
            READS,
            EVENTS,
            ETCD_CPU,
        ],
    }
}

fn impatient() -> Case {
    Case {
        id: "impatient".into(),
        row: "impatient",
        title: "64 tasks that wait up to 60 ms for one lock".into(),
        places: vec![Place::Disk, Place::Memory],
        floor: None,
        ring: None,
        tenure: "impatient --waiters 64 --sessions 8 --clients 8".into(),
        direct: None,
        // Two tasks on one session of Go's would both hold.
        go: Some("impatient --waiters 64 --clients 8".into()),
        others: None,
        rounds: 3,
        peer_rounds: 3,
        fresh: false,
        comeback: None,
        figures: vec![
            figure("holds", "grants_s", Unit::PerSecond),
            figure("tries", "tries_s", Unit::PerSecond),
            figure("CPU of client and etcd, µs a try", "cpu_us_per_try", Unit::Count),
        ],
    }
}

fn leader() -> Case {
    let peers = "election --n 60 --warmup 6 --clients 4 --failovers 0";
    Case {
        id: "leader".into(),
        row: "leader",
        title: "leader hand-off by resign, 3 candidates".into(),
        places: Place::ALL.into(),
        floor: Some(EVENT),
        ring: None,
        tenure: "election --n 300 --clients 4 --processes 2 --failovers 0".into(),
        direct: None,
        go: Some(peers.into()),
        others: Some(peers.into()),
        rounds: 5,
        peer_rounds: 2,
        fresh: false,
        comeback: None,
        figures: vec![
            micros("hand-off (floor: delete to event)", "handover", "delete_to_event"),
            micros("resign to what an observer sees", "observer_since_resign", "delete_to_event"),
            figure("hand-offs", "handovers_s", Unit::PerSecond),
        ],
    }
}

fn failover() -> Case {
    let peers = format!("election --n 2 --warmup 1 --failovers 8 --failover-ttl {FAILOVER_TTL}");
    Case {
        id: "failover".into(),
        row: "failover",
        title: format!("fail-over, 8 leaders, TTL {FAILOVER_TTL} s"),
        places: vec![Place::Memory],
        floor: None,
        ring: None,
        tenure: format!("election --n 0 --failovers 8 --failover-ttl {FAILOVER_TTL}"),
        direct: None,
        go: Some(peers.clone()),
        others: Some(peers),
        rounds: 1,
        peer_rounds: 1,
        fresh: false,
        comeback: None,
        figures: vec![
            figure("SIGKILL (peers: no more renewals)", "failover_kill|failover_orphan", Unit::Seconds),
            figure(
                "the same, as an observer sees it",
                "failover_kill_observer|failover_orphan_observer",
                Unit::Seconds,
            ),
            micros("SIGTERM to all at once (peers: each closes its session)", "failover_term|failover_close", ""),
        ],
    }
}

/// The outage is long enough for the client to give up its connection, and short enough for the lease.
fn outage() -> Case {
    Case {
        id: "outage".into(),
        row: "outage",
        title: format!("5,000 waiters on one session, after etcd was frozen for {OUTAGE} s"),
        places: vec![Place::Memory],
        floor: None,
        ring: None,
        tenure: format!("queue --waiters 5000 --ttl 12 --outage {}ms", OUTAGE * 1_000),
        direct: None,
        go: None,
        others: None,
        rounds: 1,
        peer_rounds: 0,
        fresh: true,
        comeback: None,
        figures: vec![figure("until all have had the lock, ms", "emptied_ms", Unit::Millis)],
    }
}

fn queues(waiters: usize) -> impl Iterator<Item = Case> {
    SPREAD.into_iter().map(move |sessions| {
        let alone = sessions == 1;
        let peers = |waiters: usize| format!("queue --waiters {waiters} --clients {sessions} --join 64");
        Case {
            id: format!("queue/{waiters}/{sessions}"),
            row: "queue",
            title: format!("{waiters} waiters on {sessions} session{}", if alone { "" } else { "s" }),
            places: vec![Place::Memory],
            floor: (alone && waiters == 10_000).then_some("keys"),
            ring: None,
            tenure: format!("queue --waiters {waiters} --sessions {sessions} --clients {sessions}"),
            direct: None,
            go: alone.then(|| peers(waiters.min(GO_QUEUED))),
            others: (alone && waiters == 1_000).then(|| peers(waiters)),
            rounds: 3,
            peer_rounds: 1,
            fresh: true,
            comeback: None,
            figures: vec![
                figure("queue up, ms", "enqueue_watching_ms|enqueue_keys_ms", Unit::Millis),
                Figure { floor: "bare_deletes_ms", ..figure("drain, ms", "emptied_ms|drain_ms", Unit::Millis) },
                micros("hand-off, in the first half", "drain_gap_first_half|drain_gap", ""),
                figure("client memory, bytes a waiter", "client_bytes_per_waiter", Unit::Bytes),
                figure("etcd memory, bytes a waiter", "etcd_bytes_per_waiter", Unit::Bytes),
                figure("etcd's CPU to queue up, µs each", "cost_enqueue.per_op.etcd_cpu_us", Unit::Count),
                figure("etcd's CPU to drain, µs each", "cost_drain.per_op.etcd_cpu_us", Unit::Count),
            ],
        }
    })
}
