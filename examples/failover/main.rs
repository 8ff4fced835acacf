//! The demo: three processes elect a leader, and six take a lock in turn.
//!
//! A leader is killed with SIGKILL, and the next one leads when its lease has expired. Another is killed and started
//! again: it finds the old lease in its lease directory, and the next one leads within milliseconds. So it does when a
//! leader is stopped with SIGTERM. Six workers get a lock in the order in which they queued. A seventh gives up after
//! three seconds. The demo checks all of this, and its exit code is 0 only if everything was right.
//!
//! ```text
//! cargo run --example failover
//! ```
//!
//! The processes are this program, started again in other roles. They end with it.

#[path = "../common/mod.rs"]
mod common;
mod replica;
mod role;
mod stage;
mod story;
mod timeline;
mod worker;

use std::process::ExitCode;

use anyhow::ensure;
use tenure::connect_options;
use tenure::etcd_client::GetOptions;

use role::Role;
use stage::Stage;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<ExitCode> {
    if let Some(role) = Role::of_this_process()? {
        role.play().await?;
        return Ok(ExitCode::SUCCESS);
    }
    let stop = common::shutdown()?;
    let Some(outcome) = stop.run_until_cancelled(common::etcd()).await else { return Ok(interrupted()) };
    let etcd = outcome?;
    let namespace = format!("tenure-demo-{}/", std::process::id());
    let session = role::builder(&etcd.endpoints, "demo", &namespace).open().await?;

    let stage = Stage::set(etcd.endpoints.clone(), namespace.clone())?;
    let played = stop.run_until_cancelled(story::tell(stage, &session)).await;
    let closed = session.close().await;
    let Some(played) = played else { return Ok(interrupted()) };
    let timeline = played?;
    closed?;

    nothing_is_left(&etcd.endpoints, &namespace).await?;
    timeline.checked("no key is left in etcd");
    println!("\nEverything went as promised, in {:.1} s.", timeline.begun().elapsed().as_secs_f64());
    Ok(ExitCode::SUCCESS)
}

fn interrupted() -> ExitCode {
    eprintln!("\ninterrupted; all processes have been stopped");
    ExitCode::from(130)
}

async fn nothing_is_left(endpoints: &[String], namespace: &str) -> anyhow::Result<()> {
    let mut client = tenure::connect_client(endpoints, || Ok(connect_options())).await?;
    let left = client.get(namespace, Some(GetOptions::new().with_prefix())).await?;
    let keys: Vec<_> = left.kvs().iter().map(|kv| String::from_utf8_lossy(kv.key())).collect();
    ensure!(keys.is_empty(), "left in etcd: {}", keys.join(", "));
    Ok(())
}
