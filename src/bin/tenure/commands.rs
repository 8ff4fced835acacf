//! The subcommands, and what only they use.

pub(crate) mod acquire;
mod ahead;
mod check;
pub(crate) mod group;
pub(crate) mod list;
mod listener;
pub(crate) mod observe;
pub(crate) mod revoke;
mod schedule;
pub(crate) mod serve;
pub(crate) mod top;
