//! Starts a cluster, and waits until it answers.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::time::Instant;

use super::error::{Error, Result, io_error};
use super::etcd::Etcd;
use super::install;
use super::member::MemberProcess;
use super::plan::{Front, MEMBER_TIMEOUT, POLL_INTERVAL, Plan};
use super::port::Port;

/// How often a start is tried when somebody else is faster to take the ports.
const MAX_START_TRIES: usize = 5;

impl Etcd {
    pub(super) async fn launch(members: usize, flags: &[&str], front: &mut Front<'_>) -> Result<Self> {
        let named = env::var_os("TENURE_ETCD");
        let binary = install::find(named.as_deref(), env::var_os("PATH").as_deref())?;
        let mut tries = 1;
        loop {
            let etcd = Self::prepare(&binary, members, flags, front)?;
            match etcd.bring_up().await {
                // A program that knows nothing of the reservation may take a port before etcd does.
                Err(Error::Exited { log, .. }) if log.contains("address already in use") && tries < MAX_START_TRIES => {
                    tries += 1
                }
                outcome => return outcome.map(|()| etcd),
            }
        }
    }

    /// A cluster on paper, and its directory.
    fn prepare(binary: &Path, members: usize, flags: &[&str], front: &mut Front<'_>) -> Result<Self> {
        let base = env::var_os("TENURE_ETCD_DIR").map_or_else(env::temp_dir, Into::into);
        let dir = tempfile::Builder::new().prefix("tenure-etcd-").tempdir_in(&base);
        let dir = dir.map_err(io_error(|| format!("make a directory in {}", base.display())))?;
        // Unique among all that run at the time, so that no other etcd can be taken for ours.
        let cluster = dir.path().file_name().map_or_else(Default::default, OsStr::to_string_lossy).into_owned();
        let reserved: io::Result<Vec<_>> = (0..2 * members).map(|_| Port::reserve()).collect();
        let reserved = reserved.map_err(io_error(|| "find free ports".into()))?;
        let ports: Vec<_> = reserved.chunks(2).map(|pair| (pair[0].address.port(), pair[1].address.port())).collect();
        let peers: Vec<_> = reserved.chunks(2).map(|pair| pair[1].address).collect();
        let fronts = front(&peers).map_err(io_error(|| "stand in front of the members".into()))?;
        assert_eq!(fronts.len(), members, "each member is reached somewhere");
        let plan = Plan { binary, dir: dir.path(), cluster: &cluster, ports: &ports, fronts: &fronts, flags };
        let members = (0..members).map(|index| MemberProcess::new(index, &plan)).collect();
        Ok(Self { members, dir, _ports: reserved })
    }

    async fn bring_up(&self) -> Result<()> {
        for member in &self.members {
            member.spawn()?;
        }
        for index in 0..self.members.len() {
            self.ready(index, &self.members).await?;
        }
        Ok(())
    }

    /// Waits until a member is of use, or one of `fallible` has ended.
    pub(super) async fn ready(&self, index: usize, fallible: &[MemberProcess]) -> Result<()> {
        let member = &self.members[index];
        let mut client = self.member_client(index).await?;
        let begun = Instant::now();
        while begun.elapsed() < MEMBER_TIMEOUT {
            let quorum = 2 * self.running().count() > self.members.len();
            let ready = if quorum { member.answers(&mut client).await } else { member.listens().await };
            for member in fallible {
                member.check()?;
            }
            if ready {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Error::TimedOut { what: format!("for etcd member {index} to answer"), log: member.tail() })
    }
}
