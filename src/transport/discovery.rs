//! Where etcd is: the endpoints, their addresses, the members, and the proof that a store is the same.

pub(crate) mod address;
pub(super) mod endpoint_list;
pub(super) mod last_good;
mod lone;
pub(super) mod members;
pub(super) mod names;
pub(super) mod proof;
pub(super) mod route;
pub(super) mod settings;
