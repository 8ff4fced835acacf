//! What a job knows of the hold under which it runs.

use std::fmt;
use std::time::Duration;

use super::held::Hold;
use crate::output::Output;

/// The hold under which a job runs.
#[derive(Clone, Copy)]
pub(crate) struct UnderHold<'a> {
    pub(crate) hold: &'a Hold,
    /// As granted.
    pub(crate) ttl: Duration,
    pub(crate) kill_after: Option<Duration>,
    pub(crate) is_quiet: bool,
    pub(crate) output: Output,
}

impl UnderHold<'_> {
    /// Prints a message about the hold.
    pub(super) fn note(&self, message: impl fmt::Display) {
        self.output.note(format_args!("{}: {message}", self.hold.name()));
    }
}
