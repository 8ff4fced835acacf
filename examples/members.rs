//! A service registry: every instance says where it is and how it feels, and a load balancer knows whom to ask.
//!
//! Here all instances are tasks of one process. As processes they do the same, and an instance that crashes is gone
//! when its lease has expired.
//!
//! ```text
//! cargo run --example members
//! ```

mod common;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tenure::{Member, MemberInfo, Session};
use tokio_stream::StreamExt as _;

/// What an instance says of itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Instance {
    address: String,
    healthy: bool,
}

impl Instance {
    fn of(member: &MemberInfo) -> anyhow::Result<Self> {
        Ok(serde_json::from_slice(member.value())?)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let balancer = Session::connect(&etcd.endpoints).await?;

    // The stream has the whole list, now and after changes.
    let mut seen = balancer.group("examples/search").observe().await?;
    let balancing = tokio::spawn(async move {
        while let Some(members) = seen.next().await {
            let instances = members?.iter().map(Instance::of).collect::<anyhow::Result<Vec<_>>>()?;
            let targets: Vec<_> = instances.iter().filter(|one| one.healthy).map(|one| one.address.as_str()).collect();
            println!("{} instances, requests go to {targets:?}", instances.len());
            if instances.len() == 3 && targets.len() == 2 {
                return anyhow::Ok(());
            }
        }
        anyhow::bail!("the stream has ended")
    });

    let mut instances = Vec::new();
    for port in 8081..=8083 {
        let session = Session::connect(&etcd.endpoints).await?;
        instances.push((start(&session, port).await?, session));
    }
    println!("{} instances have started", balancer.group("examples/search").wait_for(3).await?.len());
    // One of them loses its database, and says so.
    let (member, _) = &instances[1];
    let sick = serde_json::to_vec(&Instance { address: "10.0.0.7:8082".into(), healthy: false })?;
    // No `?` here: `update` fails in an outage, and a return would drop the member.
    if let Err(error) = member.update(sick).await {
        eprintln!("the new value is not confirmed: {error}");
    }
    tokio::time::timeout(Duration::from_secs(60), balancing).await???;

    for (member, session) in instances {
        member.leave().await?;
        session.close().await?;
    }
    println!("all have left: {} members", balancer.group("examples/search").members().await?.len());
    balancer.close().await?;
    Ok(())
}

async fn start(session: &Session, port: u16) -> anyhow::Result<Member> {
    let instance = Instance { address: format!("10.0.0.7:{port}"), healthy: true };
    Ok(session.group("examples/search").join(serde_json::to_vec(&instance)?).await?)
}
