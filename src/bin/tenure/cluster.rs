//! Reads what stands in etcd, for the subcommands that show it.

pub(crate) mod live;
pub(crate) mod partitions;
pub(crate) mod queues;
pub(crate) mod reader;
