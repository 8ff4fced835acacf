//! A real etcd, and what a test can do to it.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::slice;
use std::time::{Duration, Instant};

use etcd_client::Client;
use tempfile::TempDir;

use super::error::{Error, Result, io_error};
use super::member::{MemberProcess, Signal};
use super::metrics;
use super::plan::{MEMBER_TIMEOUT, POLL_INTERVAL, directly};
use super::port::Port;
use crate::{Session, SessionBuilder};

/// An etcd cluster for one test, in child processes that end when it is dropped.
///
/// Members have indices from 0. Methods panic if there is no member with the given index. Dropping blocks until the
/// processes have ended, which takes milliseconds.
#[derive(Debug)]
#[must_use = "dropping it ends its processes"]
pub struct Etcd {
    // Dropped in this order: first the processes, then the directory that they write to.
    pub(super) members: Vec<MemberProcess>,
    pub(super) dir: TempDir,
    pub(super) _ports: Vec<Port>,
}

impl Etcd {
    /// Starts an etcd with one member.
    ///
    /// # Errors
    ///
    /// [`Error::NotInstalled`] if there is no etcd. [`Error::Exited`] or [`Error::TimedOut`], with the end of its log,
    /// if it does not start.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the processes that it started end.
    pub async fn start() -> Result<Self> {
        Self::launch(1, &[], &mut directly).await
    }

    /// Starts an etcd with one member and additional flags, such as `--auth-token-ttl=2`.
    ///
    /// Your flags override the flags that every member gets.
    ///
    /// # Errors
    ///
    /// Those of [`start`](Self::start). An unknown flag causes an [`Error::Exited`].
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the processes that it started end.
    pub async fn start_with(flags: &[&str]) -> Result<Self> {
        Self::launch(1, flags, &mut directly).await
    }

    /// Starts an etcd with several members, and waits until each of them answers.
    ///
    /// # Errors
    ///
    /// Those of [`start`](Self::start).
    ///
    /// # Panics
    ///
    /// If `members` is 0.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the processes that it started end.
    pub async fn cluster(members: usize) -> Result<Self> {
        assert!(members > 0, "a cluster has at least one member");
        Self::launch(members, &[], &mut directly).await
    }

    /// Starts an etcd whose members reach each other through proxies, so that your test can disconnect them.
    ///
    /// `front` gets the address at which each member listens for the others. It returns the addresses of your proxies,
    /// to which the members then connect. It is called again if another process has taken a port.
    ///
    /// # Errors
    ///
    /// Those of [`start`](Self::start), and [`Error::Io`] with the error of `front`.
    ///
    /// # Panics
    ///
    /// If `members` is 0, or if `front` does not return one address for each member.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the processes that it started end.
    pub async fn cluster_behind(
        members: usize,
        mut front: impl FnMut(&[SocketAddr]) -> io::Result<Vec<SocketAddr>> + Send,
    ) -> Result<Self> {
        assert!(members > 0, "a cluster has at least one member");
        Self::launch(members, &[], &mut front).await
    }

