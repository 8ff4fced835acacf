//! Queues as users see them. The [engine](crate::engine) waits in them.

pub(crate) mod queries;
pub(crate) mod waiter;
