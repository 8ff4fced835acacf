//! A service that works while it leads, and its unit tests. Neither needs an etcd.
//!
//! ```text
//! cargo test --example unit_tests --all-features
//! ```
//!
//! The tests cut connections and wait for leases to expire. They take milliseconds, since time is virtual.

use std::time::Duration;

use tenure::Session;
use tenure::testing::FakeEtcd;
use tokio::sync::watch::{self, Receiver, Sender};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const TTL: Duration = Duration::from_secs(10);

/// What the service does while it leads: here it only shows that it is active.
struct Work {
    active: Sender<bool>,
}

impl Work {
    fn begin(active: Sender<bool>) -> Self {
        active.send_replace(true);
        Self { active }
    }

    async fn go_on(self) {
        std::future::pending().await
    }
}

/// Runs when the work is dropped, at the end of the term.
impl Drop for Work {
    fn drop(&mut self) {
        self.active.send_replace(false);
    }
}

/// One replica of the service. Works whenever it leads, until `shutdown` fires.
async fn serve(session: Session, active: Sender<bool>, shutdown: CancellationToken) -> tenure::Result<()> {
    let election = session.election("examples/unit-tests");
    election.run("", shutdown, |_term| Work::begin(active.clone()).go_on()).await
}

/// A replica in the background, and whether it is active.
fn start(session: &Session, shutdown: &CancellationToken) -> Receiver<bool> {
    let (active, is_active) = watch::channel(false);
    tokio::spawn(serve(session.clone(), active, shutdown.clone()));
    is_active
}

/// Shows a failover in virtual time.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let etcd = FakeEtcd::new();
    let begun = Instant::now();
    let first = etcd.session(TTL).await?;
    let second = etcd.session(TTL).await?;
    let mut first_leads = start(&first, &CancellationToken::new());
    first_leads.wait_for(|active| *active).await?;
    println!("{:>5.1} s  the first replica leads", begun.elapsed().as_secs_f64());
    let mut second_leads = start(&second, &CancellationToken::new());

    etcd.disconnect(&first);
    println!("{:>5.1} s  it loses its connection", begun.elapsed().as_secs_f64());
    first_leads.wait_for(|active| !*active).await?;
    println!("{:>5.1} s  it stops its work", begun.elapsed().as_secs_f64());
    second_leads.wait_for(|active| *active).await?;
    println!("{:>5.1} s  the second replica leads", begun.elapsed().as_secs_f64());
    Ok(())
}

#[cfg(test)]
mod tests {
    use tenure::Loss;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_replica_that_is_cut_off_stops_in_time_and_leads_again() -> anyhow::Result<()> {
        let etcd = FakeEtcd::new();
        let session = etcd.session(TTL).await?;
        let mut active = start(&session, &CancellationToken::new());
        active.wait_for(|active| *active).await?;

        etcd.disconnect(&session);
        let cut = Instant::now();
        active.wait_for(|active| !*active).await?;
        assert!(cut.elapsed() < TTL);

        etcd.reconnect(&session);
        active.wait_for(|active| *active).await?;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn the_second_replica_takes_over_when_the_first_shuts_down() -> anyhow::Result<()> {
        let etcd = FakeEtcd::new();
        let shutdown = CancellationToken::new();
        let mut first = start(&etcd.session(TTL).await?, &shutdown);
        first.wait_for(|active| *active).await?;
        let mut second = start(&etcd.session(TTL).await?, &CancellationToken::new());

        shutdown.cancel();
        second.wait_for(|active| *active).await?;
        assert!(!*first.borrow(), "two replicas are active");
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn work_under_a_lock_ends_with_the_lease() -> anyhow::Result<()> {
        let etcd = FakeEtcd::new();
        let session = etcd.session(TTL).await?;
        let guard = session.mutex("examples/unit-tests/lock").lock().await?;
        let (active, is_active) = watch::channel(false);

        let work = guard.run(Work::begin(active).go_on());
        let (outcome, _) = tokio::join!(work, async { etcd.expire(session.lease_id()) });
        assert_eq!(outcome, Err(Loss::Revoked));
        assert!(!*is_active.borrow());
        Ok(())
    }
}
