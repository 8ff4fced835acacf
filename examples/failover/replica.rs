//! A replica of a service: a process that leads when its turn comes.

use super::common;
use super::role::{self, Role};

/// Campaigns, leads, and campaigns again, until it is asked to stop.
pub(crate) async fn run(role: &Role) -> anyhow::Result<()> {
    let shutdown = common::shutdown()?;
    let session = role.session().await?;
    let election = session.election(role::ELECTION).grace(role::TTL / 3);
    let ran = election
        .run(role.name.as_str(), shutdown, |term| async move {
            role.say("leads", Some(term.token()));
            term.ending().cancelled().await;
            // After a loss, the work is dropped instead. Whatever has to happen then belongs in a `Drop`.
            role.say("stops its work and resigns", Some(term.token()));
        })
        .await;
    let closed = session.close().await;
    Ok(ran.and(closed)?)
}
