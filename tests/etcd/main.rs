//! The connection to etcd, and the etcds for tests.

#[path = "../common/mod.rs"]
mod common;

mod certificates;
mod conformance;
mod dead_machines;
mod dropped;
mod errors;
mod failing_members;
mod fake;
mod grpc_proxy;
mod logins;
mod lone_members;
mod members;
mod mesh;
mod opening;
mod proxies;
mod routes;
mod secrets;
mod secure;
mod settings;
mod testing;
mod unreachable;
mod unwatched;
