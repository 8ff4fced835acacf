//! Elections, groups and partitions.

#[path = "../common/mod.rs"]
mod common;

mod election;
mod group;
mod large_fleet;
mod leading;
mod partitions;
mod priority;
mod registration;
mod transfer;
