//! The subcommands, and what only they use.
//!
//! | file | question |
//! |---|---|
//! | [`acquire`] | How do `lock`, `elect` and `once` wait for a hold, and keep it? Begin here. |
//! | [`elect`] | What do `elect --priority` and `elect --stay` add? |
//! | [`session`], [`limit`] | Who opens and closes the session, and how long may etcd take? |
//! | [`ahead`] | Whom does a message name while the command waits? |
//! | [`claim`], [`schedule`] | What do `once --try` and `once --every` add? |
//! | [`slot`] | Which slots of `once` get a warning? |
//! | [`check`], [`listener`] | What does `elect --check` answer, and to how many connections? |
//! | [`group`] | What do `join`, `members` and `partitions` do? |
//! | [`observe`], [`reap`], [`revoke`] | What do the subcommands of these names do? |
//! | [`list`], [`top`], [`serve`] | How are the queues shown: once, live in a terminal, and in a browser? |

pub(crate) mod acquire;
mod ahead;
mod check;
mod claim;
pub(crate) mod elect;
pub(crate) mod group;
mod limit;
pub(crate) mod list;
mod listener;
pub(crate) mod observe;
pub(crate) mod reap;
pub(crate) mod revoke;
mod schedule;
pub(crate) mod serve;
mod session;
mod slot;
pub(crate) mod top;
