//! Writes to standard error, without waiting long for a reader that has stalled.
//!
//! A thread writes the lines. The caller waits for it, so that they are in order with the output of the command, and
//! are written before this process stops or ends. If one line takes too long, later ones are queued and nobody waits
//! for them.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// How long the holder of a lock waits for one line of its output.
pub(crate) const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// How many lines can wait. Further ones are dropped.
const MAX_PENDING_LINES: usize = 10_000;

/// The lines that are not written completely. While there is one, a thread is writing.
static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());
static ALL_WRITTEN: Condvar = Condvar::new();

pub(crate) fn print(line: String) {
    let mut waiting = lines();
    let is_stalled = !waiting.is_empty();
    if waiting.len() < MAX_PENDING_LINES {
        waiting.push_back(line);
    }
    drop(waiting);
    if is_stalled {
        return;
    }
    // The thread inherits the blocked signals of this one, and so can write to a terminal that is lent to the command.
    if thread::Builder::new().name("stderr".into()).spawn(write_all).is_err() {
        write_all();
    }
    drop(ALL_WRITTEN.wait_timeout_while(lines(), OUTPUT_TIMEOUT, |waiting| !waiting.is_empty()));
}

fn write_all() {
    let mut waiting = lines();
    while let Some(line) = waiting.front().cloned() {
        drop(waiting);
        // Nowhere is left to say that this failed.
        let _ = io::stderr().write_all(line.as_bytes());
        waiting = lines();
        waiting.pop_front();
    }
    ALL_WRITTEN.notify_all();
}

fn lines() -> MutexGuard<'static, VecDeque<String>> {
    LINES.lock().unwrap_or_else(PoisonError::into_inner)
}
