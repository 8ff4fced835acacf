//! The command `tenure`, the examples, the guide's blocks, and what operators need.

#[path = "../common/mod.rs"]
mod common;

mod browser;
mod cli;
mod cli_groups;
mod cut_off;
mod elect;
mod escaping;
mod examples;
mod failed;
mod fleet;
mod from_etcdctl;
mod gate;
mod guide;
mod jobs;
mod kine;
mod late_helper;
mod lock_revision;
mod log_recipe;
mod long_names;
mod messages;
mod namespaces;
mod operations;
mod page;
mod permissions;
mod processes;
mod promises;
mod reap;
mod serve;
mod shown;
mod terminal;
mod tini;
mod top;
mod variables;
