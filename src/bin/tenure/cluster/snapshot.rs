//! What one read of etcd has found.

use super::jobs::Jobs;
use super::queues::Queue;
use super::sessions::Sessions;

/// All queues at a revision, or later.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) revision: i64,
    /// In the order of their names. Some are empty.
    pub(crate) queues: Vec<Queue>,
    pub(crate) sessions: Sessions,
    pub(crate) jobs: Jobs,
}
