//! The engines of several sessions against the model of etcd, under a random scheduler that delays, reorders and loses
//! whatever it can. Requests and replies pass through the real encoding, alone or in batches, and watches through the
//! session's real registry.
//!
//! # Promises
//!
//! 1. Exclusion and order: at a grant, the older keys in etcd leave room. For a lock, keys that were handed over do not
//!    count. Tokens of exclusive holds grow.
//! 2. A place is granted without a key only if an operator took it. Even then the grant was true once, or a watch is
//!    about to tell, or has lost that message.
//! 3. Promptness: when nothing but releases can happen, nobody waits who could hold, nobody waits or holds without a
//!    key, and every place knows how it stands. Only a session whose watch has lost a message gets checks for that, so
//!    they hide no other bug.
//! 4. Cleanliness: a place that is forgotten has no key, and never gets one. In the end, nothing is left anywhere.
//! 5. Every place and every lease ends for a reason.
//! 6. Frugality: no session reads again and again without having heard something else since. No place lists all keys
//!    while the keys of its part leave no room.
//! 7. Secrecy: no key is created with a seal whose secret was sent. Whoever has seen the secret could repeat it for the
//!    new key.
//!
//! # What is imitated
//!
//! The I/O of a session: its connection, its watch stream, its datagrams, its budget, the renewal of its lease, and the
//! reads by which it checks the history after a break.

mod etcd;
pub(super) mod event;
pub(super) mod plan;
mod promises;
mod reads;
mod run;
mod schedule;
mod shared;
mod stream;
pub(super) mod world;

/// 1,000 schedules over every plan, or as many as `TENURE_SEEDS` says, from `TENURE_FROM` on; or, told by
/// `TENURE_REPLAY`, a single one that is printed step by step.
#[test]
fn no_schedule_breaks_a_promise() {
    run::from_environment();
}
