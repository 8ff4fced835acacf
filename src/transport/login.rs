//! Logging in: once for all callers, and again only with a reason.

pub(super) mod attempts;
pub(super) mod disabled;
pub(super) mod doubt;
pub(super) mod hanging;
pub(super) mod shared;
