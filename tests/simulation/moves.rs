//! Tells from the requests which connection a replica uses.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::figure::Figure;
use crate::member::Line;
use crate::world::{Millis, count, now};

/// For each replica, the newest connection on which it has written, and since when.
static IN_USE: Mutex<BTreeMap<usize, (u64, Millis)>> = Mutex::new(BTreeMap::new());

pub(crate) fn note_write(line: Line) {
    let mut in_use = IN_USE.lock().unwrap();
    let (id, _) = *in_use.entry(line.replica).or_insert((line.id, now()));
    if id < line.id {
        in_use.insert(line.replica, (line.id, now()));
        count(Figure::Moves);
    }
}

pub(crate) fn note_renewal(line: Line) {
    if IN_USE.lock().unwrap().get(&line.replica).is_some_and(|(id, since)| line.id < *id && since + 1_000 < now()) {
        count(Figure::StrayRenewals);
    }
}
