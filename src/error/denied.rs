//! The one rule for a denial. The command includes this file, too.

use tonic::Status;

pub(crate) const DENIED: &str = "etcdserver: permission denied";

/// Whether etcd has refused a request because the user lacks a permission. The code does not count: `grpc-proxy` drops
/// it, and other proxies send it by themselves.
pub(crate) fn is_denied(status: &Status) -> bool {
    status.message() == DENIED
}
