//! Tests that measure time, or need the processors. They are ignored by default.

#[path = "../common/mod.rs"]
mod common;
#[allow(dead_code, reason = "the tests of partitions need more of it")]
#[path = "../elections/replicas.rs"]
mod replicas;
#[path = "../faults/steady.rs"]
mod steady;

mod fake_cost;
mod half_working;
mod hanging;
mod large_fleet;
mod latency;
mod opening;
mod proxy_blocks;
mod replaced_leader;
mod rewind;
mod shutdown;
mod slow_member;
mod stall;

use tokio::sync::{Semaphore, SemaphorePermit};

/// `cargo test` starts all tests of this program at once. Each takes its share of the machine first.
static MACHINE: Semaphore = Semaphore::const_new(2);

async fn whole_machine() -> SemaphorePermit<'static> {
    MACHINE.acquire_many(2).await.expect("it is never closed")
}

async fn half_of_the_machine() -> SemaphorePermit<'static> {
    MACHINE.acquire().await.expect("it is never closed")
}
