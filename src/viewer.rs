//! Looking at locks and elections without taking part.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::client::requests::Requests;
use crate::client::watch::runtimes::StreamsByRuntime;
use crate::clock::wall_time;
use crate::election::{Leader, Observations};
use crate::error::Result;
use crate::group::MemberInfo;
use crate::name::{Name, check_namespace};
use crate::once::{JobStatus, read_status};
use crate::queue::queries::{self, Read};
use crate::queue::waiter::Waiter;
use crate::telemetry::warn_of_repeated_namespace;
use crate::transport::CALL_TIMEOUT;
use etcd_client::Client;
use tonic::Code;

/// If a watch reports nothing for this long, the observer reads the present state to check the watch.
const SILENT_WATCH_THRESHOLD: Duration = Duration::from_secs(10);

/// Reads who holds, waits and leads, without a session.
///
/// A viewer has no lease and writes nothing, so a role that may only read is enough. Use it for dashboards, and for
/// clients that only have to find the leader.
///
/// [`connect_client`](crate::connect_client) returns a client that finds etcd again after a failure or a move.
///
/// A viewer needs to read `NAME/`. The identities of candidates are in the keys of their sessions, under `~session/`.
/// If the role may not read these, the viewer shows the last part of a candidate's key instead.
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let etcd = tenure::testing::Etcd::start().await?;
/// # let client = etcd.client().await?;
/// # let session = tenure::Session::builder(client.clone()).namespace("prod/").open().await?;
/// # let term = session.election("scheduler").campaign("10.0.0.7:8080").await?;
/// use tenure::Viewer;
///
/// let viewer = Viewer::new(client).namespace("prod/");
/// let leader = viewer.leader("scheduler").await?.expect("there is one");
/// assert_eq!(leader.value(), b"10.0.0.7:8080");
/// # term.resign().await?;
/// # session.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a viewer does nothing until it is asked"]
pub struct Viewer {
    /// It also has the client.
    streams: Arc<StreamsByRuntime>,
    namespace: String,
}

impl Viewer {
    /// Returns a viewer that reads through `client`. Makes no request.
    pub fn new(client: Client) -> Self {
        let requests = Requests::new(client.into(), CALL_TIMEOUT, None);
        Self { streams: StreamsByRuntime::new(requests, SILENT_WATCH_THRESHOLD), namespace: String::new() }
    }

    /// Sets the prefix of all names, as [`SessionBuilder::namespace`](crate::SessionBuilder::namespace) does for a
    /// session.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = namespace.into();
        self
    }

    /// Returns the leader of the election `name`.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`](crate::Error::InvalidName), [`Error::InvalidOption`](crate::Error::InvalidOption) for an
    /// invalid namespace, and an error if etcd does not answer.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn leader(&self, name: impl AsRef<str>) -> Result<Option<Leader>> {
        Ok(queries::oldest(&self.streams.requests, &self.name(name)?).await?.as_ref().map(Leader::of))
    }

    /// Returns a stream of the leaders of the election `name`, as [`Election::observe`](crate::Election::observe) does.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidName`](crate::Error::InvalidName) and [`Error::InvalidOption`](crate::Error::InvalidOption).
    /// Later errors are the last item of the stream.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the stream ends the watch.
    pub async fn observe(&self, name: impl AsRef<str>) -> Result<Observations> {
        Ok(Observations::without_session(self.streams.current(), self.name(name)?.into()))
    }

    /// Returns the candidates of the election `name`: first the leader, then the others in their order.
    ///
    /// # Errors
    ///
    /// As [`leader`](Self::leader).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn candidates(&self, name: impl AsRef<str>) -> Result<Vec<Waiter>> {
        let name = self.name(name)?;
        let kvs = queries::list(&self.streams.requests, &name, Read::Values).await?;
        match queries::candidates(&self.streams.requests, &name, &kvs).await {
            Ok(candidates) => Ok(candidates.into_iter().map(|(candidate, _)| candidate).collect()),
            Err(error) if error.code() == Some(Code::PermissionDenied) => {
                Ok(kvs.iter().map(|kv| Waiter::of(kv, &[])).collect())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the queue of the lock `name`: first the holders, then those who wait, in their order.
    ///
    /// # Errors
    ///
    /// As [`leader`](Self::leader).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn queue(&self, name: impl AsRef<str>) -> Result<Vec<Waiter>> {
        Ok(queries::list(&self.streams.requests, &self.name(name)?, Read::Values)
            .await?
            .iter()
            .map(Waiter::from)
            .collect())
    }

    /// Returns those who hold the lock `name`: several, if they are readers, or have permits of a semaphore.
    ///
    /// # Errors
    ///
    /// As [`leader`](Self::leader).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn holders(&self, name: impl AsRef<str>) -> Result<Vec<Waiter>> {
        Ok(Waiter::holders(&self.queue(name).await?).into_iter().cloned().collect())
    }

    /// Returns the members of the [group](crate::Group) `name`, in the order in which they joined.
    ///
    /// # Errors
    ///
    /// As [`leader`](Self::leader).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn members(&self, name: impl AsRef<str>) -> Result<Vec<MemberInfo>> {
        Ok(queries::list(&self.streams.requests, &self.name(name)?, Read::Values)
            .await?
            .iter()
            .filter_map(MemberInfo::of)
            .collect())
    }

    /// Returns what became of the [job](crate::Once) `name`, also while nobody runs it. Needs to read
    /// `~session/job/NAME`.
    ///
    /// `None` means that no replica has reported on the job, or not for [a long time](crate::Once::keep).
    ///
    /// # Errors
    ///
    /// As [`leader`](Self::leader).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn job(&self, name: impl AsRef<str>) -> Result<Option<JobStatus>> {
        read_status(&self.streams.requests, &self.name(name)?, wall_time()).await
    }

    fn name(&self, name: impl AsRef<str>) -> Result<Name> {
        check_namespace(&self.namespace)?;
        warn_of_repeated_namespace(&self.namespace, name.as_ref());
        Name::new(&self.namespace, name.as_ref())
    }
}

impl fmt::Debug for Viewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Viewer").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}
