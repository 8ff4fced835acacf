//! Futures that are dropped, sessions that end, and an etcd that fails.

#[path = "../common/mod.rs"]
mod common;

mod afresh;
mod cancel_safety;
mod close;
mod crowd;
mod jeopardy;
mod limits;
mod loss;
mod outage;
mod overload;
mod rewinds;
mod rewound;
mod slow;
mod storms;
mod too_large;
