//! Futures that are dropped, sessions that end, and an etcd that fails.

#[path = "../common/mod.rs"]
mod common;

mod blocked_worker;
mod cancel_safety;
mod check_load;
mod close;
mod crowd;
mod jeopardy;
mod late_leases;
mod limits;
mod loss;
mod lost_events;
mod narrow_links;
mod order;
mod outage;
mod overload;
mod panics;
mod recovery;
mod releases;
mod restored_groups;
mod restored_locks;
mod restored_often;
mod slow;
mod stall;
mod steady;
mod storms;
mod too_large;
