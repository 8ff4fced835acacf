//! Warns of a slot that a shell or a template should have expanded. Such a job passes its first test, and is then
//! skipped with exit code 0.

use crate::output::Output;

/// How a substitution begins and ends.
const DELIMITERS: [(&str, &str); 4] = [("$(", ")"), ("${", "}"), ("`", "`"), ("{{", "}}")];

/// Has no `%`, which systemd and cron replace. Without `exec`, the shell of a pod would not pass SIGTERM on.
const CURE: &str = r#"sh -c 'exec tenure once JOB "$(date -u -I)" -- CMD'"#;

/// Ignores `--quiet`, because nothing else shows this mistake there.
pub(super) fn warn_if_unexpanded(job: &str, slot: &str, output: Output) {
    if looks_unexpanded(slot) {
        output.note(format_args!(
            "{job}: the slot '{slot}' looks unexpanded: no shell or template has replaced it. While it stays the \
             same, later runs are skipped. Let a shell compute it, for a daily job whose time is in UTC: {CURE}"
        ));
    }
}

fn looks_unexpanded(slot: &str) -> bool {
    let is_enclosed = |(begin, end)| slot.split_once(begin).is_some_and(|(_, rest)| rest.contains(end));
    let is_variable = |name: &str| name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    DELIMITERS.into_iter().any(is_enclosed) || slot.split('$').skip(1).any(is_variable)
}
