//! Elections, groups and partitions.

#[path = "../common/mod.rs"]
mod common;

mod asked;
mod election;
mod ended_terms;
mod ending;
mod group;
mod handles;
mod leading;
mod lost_events;
mod one_name;
mod partitions;
mod priority;
mod registration;
mod rejoining;
mod replay;
mod replicas;
mod resigned;
mod shared_streams;
mod transfer;
