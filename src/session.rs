//! A session: one lease that is renewed in the background, and everything that is attached to it.
//!
//! 1. A session has at most one living lease. When it is lost, the session gets a new one, and reports the old holds as
//!    lost.
//! 2. Its tasks end with it: the renewal, the watch stream, the engine's ticker, and those of requests and own keys.
//!    `docs/architecture.md` lists them all.
//! 3. Everything that holds or waits keeps the session alive. When the last handle is dropped, the lease is revoked.
//!
//! Read it in this order:
//!
//! | file | question |
//! |---|---|
//! | [`handle`], [`builder`] | What does the user hold? How is a session opened, and which tasks start then? |
//! | [`core`](mod@core) | What do these tasks share? |
//! | [`lease`], [`health`] | When does a lease end? What does the user see of that? |
//! | [`lease::dir`] | How does a lease end at once when its process has crashed? |
//! | [`renewal`] | How is the lease granted, renewed and replaced? |
//! | [`close`] | What is dropped and revoked at the end, and in which order? |
//! | [`session_key`] | How are late requests made void? |
//! | [`driver`] | How do calls, replies and events reach the [engine](crate::engine), and who does what it says? |
//! | [`watch`] | Who watches which key? What happens when the stream breaks, or loses an event? |
//! | [`own_key`] | How are keys kept that stand in no queue: registrations, members of groups, and messages? |
//! | [`rewind`] | Was etcd's history rewound while the stream was broken? |
//! | [`direct`] | How does a holder tell the next one of its release by a datagram? |
//! | [`per_name`] | What do the handles of one name share? |
//!
//! [`Core`] is one type, and each subject adds its methods in its own file:
//!
//! | file | methods of `Core` |
//! |---|---|
//! | `core.rs` | the present lease, health and end of the session: `lease`, `safe`, `spawn`, `begin`, `finish` |
//! | `session_key.rs` | the session key: `session_key`, `rewrite_session_key`, `remember_lease`, `watch_session_key` |
//! | `driver.rs` | the engine: `acquire`, `try_together`, `release`, `give_up`, `report`, `report_under` |
//! | `driver/outbox.rs`, `driver/send.rs` | the engine's requests: `post`, `launch`, `run_on_worker` |
//! | `driver/standstill.rs` | the warning of a queue whose reads fail: `warn_of_standstill` |
//! | `driver/uses.rs` | what it holds and waits for: `has_hold`, `holds_above`, `uses_name` |
//! | `watch/check.rs` | what follows a check that has failed: `prepare_next_check` |
//! | `rewind.rs` | the check of the history: `remember_change`, `doubt_history` |
//! | `client/requests.rs`, through `Deref` | calls to etcd: `kv`, `call`, `read`, `retry`, `write_once`, `revoke` |

pub(crate) mod builder;
mod close;
pub(crate) mod core;
pub(crate) mod direct;
pub(crate) mod driver;
pub(crate) mod handle;
pub(crate) mod health;
pub(crate) mod lease;
pub(crate) mod own_key;
mod per_name;
pub(crate) mod renewal;
mod rewind;
mod session_key;
#[cfg(all(test, feature = "testing"))]
pub(crate) mod tests;
pub(crate) mod watch;

pub use self::builder::SessionBuilder;
pub(crate) use self::core::Core;
pub use self::direct::Direct;
pub use self::handle::Session;
pub use self::health::Health;
