//! A lease of the usual TTL, and what the worker's path to etcd was like meanwhile.
//!
//! No fault is aimed at this lease. So it may end only if its session could not reach etcd for longer than the crate
//! promises: see `check/steady.rs`.

use std::sync::Arc;
use std::time::Duration;

use tenure::etcd_client::{Client, Error};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::check::steady::{INTERVAL, NAME, TTL};
use crate::held::{Way, end, samples};
use crate::history::{Share, What, now};
use crate::worker::{Worker, open};

/// Holds one lock for as long as the worker works.
pub(crate) async fn hold(worker: Arc<Worker>) {
    let ttl = Duration::from_nanos(TTL);
    let Some((client, session)) = worker.finish.run_until_cancelled(open(&worker.config, ttl)).await else { return };
    let mutex = session.mutex(format!("{NAME}{}", worker.config.process));
    let holding = async {
        loop {
            let Some(guard) = worker.finish.run_until_cancelled(mutex.lock()).await else { return };
            let guard = guard.expect("nothing ends a wait but its session");
            let (hold, key) = (Worker::hold(&guard), guard.key().to_owned());
            worker.log.say(What::Granted { ask: worker.next_ask(), hold, key, share: Share::ALONE });
            tokio::select! {
                _ = guard.lost() => {}
                () = worker.finish.cancelled() => {}
                () = samples(&worker, &guard) => {}
            }
            end(&worker, guard, Way::Unlock).await;
        }
    };
    tokio::select! {
        () = holding => {}
        () = measure(&worker, client) => {}
    }
    let _ = session.close().await;
}

/// Asks etcd again and again, and says when it answers. No question waits for another.
async fn measure(worker: &Arc<Worker>, client: Client) {
    let mut ticks = interval(Duration::from_nanos(INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let (worker, client) = (worker.clone(), client.clone());
        tokio::spawn(async move {
            let sent = now();
            if timeout(Duration::from_nanos(TTL), is_answered(&worker, client)).await == Ok(true) {
                worker.log.say(What::Reached { sent });
            }
        });
    }
}

async fn is_answered(worker: &Worker, mut client: Client) -> bool {
    if !worker.config.is_proxied {
        return client.get("nothing", None).await.is_ok();
    }
    // The proxy spreads reads over all members, but sends all renewals to one. So only a renewal shows whether that
    // way is open. No lease has this id.
    matches!(client.lease_keep_alive(fastrand::i64(1..)).await, Err(Error::LeaseKeepAliveError(_)))
}
