//! The row `names`: tasks of one session lock a new name each time.

use super::{Case, figure, micros};
use crate::figure::{Figure, Unit};
use crate::place::Place;

pub fn cases() -> [Case; 3] {
    [1, 16, 256].map(case)
}

fn case(tasks: usize) -> Case {
    Case {
        id: format!("names/{tasks}"),
        row: "names",
        title: format!("a name for each lock, {tasks} task{} on one session", if tasks == 1 { "" } else { "s" }),
        places: vec![Place::Memory, Place::Disk],
        floor: None,
        ring: None,
        tenure: format!("names --tasks {tasks}"),
        direct: None,
        go: None,
        others: None,
        rounds: 3,
        peer_rounds: 0,
        // Its many revisions would slow down what is measured next.
        fresh: true,
        comeback: None,
        figures: vec![
            Figure {
                floor: "bare.locks_s",
                ..figure("locks (floor: the same transaction and delete)", "locks.locks_s", Unit::PerSecond)
            },
            figure("× the floor", "ratio", Unit::Count),
            micros("until the lock is held", "locks.wait", "bare.wait"),
            Figure { floor: "bare.etcd_cpu_us", ..figure("etcd's CPU, µs each", "locks.etcd_cpu_us", Unit::Count) },
            Figure { floor: "bare.kv_requests", ..figure("KV requests, each", "locks.kv_requests", Unit::Count) },
        ],
    }
}
