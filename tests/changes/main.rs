//! The procedures of the guide's page "Changing a running service" hold on a real etcd. Where the page says what goes
//! wrong without a step, a test leaves that step out.

#[path = "../common/mod.rs"]
mod common;

mod clusters;
mod fence;
mod jobs;
mod nested_names;
mod rolling;
mod versions;
mod witness;
