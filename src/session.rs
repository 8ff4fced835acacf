//! A session: one lease that is renewed in the background, and everything that is attached to it.
//!
//! 1. A session has at most one living lease. When it is lost, the session gets a new one, and reports the old holds as
//!    lost.
//! 2. Three tasks serve it, and end with it: the renewal (on a thread of its own if it is isolated), the watch stream,
//!    and the engine's sweep.
//! 3. Everything that holds or waits keeps the session alive. When the last handle is dropped, the lease is revoked.

pub(crate) mod builder;
pub(crate) mod core;
pub(crate) mod direct;
pub(crate) mod driver;
mod fence;
pub(crate) mod handle;
pub(crate) mod health;
pub(crate) mod lease;
pub(crate) mod own_key;
mod per_name;
pub(crate) mod renewal;
mod rewind;
#[cfg(all(test, feature = "testing"))]
mod tests;
pub(crate) mod watch;

pub use self::builder::SessionBuilder;
pub(crate) use self::core::Core;
pub use self::direct::Direct;
pub use self::handle::Session;
pub use self::health::Health;
