//! An election among sessions that connect by themselves, over ways on which a member can half work.
//!
//! The terms are short, so that every candidate soon has to take over and to resign. `check/duty.rs` demands that
//! somebody leads.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::sleep;

use crate::check::NAMESPACE;
use crate::check::duty::NAME;
use crate::held::{Way, end, samples};
use crate::history::{Share, What};
use crate::secured;
use crate::work::millis;
use crate::worker::Worker;

pub(crate) async fn stand(worker: Arc<Worker>, mut rng: Rng) {
    let builder = secured::builder(&worker.config.ways).ttl(worker.config.ttl).namespace(NAMESPACE);
    let opening = builder.patience(Duration::from_hours(1)).open();
    let Some(session) = worker.finish.run_until_cancelled(opening).await else { return };
    let Ok(session) = session else { return };
    let election = session.election(NAME);
    while let Some(term) = worker.finish.run_until_cancelled(election.campaign("")).await {
        let term = term.expect("nothing ends a wait but its session");
        let (hold, key) = (Worker::hold(&term), term.key().to_owned());
        worker.log.say(What::Granted { ask: worker.next_ask(), hold, key, share: Share::ALONE });
        tokio::select! {
            _ = term.lost() => {}
            () = sleep(millis(rng.u64(200..1_000))) => {}
            () = samples(&worker, &term) => {}
        }
        end(&worker, term, Way::Unlock).await;
    }
    let _ = session.close().await;
}
