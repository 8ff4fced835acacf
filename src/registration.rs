//! A key of the user's choice, on the session's lease.

use std::fmt;

use crate::error::{Error, Result};
use crate::lock::queue_handle::QueueHandle;
use crate::name;
use crate::session::Session;
use crate::session::own_key::OwnKey;
use crate::telemetry::warn_of_repeated_namespace;

/// A key in etcd that exists while this session lives, such as an entry of a service registry. [`Session::register`]
/// creates it.
///
/// If the session loses its lease, or if somebody deletes the key, the session writes it again. It never overwrites
/// what others have written to the key since.
///
/// [`withdraw`](Self::withdraw) deletes the key and waits until etcd has confirmed it. Dropping the registration
/// deletes it in the background. If the process crashes, etcd deletes the key after the TTL, or sooner with a
/// [`lease_dir`](crate::SessionBuilder::lease_dir).
///
/// To list everybody who does the same work, use a [`Group`](crate::Group), where each member has a key of its own.
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let etcd = tenure::testing::Etcd::start().await?;
/// # let session = tenure::Session::open(etcd.client().await?).await?;
/// let registration = session.register("services/search/10.0.0.7:8080", r#"{"zone":"a"}"#).await?;
/// // No `?` here: `update` fails in an outage, and a return would drop the registration.
/// if let Err(error) = registration.update(r#"{"zone":"a","draining":true}"#).await {
///     tracing::warn!("the new value is not confirmed: {error}");
/// }
/// registration.withdraw().await?;
/// # session.close().await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a registration that is dropped at once is withdrawn at once"]
pub struct Registration {
    key: Box<str>,
    own: OwnKey,
    /// A registration keeps the session alive.
    session: Session,
}

impl Session {
    /// Writes `key` with `value`, and keeps it until you drop the [`Registration`].
    ///
    /// The session's namespace is put before the key. Otherwise the key is up to you, and may begin with a slash. Do
    /// not use the part before its last slash as the name of a lock or an election: the key would count as a holder. If
    /// your process restarts within the TTL, its old key still exists. You then get [`Error::KeyTaken`] until the old
    /// lease has expired.
    ///
    /// # Errors
    ///
    /// - [`Error::KeyTaken`] if the key exists with another lease or without one.
    /// - [`Error::InvalidName`] if the key is empty, has more than 16,384 bytes, ends with a slash or begins with `~`.
    ///   Also if it lies directly below a lock, an election or a pool that this session holds or waits for.
    /// - [`Error::Closed`] if the session is closed first.
    /// - [`Error::Etcd`] if etcd refuses. An outage of etcd is no error.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the key is deleted in the background.
    pub async fn register(&self, key: impl AsRef<str>, value: impl Into<Vec<u8>>) -> Result<Registration> {
        name::check_key(key.as_ref())?;
        warn_of_repeated_namespace(self.core().namespace(), key.as_ref());
        if key.as_ref().rsplit_once('/').is_some_and(|(above, _)| QueueHandle::new(self, above).is_in_use()) {
            let reason = "it lies directly below a lock, an election or a pool that this session uses, and would block \
                          it: choose another prefix";
            return Err(Error::InvalidName { name: key.as_ref().to_owned(), reason });
        }
        let key = format!("{}{}", self.core().namespace(), key.as_ref());
        let own = OwnKey::named(self.core(), key.clone());
        let registration = Registration { key: key.into(), own, session: self.clone() };
        registration.own.write(value.into()).await?;
        Ok(registration)
    }
}

impl Registration {
    /// Returns the key, with the session's namespace.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Replaces the value. If you call it several times at once, the last call wins.
    ///
    /// # Errors
    ///
    /// Those of [`Session::register`], except `InvalidName`. If the update fails, the old value stays.
    /// [`Error::Unknown`] if etcd does not answer before the session's [deadline](Session::deadline). The session then
    /// writes the value as soon as etcd answers again.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future after its first poll, the value is still written.
    pub async fn update(&self, value: impl Into<Vec<u8>>) -> Result<()> {
        self.own.update(self.session.core(), value.into()).await
    }

    /// Deletes the key, and waits until etcd has confirmed it.
    ///
    /// If etcd does not answer, this takes until the session's [deadline](Session::deadline).
    ///
    /// # Errors
    ///
    /// [`Error::Closed`] if the session is closed first, [`Error::Lost`] if the lease ends before etcd answers, and
    /// [`Error::Etcd`] if etcd refuses for one TTL, for example because of a missing permission. The key is then
    /// deleted with its lease.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the key is still deleted in the background.
    pub async fn withdraw(self) -> Result<()> {
        self.own.delete().await
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration").field("key", &self.key).finish_non_exhaustive()
    }
}
