//! A standby leads only while the main replica is down.
//!
//! ```text
//! cargo run --example preferred
//! ```

mod common;

use std::time::Duration;

use tenure::Session;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let etcd = common::etcd().await?;
    let (elected, mut leaders) = mpsc::unbounded_channel();
    let replica = async |name: &'static str, priority, shutdown| {
        let session = Session::connect(&etcd.endpoints).await?;
        // A service would keep the default of three TTLs.
        let election = session.election("examples/preferred").min_term(Duration::from_millis(300));
        let work = async |_term| {
            println!("{name} leads, with priority {priority}");
            let _ = elected.send(name);
            std::future::pending().await
        };
        election.priority(priority).run(name, shutdown, work).await?;
        anyhow::Ok(session.close().await?)
    };

    let [start_main, stop_main, stop_standby] = std::array::from_fn(|_| CancellationToken::new());
    let main = async {
        start_main.cancelled().await;
        replica("main", 10, stop_main.clone()).await
    };
    let story = async {
        for (leader, then) in [("standby", &start_main), ("main", &stop_main), ("standby", &stop_standby)] {
            anyhow::ensure!(leaders.recv().await == Some(leader), "{leader} should lead");
            then.cancel();
        }
        Ok(())
    };
    tokio::try_join!(replica("standby", 0, stop_standby.clone()), main, story)?;
    Ok(())
}
