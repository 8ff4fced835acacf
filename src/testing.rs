//! An etcd for your tests and examples: a real one in child processes, or one in memory.
//!
//! [`Etcd`] (feature `testing`, on Unix) starts etcd servers on loopback, which you can pause, kill and restart. It
//! runs the program that the variable `TENURE_ETCD` names, or `etcd` on the `PATH`. Its data are in a temporary
//! directory, or below `TENURE_ETCD_DIR`. etcd does not wait for the disk, so the data survive a killed server, but not
//! a crash of the machine. Variables that configure etcd, `ETCD_*`, do not reach it. `FakeEtcd` (feature `fake`,
//! everywhere) needs no installed etcd.
//!
//! When you get an [`Etcd`], each member has answered a linearizable read. Dropping it ends the processes and removes
//! the directory, also after a panic. On Linux with `setpriv` (util-linux), the processes end even if yours is killed,
//! but the directory stays.
//!
//! # Examples
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use tenure::testing::Etcd;
//!
//! let etcd = Etcd::start().await?;
//! let mut client = etcd.client().await?;
//! client.put("greeting", "hello", None).await?;
//! etcd.kill(0)?;
//! etcd.restart(0).await?;
//! let found = etcd.client().await?.get("greeting", None).await?;
//! assert_eq!(found.kvs()[0].value(), b"hello");
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "testing")]
pub use self::error::{Error, Result};
#[cfg(feature = "testing")]
pub use self::etcd::Etcd;
#[cfg(feature = "fake")]
pub use self::fake::FakeEtcd;
// For the other servers of this crate's tests. A second counter in the process would give out freed ports at once.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub use self::port::Port;

#[cfg(feature = "testing")]
mod child;
#[cfg(feature = "testing")]
mod error;
#[cfg(feature = "testing")]
mod etcd;
#[cfg(feature = "fake")]
pub(crate) mod fake;
#[cfg(feature = "testing")]
mod install;
#[cfg(feature = "testing")]
mod launch;
#[cfg(feature = "testing")]
mod member;
#[cfg(feature = "testing")]
mod metrics;
#[cfg(feature = "testing")]
mod plan;
#[cfg(feature = "testing")]
mod port;
