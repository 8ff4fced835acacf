//! Refuses a slot that would pass a job's first test, and then be skipped with exit code 0, or run twice.

use std::time::{Duration, SystemTime};

use crate::failure::{Failure, USAGE};

/// How a substitution begins and ends.
const DELIMITERS: [(&str, &str); 4] = [("$(", ")"), ("${", "}"), ("`", "`"), ("{{", "}}")];

/// Has no `%`, which systemd and cron replace. Without `exec`, the shell of a pod would not pass SIGTERM on.
const CURE: &str = r#"sh -c 'exec tenure once JOB "$(date -u -I)" -- CMD'"#;

/// Returns how long the slot is remembered. Call it before any request: `--again` would forget the slot first.
pub(super) fn check_slot(job: &str, slot: &str, keep: Option<Duration>) -> Result<Duration, Failure> {
    if slot.is_empty() {
        return Err(Failure::new(USAGE, format_args!("{job}: the slot is empty")));
    }
    if looks_unexpanded(slot) {
        let reason = format!(
            "{job}: the slot '{slot}' looks unexpanded: no shell or template has replaced it, so later runs would be \
             skipped, also with --keep. Let a shell compute it, for a daily job whose time is in UTC: {CURE}"
        );
        return Err(Failure::new(USAGE, reason));
    }
    Ok(keep.map_or_else(|| tenure::default_keep(slot, "--keep", SystemTime::now()), Ok)?)
}

fn looks_unexpanded(slot: &str) -> bool {
    let is_enclosed = |(begin, end)| slot.split_once(begin).is_some_and(|(_, rest)| rest.contains(end));
    let is_variable = |name: &str| name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    DELIMITERS.into_iter().any(is_enclosed) || slot.split('$').skip(1).any(is_variable)
}
