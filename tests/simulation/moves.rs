//! Tells from the requests which connection a replica uses.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::figure::Figure;
use crate::member::Line;
use crate::world::{Millis, count, now, peak};

/// For each replica, the newest connection on which it has written, and since when.
static IN_USE: Mutex<BTreeMap<usize, (u64, Millis)>> = Mutex::new(BTreeMap::new());

/// When each replica has last renewed on that connection, or has moved there, unless it has dialled since.
static LAST_HEARD: Mutex<BTreeMap<usize, Millis>> = Mutex::new(BTreeMap::new());

pub(crate) fn note_write(line: Line) {
    let mut in_use = IN_USE.lock().unwrap();
    let (id, _) = *in_use.entry(line.replica).or_insert((line.id, now()));
    if id < line.id {
        in_use.insert(line.replica, (line.id, now()));
        LAST_HEARD.lock().unwrap().insert(line.replica, now());
        count(Figure::Moves);
    }
}

pub(crate) fn note_renewal(line: Line) {
    if is_left(line) {
        count(Figure::StrayRenewals);
    } else {
        LAST_HEARD.lock().unwrap().insert(line.replica, now());
    }
}

pub(crate) fn note_event(line: Line) {
    if is_left(line) {
        count(Figure::StrayEvents);
    }
}

pub(crate) fn note_dial(replica: usize) {
    if let Some(heard) = LAST_HEARD.lock().unwrap().remove(&replica) {
        peak(Figure::SilenceUntilDial, now() - heard);
    }
}

/// Returns whether the replica has moved from `line` more than a second ago.
fn is_left(line: Line) -> bool {
    IN_USE.lock().unwrap().get(&line.replica).is_some_and(|(id, since)| line.id < *id && since + 1_000 < now())
}
