//! How long opening a session can go on after its limit. The command includes this file, since it waits for that time.

use std::time::Duration;

/// The last try of a step begins at the limit, and has this much time.
pub(crate) const OVERTIME: Duration = Duration::from_millis(400);
