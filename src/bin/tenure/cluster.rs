//! Reads what stands in etcd, for the subcommands that show it.
//!
//! | file | question |
//! |---|---|
//! | [`reader`] | Which requests are sent? |
//! | [`queues`] | Which keys form a queue, and who holds? |
//! | [`shell`] | How is a name or a command written for a shell? |
//! | [`sessions`] | Who owns a lease, and which priority has a candidate? |
//! | [`namespaces`] | Which namespaces can a name belong to? |
//! | [`pools`] | Which queues form a pool of numbers? |
//! | [`jobs`] | What became of a job? |
//! | [`partitions`] | Who is in a group, and who has which partition? |
//! | [`live`] | How do `top` and `serve` keep all of that up to date? |

pub(crate) mod jobs;
pub(crate) mod live;
pub(crate) mod namespaces;
pub(crate) mod partitions;
pub(crate) mod pools;
pub(crate) mod queues;
pub(crate) mod reader;
pub(crate) mod sessions;
pub(crate) mod shell;
pub(crate) mod snapshot;
