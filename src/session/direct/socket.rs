//! Receives datagrams, and deletes keys whose holders have released but did not live to delete them.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::datagram::DATAGRAM_LENGTH;
use super::handover::DirectHandover;
use crate::error::Result;
use crate::name::{Key, Revision};
use crate::session::core::Core;
use crate::telemetry;
use etcd_client::{Compare, CompareOp, GetOptions, Txn, TxnOp};

/// How many datagrams are processed in one period, so that a flood leaves time for renewals. The rest waits in the
/// system's buffer, which drops what does not fit.
const DATAGRAMS_PER_PERIOD: usize = 5_000;
const BUDGET_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the session closes.
pub(crate) async fn run(core: Arc<Core>, exchange: Arc<DirectHandover>) {
    tokio::select! {
        () = core.closing() => {}
        () = receive(&core, &exchange) => {}
        () = delete_overdue(&core, &exchange) => {}
    }
}

async fn receive(core: &Arc<Core>, exchange: &DirectHandover) {
    let socket = match exchange.socket().and_then(UdpSocket::from_std) {
        Ok(socket) => socket,
        Err(error) => return failed(&error).await,
    };
    let mut period = Instant::now();
    let mut received = 0;
    // One byte more than a datagram may have, to see that it is too long.
    let mut bytes = [0; DATAGRAM_LENGTH + 1];
    loop {
        let receipt = match socket.recv_from(&mut bytes).await {
            Ok((length, from)) => exchange.receive(&bytes[..length], from),
            Err(error) => return failed(&error).await,
        };
        if let Some(receipt) = receipt {
            core.report(|running| running.engine.hear(&receipt));
        }
        received += 1;
        if period.elapsed() >= BUDGET_INTERVAL {
            period = Instant::now();
            received = 0;
        } else if received == DATAGRAMS_PER_PERIOD {
            telemetry::datagram_refused("limit");
            sleep_until(period + BUDGET_INTERVAL).await;
        }
    }
}

/// Locks are handed over through etcd from now on.
async fn failed(error: &std::io::Error) {
    tracing::warn!(%error, "the socket for direct hand-over has failed: locks are handed over through etcd only");
    std::future::pending().await
}

async fn delete_overdue(core: &Core, exchange: &DirectHandover) {
    let mut ticks = interval(Duration::from_millis(250));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let overdue = exchange.tidy();
        if delete_remaining(core, &overdue).await.is_err() {
            exchange.check_again(&overdue);
        }
    }
}

/// Deletes those keys that still exist, which are few. Each is deleted only if nobody has created it anew.
async fn delete_remaining(core: &Core, overdue: &[(Key, Revision)]) -> Result<()> {
    let keys: Vec<_> = overdue.iter().map(|(key, _)| key).collect();
    let found = core.get_each(&keys, &GetOptions::new().with_keys_only()).await?;
    for ((key, created), found) in overdue.iter().zip(found) {
        if found.is_some_and(|found| found.create_revision() == *created) {
            tracing::debug!(token = created, "deletes a key whose holder has released");
            let unchanged = Compare::create_revision(key.to_vec(), CompareOp::Equal, *created);
            core.write_once(&Txn::new().when([unchanged]).and_then([TxnOp::delete(key.to_vec(), None)])).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeEtcd;

    #[tokio::test(start_paused = true)]
    async fn the_key_of_a_giver_is_not_deleted_if_it_was_created_anew() {
        let etcd = FakeEtcd::new();
        let session = etcd.session(Duration::from_secs(60)).await.unwrap();
        let guard = session.mutex("name").lock().await.unwrap();
        for (created, stays) in [(guard.token().0 - 1, true), (guard.token().0, false)] {
            delete_remaining(session.core(), &[(guard.place().key.clone(), created)]).await.unwrap();
            assert_eq!(guard.verify().await.is_ok(), stays);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_that_is_created_anew_just_before_its_deletion_stays() {
        let etcd = FakeEtcd::new();
        let session = etcd.session(Duration::from_secs(60)).await.unwrap();
        session.client().put("key", "", None).await.unwrap();
        let overdue = [(Key::from(&b"key"[..]), etcd.revision())];
        let one_way = Duration::from_millis(20);
        etcd.latency(one_way);
        let create_anew = async {
            tokio::time::sleep(3 * one_way / 2).await;
            etcd.delete("key");
            session.client().put("key", "", None).await.unwrap();
        };
        tokio::join!(delete_remaining(session.core(), &overdue), create_anew).0.unwrap();
        assert!(etcd.delete("key"), "the new key is gone");
    }
}
