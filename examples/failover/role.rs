//! What every process of the demo knows: its role, its name, the address of etcd, and how to report to the demo.

use std::env;
use std::time::Duration;

use anyhow::{Context, bail};
use tenure::{FencingToken, Session, SessionBuilder};

use super::{common, replica, worker};

/// The lease of every process: how long a crash keeps the others waiting, unless somebody reaps the lease.
pub(crate) const TTL: Duration = Duration::from_secs(3);

pub(crate) const ELECTION: &str = "service";
pub(crate) const MUTEX: &str = "press";

/// A process that the demo has started.
pub(crate) struct Role {
    part: String,
    pub(crate) name: String,
    namespace: String,
    lease_dir: String,
}

impl Role {
    /// The role in which this process was started: `None` for the demo itself.
    pub(crate) fn of_this_process() -> anyhow::Result<Option<Self>> {
        let mut args = env::args().skip(1);
        let Some(part) = args.next() else { return Ok(None) };
        let mut next = || args.next().context("the demo takes no arguments");
        Ok(Some(Self { part, name: next()?, namespace: next()?, lease_dir: next()? }))
    }

    pub(crate) async fn play(&self) -> anyhow::Result<()> {
        common::end_with_parent()?;
        match self.part.as_str() {
            "replica" => replica::run(self).await,
            "worker" => worker::patient(self).await,
            "hurried-worker" => worker::hurried(self).await,
            part => bail!("there is no part called {part}"),
        }
    }

    pub(crate) async fn session(&self) -> anyhow::Result<Session> {
        let builder = builder(&common::etcd().await?.endpoints, &self.name, &self.namespace);
        Ok(builder.lease_dir(&self.lease_dir).open().await?)
    }

    /// Tells the demo: one line, written at once.
    pub(crate) fn say(&self, event: &str, token: Option<FencingToken>) {
        println!("{}\t{event}\t{}", self.name, token.map_or(String::new(), |token| token.to_string()));
    }
}

pub(crate) fn builder(endpoints: &[String], name: &str, namespace: &str) -> SessionBuilder {
    SessionBuilder::connect(endpoints).ttl(TTL).identity(name).namespace(namespace)
}
