//! Locks, and what holds for every kind of them.

#[path = "../common/mod.rs"]
mod common;

mod authentication;
mod auto_traits;
mod bad_arguments;
mod cost;
mod deletions;
mod direct;
mod etcdctl;
mod exclusion;
mod fencing;
mod full_database;
mod job_clocks;
mod job_faults;
mod job_records;
mod job_status;
mod long_queues;
mod many_names;
mod multi;
mod names;
mod numbers;
mod once;
mod porting;
mod reentrant;
mod reported_elsewhere;
mod revocation;
mod rwlock;
mod schedule;
mod semaphore;
mod short_transactions;
mod strays;
mod telemetry;
mod try_lock;
mod viewer;
mod with;