    /// Returns the address of each member, `127.0.0.1:PORT`, also of those that do not run.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(MemberProcess::endpoint).collect()
    }

    /// Opens a session with this TTL on a new client.
    ///
    /// # Errors
    ///
    /// Those of [`SessionBuilder::open`](crate::SessionBuilder::open).
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, no session is opened.
    pub async fn session(&self, ttl: Duration) -> crate::Result<Session> {
        SessionBuilder::connect(self.endpoints()).ttl(ttl).open().await
    }

    /// Returns a new client for all members. It has a connection of its own, and connects with its first call.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the client refuses the endpoints.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn client(&self) -> Result<Client> {
        connect(&self.endpoints()).await
    }

    /// Returns a new client for one member.
    ///
    /// # Errors
    ///
    /// Those of [`client`](Self::client).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn member_client(&self, member: usize) -> Result<Client> {
        connect(&[self.members[member].endpoint()]).await
    }

    /// Returns the index of the member that leads the cluster. Waits until one is elected.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if no member can lead, because too few of them run.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn leader(&self) -> Result<usize> {
        let begun = Instant::now();
        while begun.elapsed() < MEMBER_TIMEOUT {
            let mut leaders = Vec::new();
            for (index, member) in self.running() {
                if member.leads().await {
                    leaders.push(index);
                }
            }
            // Of two, one has not heard yet that the other was elected.
            if let [leader] = *leaders {
                return Ok(leader);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let logs: Vec<_> = self.members.iter().map(MemberProcess::tail).collect();
        Err(Error::TimedOut { what: "for the cluster to have a leader".into(), log: logs.join("\n") })
    }

    /// Freezes a member with SIGSTOP. It stops answering, and keeps its connections.
    ///
    /// # Errors
    ///
    /// [`Error::NotRunning`] if you have killed or stopped it before. [`Error::Exited`] if it ended by itself.
    pub fn pause(&self, member: usize) -> Result<()> {
        self.members[member].signal(Signal::Pause)
    }

    /// Lets a paused member continue, with SIGCONT.
    ///
    /// # Errors
    ///
    /// [`Error::NotRunning`] if you have killed or stopped it before. [`Error::Exited`] if it ended by itself.
    pub fn resume(&self, member: usize) -> Result<()> {
        self.members[member].signal(Signal::Resume)
    }

    /// Kills a member with SIGKILL, and returns when its process has ended. Its data remain for
    /// [`restart`](Self::restart).
    ///
    /// # Errors
    ///
    /// [`Error::NotRunning`] if you have killed or stopped it before. [`Error::Exited`] if it ended by itself.
    pub fn kill(&self, member: usize) -> Result<()> {
        self.members[member].kill()
    }

    /// Shuts a member down with SIGTERM, and waits for its end. This also works if it is paused. If streams are open,
    /// etcd needs some seconds.
    ///
    /// # Errors
    ///
    /// [`Error::NotRunning`] if you have killed or stopped it before. [`Error::Exited`] if it ended by itself.
    /// [`Error::TimedOut`] if it does not end.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the member still shuts down.
    pub async fn stop(&self, member: usize) -> Result<()> {
        let stopped = &self.members[member];
        stopped.signal(Signal::Stop)?;
        let begun = Instant::now();
        while begun.elapsed() < MEMBER_TIMEOUT {
            if stopped.has_ended()? {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Error::TimedOut { what: format!("for etcd member {member} to stop"), log: stopped.tail() })
    }

    /// Starts a member again with its data and ports, and waits until it answers a linearizable read. If too few
    /// members run for that, it waits only until the member listens. If the member runs, it is killed first.
    ///
    /// # Errors
    ///
    /// [`Error::Exited`] or [`Error::TimedOut`], with the end of its log, if it does not start.
    ///
    /// # Panics
    ///
    /// If two tasks restart the same member at the same time.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the member still starts.
    pub async fn restart(&self, member: usize) -> Result<()> {
        let again = &self.members[member];
        if !again.has_ended()? {
            again.kill()?;
        }
        again.spawn()?;
        self.ready(member, slice::from_ref(again)).await
    }

    /// Returns the metrics of a member, in the text format of Prometheus.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the member does not answer.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn metrics(&self, member: usize) -> Result<String> {
        let asked = metrics::fetch(self.members[member].port());
        asked.await.map_err(io_error(|| format!("read the metrics of etcd member {member}")))
    }

    /// Returns one figure of the [`metrics`](Self::metrics): the sum of all series with this name whose labels contain
    /// the text `label`, such as `grpc_method="Txn"`. An empty text matches all.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the member does not answer. [`Error::NoMetric`] if no series matches.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Dropping the future has no effect.
    pub async fn metric(&self, member: usize, name: &str, label: &str) -> Result<f64> {
        let found = metrics::sum(&self.metrics(member).await?, name, label);
        found.ok_or_else(|| Error::NoMetric { member, name: name.into(), label: label.into() })
    }

    /// Returns the process id of a member, if it runs.
    #[must_use]
    pub fn pid(&self, member: usize) -> Option<u32> {
        self.members[member].pid()
    }

    /// Returns the directory of all data and logs. It is deleted when this value is dropped.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn running(&self) -> impl Iterator<Item = (usize, &MemberProcess)> {
        self.members.iter().enumerate().filter(|(_, member)| member.is_running())
    }
}

async fn connect(endpoints: &[String]) -> Result<Client> {
    let client = Client::connect(endpoints, Some(crate::connect_options())).await;
    client.map_err(io::Error::other).map_err(io_error(|| format!("connect to {}", endpoints.join(", "))))
}
