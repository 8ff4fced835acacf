//! The etcd of a test: a real one, or one in memory.

use std::ops::Deref;
use std::time::Duration;

use tenure::Session;
use tenure::etcd_client::Client;
use tenure::testing::{Etcd, FakeEtcd, Result};

use super::{opened, secured};

type Connected = std::result::Result<Client, etcd_client::Error>;

/// What both can do has a method here, as has what a [secured] run changes.
/// Everything else is that of a real [`Etcd`], and panics on one in memory.
pub(crate) enum Backend {
    Real(Etcd),
    Fake(FakeEtcd),
}

impl Deref for Backend {
    type Target = Etcd;

    fn deref(&self) -> &Etcd {
        match self {
            Self::Real(etcd) => etcd,
            Self::Fake(_) => panic!("this needs a real etcd"),
        }
    }
}

impl Backend {
    pub(crate) fn endpoints(&self) -> Vec<String> {
        secured::endpoints(self)
    }

    pub(crate) async fn session(&self, ttl: Duration) -> tenure::Result<Session> {
        match self {
            Self::Real(_) => opened(|| secured::builder(self.endpoints()).ttl(ttl)).await,
            Self::Fake(etcd) => etcd.session(ttl).await,
        }
    }

    pub(crate) async fn client(&self) -> Connected {
        match self {
            Self::Real(_) => Client::connect(self.endpoints(), Some(secured::options())).await,
            Self::Fake(etcd) => Ok(etcd.client().await.expect("a connection in memory")),
        }
    }

    pub(crate) async fn member_client(&self, member: usize) -> Connected {
        Client::connect([&self.endpoints()[member]], Some(secured::options())).await
    }

    pub(crate) fn pause(&self, member: usize) -> Result<()> {
        match self {
            Self::Real(etcd) => etcd.pause(member)?,
            Self::Fake(etcd) => etcd.freeze(),
        }
        Ok(())
    }

    pub(crate) fn resume(&self, member: usize) -> Result<()> {
        match self {
            Self::Real(etcd) => etcd.resume(member)?,
            Self::Fake(etcd) => etcd.resume(),
        }
        Ok(())
    }

    pub(crate) fn kill(&self, member: usize) -> Result<()> {
        match self {
            Self::Real(etcd) => etcd.kill(member)?,
            Self::Fake(etcd) => etcd.kill(),
        }
        Ok(())
    }

    /// Kills a member. In a secured run it gets SIGTERM instead, after which it ends its requests in another way.
    pub(crate) async fn end(&self, member: usize) -> Result<()> {
        match self {
            Self::Real(etcd) if secured::is_on() => etcd.stop(member).await,
            _ => self.kill(member),
        }
    }

    pub(crate) async fn restart(&self, member: usize) -> Result<()> {
        match self {
            Self::Real(etcd) => etcd.restart(member).await?,
            Self::Fake(etcd) => etcd.restart(),
        }
        Ok(())
    }
}
